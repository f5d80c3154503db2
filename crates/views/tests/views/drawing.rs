//! Draws a life as text. A character stands for about as much room as a character of a caption takes in the
//! page, so captions that overlap here overlap there.

use views::picture::{Life, Mark};

/// Number of characters per unit of `x`.
const UNIT: f64 = 7.0;

fn column(x: f64) -> usize {
    (x * UNIT).round() as usize
}

fn put(line: &mut Vec<char>, column: usize, text: &str) {
    for (at, letter) in (column..).zip(text.chars()) {
        if line.len() <= at {
            line.resize(at + 1, ' ');
        }
        line[at] = letter;
    }
}

fn symbol(mark: &Mark) -> &'static str {
    match mark.shape.as_str() {
        "dot" => "o",
        "chosen" => "◆",
        "crown" => "♛",
        "clock" => "◷",
        "cross" => "✕",
        "answer" => "●",
        other => other,
    }
}

/// Returns the rows with the captions above them, the ruler, and a list of the messages.
pub(crate) fn draw(life: &Life) -> Vec<String> {
    let mut lines =
        vec![format!("{} {}", life.kind, life.id), format!("shown: {}", life.why), life.text.clone()];
    let names = life.rows.iter().map(|name| name.chars().count()).max().unwrap_or(0) + 2;
    let end = column(life.width);
    for (row, name) in life.rows.iter().enumerate() {
        let mut captions = Vec::new();
        let mut line = vec!['-'; end + 1];
        for span in life.outages.iter().filter(|span| span.row == row) {
            (column(span.from)..=column(span.to)).for_each(|at| line[at] = '.');
        }
        for span in life.disks.iter().filter(|span| span.row == row) {
            (column(span.from)..column(span.to)).for_each(|at| line[at] = '=');
        }
        life.gaps.iter().for_each(|gap| line[column(gap.x)] = '|');
        let marks = life.marks.iter().filter(|mark| mark.row == row);
        let mut marks: Vec<&Mark> = marks.collect();
        marks.sort_by(|a, b| a.x.total_cmp(&b.x));
        for mark in marks {
            put(&mut line, column(mark.x), symbol(mark));
            let length = mark.text.chars().count();
            let middle = column(mark.x);
            // There is a little room behind the last mark.
            let first = (end + 3).saturating_sub(length).min(middle.saturating_sub(length / 2));
            put(&mut captions, first, &mark.text);
        }
        let text = |line: Vec<char>| line.into_iter().collect::<String>();
        if !captions.is_empty() {
            lines.push(format!("{:names$}{}", "", text(captions)));
        }
        lines.push(format!("{name:names$}{}", text(line)));
    }
    let mut ruler = Vec::new();
    life.ticks.iter().for_each(|tick| put(&mut ruler, column(tick.x), &tick.text));
    if !ruler.is_empty() {
        lines.push(format!("{:names$}{}", "", ruler.into_iter().collect::<String>()));
    }
    let hidden = life.gaps.iter().filter(|gap| gap.pre_votes > 0);
    lines.extend(hidden.map(|gap| format!("{:5.1}        {} more failed pre-votes", gap.x, gap.pre_votes)));
    if !life.slots.is_empty() {
        lines.push(format!("slots: {:?}", life.slots));
    }
    let name = |row: usize| &life.rows[row];
    let mut arrows: Vec<_> = life.arrows.iter().collect();
    arrows.sort_by(|a, b| a.from.0.total_cmp(&b.from.0));
    for arrow in arrows {
        let lost = if arrow.lost { ", lost" } else { "" };
        let from = name(arrow.from.1);
        let to = name(arrow.to.1);
        let x = format!("{:5.1} {:5.1}", arrow.from.0, arrow.to.0);
        lines.push(format!("{x}  {from} -> {to}  {}: {}{lost}", arrow.kind, arrow.text));
    }
    lines
}
