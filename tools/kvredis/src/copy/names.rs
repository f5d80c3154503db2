//! Lists the names of a database.

use super::error::{Error, check_interrupt, parse};
use super::server::{Endpoint, Server, command};
use super::{Name, staging};

/// Number of keys that one `SCAN` visits. It is the most that a gateway allows.
const SCAN_COUNT: usize = 1000;

/// A `SCAN` in progress. Its cursor stays valid, because a restart of Redis ends the run.
pub(super) struct Names<'a> {
    server: Server<'a>,
    pattern: &'a str,
    /// `None` at the end.
    cursor: Option<String>,
}

impl<'a> Names<'a> {
    pub(super) fn of(endpoint: &'a Endpoint, pattern: &'a str) -> Names<'a> {
        Names { server: Server::new(endpoint), pattern, cursor: Some("0".to_owned()) }
    }

    /// Returns at least one name, or `None` at the end. It leaves out the temporary keys of copies.
    pub(super) fn next_page(&mut self) -> Result<Option<Vec<Name>>, Error> {
        self.next_page_of(|name| staging::final_name(name).is_none())
    }

    /// Returns at least one name that is wanted, or `None` at the end.
    pub(super) fn next_page_of(
        &mut self,
        is_wanted: impl Fn(&Name) -> bool,
    ) -> Result<Option<Vec<Name>>, Error> {
        while let Some(cursor) = self.cursor.take() {
            check_interrupt()?;
            let reply =
                self.server.call(command!("SCAN", cursor, "MATCH", self.pattern, "COUNT", SCAN_COUNT))?;
            let (next, mut names): (String, Vec<Name>) = parse(reply)?;
            self.cursor = Some(next).filter(|next| next != "0");
            names.retain(&is_wanted);
            names.sort_unstable();
            names.dedup();
            if !names.is_empty() {
                return Ok(Some(names));
            }
        }
        Ok(None)
    }
}
