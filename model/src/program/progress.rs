//! Shows the progress of a search on stderr: as a bar on a terminal, and as lines in a log.

use std::cell::Cell;
use std::io::{self, Write};
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use indicatif::{ProgressBar, ProgressStyle};

/// Interval between two lines in a log. Most models end before the first, and an hour fills only a few pages.
const LINE_INTERVAL: Duration = Duration::from_secs(15);

/// The progress of one search. Dropping it removes the bar.
pub(crate) struct Progress {
    name: &'static str,
    recorded: Option<usize>,
    bar: ProgressBar,
    began: Instant,
    last_line: Cell<Instant>,
}

impl Progress {
    /// `recorded` is the length of the bar, such as the number of states that the search will probably have.
    pub(crate) fn new(name: &'static str, recorded: Option<usize>) -> Progress {
        let template = if recorded.is_some() { "{bar:16} {wide_msg}" } else { "{spinner} {wide_msg}" };
        let style = ProgressStyle::with_template(template).expect("the template is valid");
        let bar = ProgressBar::new(recorded.unwrap_or(0) as u64).with_style(style);
        let began = Instant::now();
        Progress { name, recorded, bar, began, last_line: Cell::new(began) }
    }

    pub(crate) fn show(&self, states: usize, memory: ByteSize) {
        self.show_line(states, self.line(states, memory));
    }

    /// Moves the bar to `position`, and shows any text beside it.
    pub(crate) fn show_line(&self, position: usize, line: String) {
        if !self.bar.is_hidden() {
            self.bar.set_position(position as u64);
            self.bar.set_message(line);
        } else if self.last_line.get().elapsed() >= LINE_INTERVAL {
            self.last_line.set(Instant::now());
            let _closed = writeln!(io::stderr(), "{line}");
        }
    }

    fn line(&self, states: usize, memory: ByteSize) -> String {
        let total = self.recorded.filter(|recorded| *recorded >= states);
        let total = total.map_or(String::new(), |total| format!(" of {total}"));
        format!("{}: {states}{total} states, {memory}, {} s", self.name, self.began.elapsed().as_secs())
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
