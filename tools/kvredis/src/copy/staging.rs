//! Builds a large collection under a temporary name, and renames it when it is whole.
//!
//! The temporary name begins with the final one, so it has the same rights, tenant and hash tag. A second key counts the
//! parts in the same transactions. After a lost reply, it tells whether a part was written.

use std::time::Duration;

use redis::Cmd;

use super::Name;
use super::content::{Outline, TRANSACTION_BYTES_MAX, command_bytes, cut, length_command};
use super::error::{Error, parse};
use super::server::{Server, command};

/// The middle of a temporary name, between the final name and [`DIGITS`] random hexadecimal digits.
pub(super) const INFIX: &str = ":kvredis-copy:";
const DIGITS: usize = 16;
/// Time after the last part at which the temporary keys expire, in seconds. A later run deletes them earlier.
const TTL_S: u32 = 3600;
/// Time that a rename may take for each byte. A gateway copies the collection, at 1 MB/s or more.
const RENAME_TIME_PER_BYTE: Duration = Duration::from_micros(1);

/// Returns the final name if this is a temporary one.
pub(super) fn final_name(name: &[u8]) -> Option<&[u8]> {
    let (rest, digits) = name.split_last_chunk::<DIGITS>()?;
    rest.strip_suffix(INFIX.as_bytes()).filter(|_| digits.iter().all(u8::is_ascii_hexdigit))
}

/// Dropping it deletes the temporary keys.
pub(super) struct Staging<'a, 'b> {
    target: &'a mut Server<'b>,
    name: &'a [u8],
    pub(super) key: Name,
    counter: Name,
    parts: usize,
    bytes: usize,
}

impl<'a, 'b> Staging<'a, 'b> {
    pub(super) fn new(target: &'a mut Server<'b>, name: &'a [u8]) -> Staging<'a, 'b> {
        let temporary = || [name, format!("{INFIX}{:0DIGITS$x}", rand::random::<u64>()).as_bytes()].concat();
        Staging { target, name, key: temporary(), counter: temporary(), parts: 0, bytes: 0 }
    }

    /// Runs the commands in transactions of bounded size.
    pub(super) fn write(&mut self, writes: Vec<Cmd>) -> Result<(), Error> {
        self.bytes += writes.iter().map(command_bytes).sum::<usize>();
        cut(writes, TRANSACTION_BYTES_MAX, command_bytes)
            .into_iter()
            .try_for_each(|part| self.write_part(part))
    }

    /// Writes a part exactly once.
    fn write_part(&mut self, mut writes: Vec<Cmd>) -> Result<(), Error> {
        let Staging { target, key, counter, parts, .. } = self;
        writes
            .extend([command!("EXPIRE", &*key, TTL_S), command!("SET", &*counter, *parts + 1, "EX", TTL_S)]);
        let read_counter = || command!("GET", &*counter);
        match target.endpoint.retry(|| target.transact(&[counter], (read_counter(), *parts), &writes)) {
            Err(Error::Changed)
                if parse::<Option<usize>>(target.call(read_counter())?)? == Some(*parts + 1) => {}
            replies => replies?.into_iter().try_for_each(|reply| reply.map(drop))?,
        }
        *parts += 1;
        Ok(())
    }

    /// Gives the collection its deadline and its name. `verb` is `RENAME` or `RENAMENX`.
    pub(super) fn commit(self, verb: &str, outline: &Outline) -> Result<(), Error> {
        // The target may have evicted the key in between.
        if parse::<usize>(self.target.call(length_command(outline.kind, &self.key))?)? != outline.len {
            return Err(Error::Changed);
        }
        let expiry = outline.expiry(self.target.endpoint, &self.key);
        self.target.call(expiry.unwrap_or_else(|| command!("PERSIST", &self.key)))?;
        let mut patient = Server::new(self.target.endpoint);
        patient.timeout += RENAME_TIME_PER_BYTE.mul_f64(self.bytes.max(outline.bytes) as f64);
        // If a retry finds the key renamed, it fails. The next attempt at the key then finds both sides equal.
        let is_renamed = parse(patient.call(command!(verb, &self.key, self.name))?)?;
        if is_renamed { Ok(()) } else { Err(Error::Changed) }
    }
}

impl Drop for Staging<'_, '_> {
    fn drop(&mut self) {
        let _expires_anyway = self.target.call(command!("UNLINK", &self.key, &self.counter));
    }
}
