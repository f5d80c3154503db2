//! Places the events of a script in a diagram, and connects each arrival with the event that sent the message.

use std::collections::{BTreeMap, VecDeque};

use crate::diagram::{Arrow, ArrowKind, Caption, Colour, Diagram, Mark, Outage, Shape};
use crate::trace::{Event, Input};
use crate::view::Row;
use crate::worlds::World;

/// Maximum width of a diagram. Older events are left out.
const WIDTH_MAX: usize = 160;

/// The sender, the receiver and the text of a message.
type Key<'a> = (&'a str, &'a str, &'a str);

struct Layout<'a> {
    rows: &'a [Row],
    diagram: Diagram,
    /// The place of the newest event.
    x: usize,
    /// The places at which the messages in transit were sent, oldest first.
    in_transit: BTreeMap<Key<'a>, VecDeque<usize>>,
    /// The place at which each message was last sent, for its duplicates.
    sent: BTreeMap<Key<'a>, usize>,
}

/// Returns the diagram of the events of each step. `broken` marks the last event as a violation.
pub(crate) fn diagram<W: World>(rows: &[Row], steps: &[Vec<Event>], broken: bool) -> Diagram {
    let (in_transit, sent) = (BTreeMap::new(), BTreeMap::new());
    let mut layout = Layout { rows, diagram: Diagram::default(), x: 0, in_transit, sent };
    for (step, events) in steps.iter().enumerate() {
        for event in events {
            // Routine events are left out of long steps, but the learner sees a single one that they caused.
            let is_message = matches!(event.input, Input::Received { .. } | Input::Lost { .. });
            let is_alone = events.len() == 1 && (is_message || !event.sends.is_empty());
            let caption = W::caption(event).or(is_alone.then(|| Caption::new(Shape::Dot, Colour::Group, "")));
            layout.place::<W>(step, event, caption);
        }
    }
    let mut diagram = layout.finish();
    if let Some(mark) = diagram.marks.last_mut().filter(|mark| broken && mark.n + 1 == steps.len()) {
        mark.caption.colour = Colour::Bad;
    }
    diagram
}

impl<'a> Layout<'a> {
    fn row(&self, name: &str) -> Option<usize> {
        self.rows.iter().position(|row| row.name == name)
    }

    fn place<W: World>(&mut self, step: usize, event: &'a Event, caption: Option<Caption>) {
        let Some(row) = self.row(&event.row) else { return };
        let lost = matches!(event.input, Input::Lost { .. });
        if let Input::Received { from, message } | Input::Lost { from, message } = &event.input {
            let key = (from.as_str(), event.row.as_str(), message.as_str());
            let sent = self.in_transit.get_mut(&key).and_then(VecDeque::pop_front);
            let sent = sent.or(self.sent.get(&key).copied());
            if let Some(sender) = self.row(from).filter(|sender| *sender != row && caption.is_some()) {
                let kind = W::arrow(message);
                let start = sent.unwrap_or_else(|| self.request(step, sender, kind, message));
                let end = if lost { start + 1 } else { self.x + 1 };
                let arrow =
                    Arrow { from: (start, sender), to: (end, row), kind, lost, text: message.clone() };
                self.diagram.arrows.push(arrow);
            }
        }
        if let Some(caption) = caption.filter(|_| !lost) {
            self.mark(step, row, caption);
        }
        match event.input {
            Input::Crashed => self.diagram.outages.push(Outage { row, from: self.x, to: usize::MAX }),
            Input::Recovered => {
                let open = self.diagram.outages.iter_mut().filter(|outage| outage.row == row);
                open.for_each(|outage| outage.to = outage.to.min(self.x));
            }
            Input::Received { .. } | Input::Lost { .. } | Input::Sent | Input::Other(_) => {}
        }
        for (to, message) in &event.sends {
            let key = (event.row.as_str(), to.as_str(), message.as_str());
            self.in_transit.entry(key).or_default().push_back(self.x);
            self.sent.insert(key, self.x);
        }
    }

    /// Marks the origin of a message whose sending isn't in the trace, such as a request. Returns its place.
    fn request(&mut self, step: usize, row: usize, kind: ArrowKind, message: &str) -> usize {
        let colour = if kind == ArrowKind::Client { Colour::Client } else { Colour::Group };
        self.mark(step, row, Caption::new(Shape::Dot, colour, message));
        self.x
    }

    fn mark(&mut self, step: usize, row: usize, caption: Caption) {
        self.x += 1;
        self.diagram.marks.push(Mark { x: self.x, row, caption, n: step });
    }

    /// Leaves out the oldest events, so that the rest fits.
    fn finish(self) -> Diagram {
        let Layout { mut diagram, x, .. } = self;
        let last = diagram.arrows.iter().map(|arrow| arrow.to.0).fold(x, usize::max);
        let first = last.saturating_sub(WIDTH_MAX).max(1);
        let shift = |x: &mut usize| *x = (*x).min(last).saturating_sub(first);
        diagram.marks.retain(|mark| mark.x >= first);
        diagram.arrows.retain(|arrow| arrow.to.0 > first);
        diagram.outages.retain(|outage| outage.to >= first);
        diagram.marks.iter_mut().for_each(|mark| shift(&mut mark.x));
        diagram.arrows.iter_mut().flat_map(|arrow| [&mut arrow.from.0, &mut arrow.to.0]).for_each(shift);
        diagram.outages.iter_mut().flat_map(|outage| [&mut outage.from, &mut outage.to]).for_each(shift);
        diagram.width = last.saturating_sub(first);
        diagram.text = match (diagram.marks.first(), diagram.marks.last()) {
            (Some(oldest), Some(newest)) if oldest.n < newest.n => {
                format!("steps {} to {}", oldest.n + 1, newest.n + 1)
            }
            (Some(only), _) => format!("step {}", only.n + 1),
            (None, _) => "nothing has happened yet".to_string(),
        };
        diagram
    }
}
