//! Places the parts of a life on the horizontal axis.
//!
//! Each moment stands as far to the right as what came before requires: events in order, arrows that aren't
//! too steep, and room for captions. A long silence takes the room of a bar.

use std::collections::BTreeMap;

use crate::nodes::Moment;
use crate::picture::{Arrow, Mark, Silence, Span, Tick};
use crate::states::{ArrowKind, Colour, Shape};
use crate::words::duration;

/// Minimum distance between events of different rows.
const STEP: f64 = 0.35;
/// Minimum distance between two marks of a row.
const MARK: f64 = 0.6;
/// Minimum length of a time for the disk.
const DISK: f64 = 0.5;
/// Minimum width of an arrow, and what each further row adds.
const ARROW: (f64, f64) = (0.7, 0.2);
/// Width of a silence with its margins.
const SILENCE: f64 = 1.5;
/// How long nothing must happen for a silence.
const SILENCE_US: u64 = 20_000;
/// Events of one replica within this time are one step, and stand together.
const STEP_US: u64 = 200;
/// Width of a character of a caption, in bold type and otherwise. The page draws a unit at least 43 px wide.
const CHARACTER: (f64, f64) = (0.161, 0.143);
/// Distance between two captions.
const BETWEEN: f64 = 0.15;
/// Minimum distance between two times on the ruler.
const TICK: f64 = 1.3;

/// A moment in a drawing: an event, and the order of what belongs to the same event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct At {
    pub(super) n: u64,
    pub(super) part: u8,
}

/// A life before its parts have places.
#[derive(Clone, Debug, Default)]
pub(super) struct Drawing {
    /// The time and the row of each moment.
    moments: BTreeMap<At, (u64, usize)>,
    marks: Vec<(At, Mark)>,
    arrows: Vec<(At, Option<At>, Arrow)>,
    disks: Vec<(At, At, usize)>,
    outages: Vec<(Option<At>, Option<At>, usize)>,
    /// The events at which the failed pre-votes began that have no mark. The silences count them.
    pub(super) pre_votes: Vec<u64>,
    /// The time at which the ruler begins; by default that of the first moment.
    pub(super) origin: Option<u64>,
}

/// The parts with their places.
#[derive(Clone, Debug, Default)]
pub(super) struct Placed {
    pub(super) width: f64,
    pub(super) marks: Vec<Mark>,
    pub(super) arrows: Vec<Arrow>,
    pub(super) disks: Vec<Span>,
    pub(super) outages: Vec<Span>,
    pub(super) gaps: Vec<Silence>,
    pub(super) ticks: Vec<Tick>,
}

/// The width that a caption needs.
fn width_of(mark: &Mark) -> f64 {
    let is_bold = ![Shape::Dot, Shape::Clock].contains(&mark.shape) || mark.colour == Colour::Client;
    let character = if is_bold { CHARACTER.0 } else { CHARACTER.1 };
    if mark.text.is_empty() { 0.0 } else { mark.text.chars().count() as f64 * character + BETWEEN }
}

fn round(x: f64) -> f64 {
    (x * 100.0).round() / 100.0
}

impl Drawing {
    /// Notes a moment of a row.
    pub(super) fn at(&mut self, moment: Moment, part: u8, row: usize) -> At {
        let at = At { n: moment.n, part };
        self.moments.entry(at).or_insert((moment.t, row));
        at
    }

    pub(super) fn mark(&mut self, at: At, mark: Mark) {
        // Two elections may begin with the same timeout.
        self.marks.retain(|(of, other)| *of != at || other.text != mark.text);
        self.marks.push((at, Mark { n: at.n, ..mark }));
    }

    /// Adds an arrow. Without `to`, the message was lost.
    pub(super) fn arrow(
        &mut self,
        from: (At, usize),
        to: (Option<At>, usize),
        kind: ArrowKind,
        text: String,
    ) {
        let lost = to.0.is_none();
        let arrow = Arrow { from: (0.0, from.1), to: (0.0, to.1), kind, lost, text };
        self.arrows.push((from.0, to.0, arrow));
    }

    pub(super) fn disk(&mut self, row: usize, from: At, to: At) {
        self.disks.push((from, to, row));
    }

    /// Adds an outage. Without `from`, it began before the life; without `to`, it ended after it.
    pub(super) fn outage(&mut self, row: usize, from: Option<At>, to: Option<At>) {
        self.outages.push((from, to, row));
    }

    /// Gives each part its place.
    pub(super) fn place(self) -> Placed {
        let (places, gaps) = self.moments();
        let x = |at: &At| places.get(at).copied().unwrap_or(0.0);
        let end = places.values().copied().fold(0.0, f64::max);
        // Only the captions of the last step were given room to move inwards.
        let earlier = self.marks.iter().filter(|(at, _)| x(at) < end);
        let mut width = earlier.map(|(at, mark)| x(at) + width_of(mark) / 2.0 - 0.5).fold(end, f64::max);
        let arrows = self.arrows.iter().map(|(from, to, arrow)| {
            let from_x = x(from);
            let to_x = to.as_ref().map_or(from_x + steepest(arrow) + 0.3, x);
            width = width.max(to_x);
            Arrow { from: (round(from_x), arrow.from.1), to: (round(to_x), arrow.to.1), ..arrow.clone() }
        });
        let arrows = arrows.collect();
        let span = |from: f64, to: f64, row| Span { row, from: round(from), to: round(to) };
        let outages = self
            .outages
            .iter()
            .map(|(from, to, row)| span(from.as_ref().map_or(0.0, x), to.as_ref().map_or(width, x), *row));
        Placed {
            marks: self.marks.iter().map(|(at, mark)| Mark { x: round(x(at)), ..mark.clone() }).collect(),
            disks: self.disks.iter().map(|(from, to, row)| span(x(from), x(to), *row)).collect(),
            outages: outages.collect(),
            ticks: self.ticks(&places),
            width: round(width),
            arrows,
            gaps,
        }
    }

