//! Notices when the objects of `--format pairs` are the rows of a table. As pairs, each row would overwrite the previous one.

use std::collections::BTreeSet;

use cmdline::failure::Failure;
use cmdline::output::quoted;

use super::json::Fields;
use super::notes::{Notes, Topic};
use super::pieces::Pieces;
use crate::records::malformed;

/// The objects so far.
#[derive(Default)]
pub(super) struct Maps {
    count: u64,
    /// The names in the last object.
    names: BTreeSet<String>,
}

impl Maps {
    /// Whether only the next object can show that the first one is a row.
    pub(super) fn are_in_doubt(&self) -> bool {
        self.count == 1
    }

    /// Checks the last piece, which has these fields if it is an object.
    pub(super) fn check(
        &mut self,
        fields: Option<&Fields>,
        pieces: &Pieces,
        notes: &mut Notes,
    ) -> Result<(), Failure> {
        let Some(fields) = fields else {
            *self = Maps::default();
            return Ok(());
        };
        self.count += 1;
        let previous = std::mem::replace(&mut self.names, fields.names().map(str::to_owned).collect());
        let shared = Vec::from_iter(self.names.intersection(&previous));
        let Some(name) = shared.first().map(|name| quoted(name.as_bytes())) else { return Ok(()) };
        // One of several joined files may override a few keys of another.
        let are_alike = shared.len() > 1 && 2 * shared.len() > self.names.len().max(previous.len());
        if are_alike || pieces.document.is_array() {
            return Err(malformed(format!(
                "the objects look like rows, which would overwrite each other's {name}; rows need the fields `key` and \
                `value`, and the format jsonl"
            )));
        }
        let text =
            format!("line {}: {name} is also in the previous object; the later value wins", pieces.line());
        notes.print(Topic::RepeatedName, text);
        Ok(())
    }
}
