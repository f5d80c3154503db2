//! Draws a read: the heartbeats with which the leader confirms that it still leads, or the lease that saves them.

use super::group::{life, rows};
use super::layout::Drawing;
use crate::event::Read;
use crate::nodes::Moment;
use crate::picture::{Life, Mark};
use crate::states::{ArrowKind, Colour, LifeKind, ReadKind, Shape};
use crate::words::duration;

/// A read of one of the page's commands.
#[derive(Clone, Debug)]
pub(super) struct Reading {
    pub(super) read: Read,
    /// The event that reported it.
    pub(super) at: Moment,
}

impl Reading {
    pub(super) fn id(&self) -> String {
        format!("r-{}", self.at.n)
    }

    fn describe(&self) -> String {
        let Read { text, kind, took_us, .. } = &self.read;
        let how = match kind {
            ReadKind::Quorum => format!("a majority confirmed the leader in {}", duration(*took_us)),
            ReadKind::Lease => "the leader holds a lease, so it needs no messages".to_owned(),
            ReadKind::Stale => "any replica answers without messages, so the value may be old".to_owned(),
            ReadKind::Other(name) => name.clone(),
        };
        format!("{text}: {how}")
    }

    pub(super) fn draw(&self, why: &str, members: &[u32]) -> Life {
        let Read { text, kind, leader, took_us, confirmations } = &self.read;
        let row = |node: u32| members.iter().position(|member| *member == node);
        let mut drawing = Drawing::default();
        if let Some(leader) = leader.and_then(row) {
            // The steps have no events of their own, so their times order them.
            let mark = |drawing: &mut Drawing, us: u64, row: usize, (shape, colour), text: &str| {
                let part = u8::try_from(row).unwrap_or(u8::MAX);
                let at = drawing.at(Moment { n: us, t: us }, part, row);
                drawing.mark(at, Mark { row, shape, colour, text: text.to_owned(), ..Mark::default() });
                at
            };
            let asked = mark(&mut drawing, 0, leader, (Shape::Dot, Colour::Client), text);
            for confirmation in confirmations.iter().take(members.len()) {
                let Some(follower) = row(confirmation.node) else { continue };
                let style = (Shape::Dot, Colour::Group);
                let got = mark(&mut drawing, confirmation.got_us.max(1), follower, style, "still follows");
                let us = confirmation.back_us.max(got.n.saturating_add(1));
                let back = drawing.at(Moment { n: us, t: us }, 0, leader);
                drawing.arrow((asked, leader), (Some(got), follower), ArrowKind::Accept, "Heartbeat".into());
                drawing.arrow(
                    (got, follower),
                    (Some(back), leader),
                    ArrowKind::Accept,
                    "HeartbeatAck".into(),
                );
            }
            let text =
                if *kind == ReadKind::Lease { "answers under its lease" } else { "confirmed, answers" };
            let at = drawing.at(Moment { n: u64::MAX, t: *took_us }, 0, leader);
            let shape = Shape::Answer;
            let colour = Colour::Good;
            let text = text.to_owned();
            drawing.mark(at, Mark { row: leader, shape, colour, text, ..Mark::default() });
        }
        let mut placed = drawing.place();
        for mark in &mut placed.marks {
            mark.n = self.at.n;
        }
        life(self.id(), LifeKind::Read, why, self.describe(), rows(None, members), placed)
    }
}
