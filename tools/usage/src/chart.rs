//! Draws charts as inline SVG. Their labels are HTML, so that they keep their size on a narrow screen.

use crate::table::{Cell, percent, printable};

/// Number of colours in the style sheet. The next class is grey.
pub(crate) const COLOURS: usize = 7;

/// A line, or a layer of columns. `None` is a gap.
pub(crate) struct Series {
    pub(crate) name: String,
    pub(crate) colour: usize,
    pub(crate) values: Vec<Option<f64>>,
}

/// The unit of the vertical axis.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Unit {
    Rate,
    Bytes,
    Share,
}

/// The horizontal axis.
pub(crate) struct Axis {
    pub(crate) ends: [String; 2],
    /// For each point, whether samples are missing.
    pub(crate) gaps: Vec<bool>,
}

impl Axis {
    /// Draws series on top of each other.
    pub(crate) fn stacked(&self, title: &str, unit: Unit, series: &[Series]) -> String {
        let sum = |layers: &[Series], x: usize| layers.iter().filter_map(|it| it.values[x]).sum::<f64>();
        let top = unit.round_up((0..self.gaps.len()).map(|x| sum(series, x)));
        let mut shapes = String::new();
        for (index, layer) in series.iter().enumerate().rev() {
            let steps: String = (0..self.gaps.len())
                .map(|x| format!("V{:.1}h1", 100.0 - 100.0 * sum(&series[..=index], x) / top))
                .collect();
            shapes += &format!(r#"<path class="area c{}" d="M0 100{steps}V100z"/>"#, layer.colour);
        }
        self.figure(title, unit, top, &shapes, series)
    }

    /// Draws a line for each series.
    pub(crate) fn lines(&self, title: &str, unit: Unit, series: &[Series]) -> String {
        let top = unit.round_up(series.iter().flat_map(|it| &it.values).flatten().copied());
        let mut shapes = String::new();
        for Series { colour, values, .. } in series {
            let mut path = String::new();
            for (x, y) in
                values.iter().enumerate().filter_map(|(x, value)| Some((x, 100.0 - 100.0 * (*value)? / top)))
            {
                let begins = x == 0 || values[x - 1].is_none();
                path += &if begins { format!("M{x} {y:.1}h.5") } else { format!("L{x}.5 {y:.1}") };
                path += if matches!(values.get(x + 1), Some(Some(_))) { "" } else { "h.5" };
            }
            shapes += &format!(r#"<path class="line c{colour}" d="{path}"/>"#);
        }
        self.figure(title, unit, top, &shapes, series)
    }

    fn figure(&self, title: &str, unit: Unit, top: f64, shapes: &str, series: &[Series]) -> String {
        let (width, [left, right]) = (self.gaps.len(), &self.ends);
        let gaps: String =
            (0..width).filter(|x| self.gaps[*x]).map(|x| format!("M{x} 0h1v100h-1z")).collect();
        let mut legend: String = series.iter().map(|it| key(it.colour, &it.name)).collect();
        legend += if gaps.is_empty() { "" } else { r#"<li><i class="gap"></i>samples missing</li>"# };
        let [top, middle] = [top, top / 2.0].map(|value| escape(&unit.label(value)));
        format!(
            r#"<figure><figcaption>{title}</figcaption><div class="plot">
<div class="y"><span>{top}</span><span>{middle}</span><span>0</span></div>
<svg role="img" aria-label="{title}" viewBox="0 0 {width} 100" preserveAspectRatio="none">
<path class="area gap" d="{gaps}"/><path class="grid" d="M0 0H{width}M0 50H{width}M0 100H{width}"/>{shapes}</svg>
<div class="x"><span>{left}</span><span>{right}</span></div></div><ul class="legend">{legend}</ul></figure>"#
        )
    }
}

impl Unit {
    /// A round number that no value exceeds.
    fn round_up(self, values: impl Iterator<Item = f64>) -> f64 {
        let most = values.fold(if self == Unit::Share { 0.02 } else { 2.0 }, f64::max);
        let binary = if self == Unit::Bytes { 1024_f64.powf(most.log(1024.0).floor()) } else { 1.0 };
        let step = binary * 10_f64.powf((most / binary).log10().floor());
        [1.0, 1.2, 1.6, 2.0, 4.0, 6.0, 8.0]
            .map(|factor| factor * step)
            .into_iter()
            .find(|top| *top >= most)
            .unwrap_or(10.0 * step)
    }

    fn label(self, value: f64) -> String {
        match self {
            Unit::Rate => Cell::Rate(value).readable(),
            Unit::Bytes => Cell::Bytes(value as u64).readable().replace(".0", ""),
            Unit::Share => percent(value),
        }
    }
}

/// Draws a bar of parts, each with its name, colour and share.
pub(crate) fn bar(title: &str, parts: &[(&str, usize, f64)]) -> String {
    let mut shapes = String::new();
    let mut legend = String::new();
    let mut x = 0.0;
    for (name, colour, share) in parts {
        shapes += &format!(r#"<rect class="area c{colour}" x="{x:.4}" width="{share:.4}" height="1"/>"#);
        legend += &key(*colour, &format!("{name} {:.1} %", share * 100.0));
        x += share;
    }
    format!(
        r#"<figure><figcaption>{title}</figcaption>
<svg class="bar" role="img" aria-label="{title}" viewBox="0 0 1 1" preserveAspectRatio="none">{shapes}</svg>
<ul class="legend">{legend}</ul></figure>"#
    )
}

fn key(colour: usize, name: &str) -> String {
    format!(r#"<li><i class="c{colour}"></i>{}</li>"#, escape(name))
}

/// Escapes the text of an element. No attribute contains text from outside.
pub(crate) fn escape(text: &str) -> String {
    printable(text.as_bytes())
        .replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace(" %", "&nbsp;%")
}