    /// Returns the place of each moment, and the silences.
    fn moments(&self) -> (BTreeMap<At, f64>, Vec<Silence>) {
        let mut places: BTreeMap<At, f64> = BTreeMap::new();
        let mut gaps = Vec::new();
        // For each row, the place of its last mark and the end of its last caption.
        let mut captions: BTreeMap<usize, (f64, f64)> = BTreeMap::new();
        let mut before: Option<(At, u64, f64)> = None;
        let steps = self.steps();
        for (index, step) in steps.iter().enumerate() {
            let first = step[0];
            let t = self.moments[&step[0]].0;
            let mut x = 0.0f64;
            if let Some((earlier, earlier_t, earlier_x)) = before {
                x = earlier_x + STEP;
                let us = t.saturating_sub(earlier_t);
                if us >= SILENCE_US && !self.is_busy(earlier, first) {
                    let free = captions.values().map(|(_, end)| *end).fold(earlier_x, f64::max);
                    let bar = (earlier_x + SILENCE / 2.0).max(free.min(earlier_x + SILENCE) + 0.3);
                    let pre_votes =
                        self.pre_votes.iter().filter(|n| (earlier.n..first.n).contains(n)).count();
                    gaps.push(Silence { x: round(bar), us, pre_votes });
                    x = bar + SILENCE / 2.0;
                }
            }
            for (from, _, arrow) in
                self.arrows.iter().filter(|(_, to, _)| to.is_some_and(|to| step.contains(&to)))
            {
                x = x.max(places.get(from).map_or(x, |from| from + steepest(arrow)));
            }
            for (from, ..) in self.disks.iter().filter(|(_, to, _)| step.contains(to)) {
                x = x.max(places.get(from).map_or(x, |from| from + DISK));
            }
            let marks = || self.marks.iter().filter(|(at, _)| step.contains(at)).map(|(_, mark)| mark);
            for mark in marks() {
                // The page moves the first and the last caption inwards.
                let width = width_of(mark);
                let left = if index + 1 == steps.len() { width - 0.3 } else { width / 2.0 };
                if let Some((mark_x, end)) = captions.get(&mark.row) {
                    x = x.max(mark_x + MARK).max(if width > 0.0 { end + left } else { 0.0 });
                }
            }
            for mark in marks() {
                let width = width_of(mark);
                let right = if x < width / 2.0 { width - x.min(0.3) } else { width / 2.0 };
                let end = captions.get(&mark.row).map_or(0.0, |(_, end)| *end);
                captions.insert(mark.row, (x, if width > 0.0 { x + right } else { end }));
            }
            places.extend(step.iter().map(|at| (*at, x)));
            let last = step.last().copied().unwrap_or(first);
            before = Some((last, self.moments[&last].0, x));
        }
        (places, gaps)
    }

    /// Joins the moments that belong to one step of a replica. They have the same place.
    fn steps(&self) -> Vec<Vec<At>> {
        let mut steps: Vec<Vec<At>> = Vec::new();
        let is_marked = |at: &At| self.marks.iter().any(|(of, _)| of == at);
        for (at, (t, row)) in &self.moments {
            let joins = |step: &&mut Vec<At>| {
                let (first_t, first_row) = self.moments[&step[0]];
                first_row == *row
                    && *t <= first_t.saturating_add(STEP_US)
                    && !(is_marked(at) && step.iter().any(is_marked))
            };
            match steps.last_mut().filter(joins) {
                Some(step) => step.push(*at),
                None => steps.push(vec![*at]),
            }
        }
        steps
    }

    /// Whether a message or a disk was under way between two neighbouring moments.
    fn is_busy(&self, earlier: At, later: At) -> bool {
        let messages = self.arrows.iter().filter_map(|(from, to, _)| Some((*from, (*to)?)));
        let disks = self.disks.iter().map(|(from, to, _)| (*from, *to));
        messages.chain(disks).any(|(from, to)| from <= earlier && later <= to)
    }

    /// Chooses the times on the ruler: the first and the last one, and those of marks in between.
    fn ticks(&self, places: &BTreeMap<At, f64>) -> Vec<Tick> {
        let (Some((_, (first, _))), Some((end, _))) =
            (self.moments.first_key_value(), self.moments.last_key_value())
        else {
            return Vec::new();
        };
        let began = self.origin.unwrap_or(*first);
        let mut ticks: Vec<Tick> = Vec::new();
        let end_x = places.get(end).copied().unwrap_or(0.0);
        for (at, (t, _)) in self.moments.iter().skip_while(|(_, (t, _))| *t < began) {
            let x = places.get(at).copied().unwrap_or(0.0);
            let text = duration(t.saturating_sub(began));
            let is_last = at == end;
            let is_near = ticks.last().is_some_and(|last| x < last.x + TICK || last.text == text);
            let is_marked = self.marks.iter().any(|(of, _)| of == at) || ticks.is_empty();
            if is_last && is_near && ticks.len() > 1 {
                ticks.pop();
            }
            if is_last || (is_marked && !is_near && x + TICK <= end_x) || ticks.is_empty() {
                ticks.push(Tick { x: round(x), text });
            }
        }
        ticks
    }
}

/// The minimum width of an arrow. It depends on the number of rows that it crosses.
fn steepest(arrow: &Arrow) -> f64 {
    ARROW.0 + ARROW.1 * (arrow.from.1.abs_diff(arrow.to.1).saturating_sub(1)) as f64
}
