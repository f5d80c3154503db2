//! Messages about guesses and omissions while a text is read. Each kind is printed only once.

use std::collections::BTreeSet;

/// The subject of a note.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic {
    Format,
    FirstRecord,
    Header,
    /// The line with this number.
    Line(u64),
    LateHeader,
    RepeatedHeader,
    RepeatedName,
    RepeatedSkip,
    DroppedMark,
    KeptMark,
    Encoding,
    EmptyKey,
    BlankRow,
    Escapes,
    Flags,
    JsonText,
    Null,
    Absent,
    NoTtls,
    Lease,
    LastLine,
}

/// The notes so far.
#[derive(Default)]
pub(super) struct Notes {
    topics: BTreeSet<Topic>,
    #[cfg(test)]
    pub(super) printed: String,
}

impl Notes {
    pub(super) fn has(&self, topic: Topic) -> bool {
        self.topics.contains(&topic)
    }

    pub(super) fn print(&mut self, topic: Topic, text: impl AsRef<str>) {
        if self.topics.insert(topic) {
            #[cfg(test)]
            self.printed.extend([text.as_ref(), "\n"]);
            #[cfg(not(test))]
            cmdline::output::message(text);
        }
    }
}
