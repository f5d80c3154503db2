//! The outline of a key, and its parts. A part consists of the commands that recreate it, and of a digest for comparisons.

use std::time::{Duration, Instant};

use redis::{Arg, Cmd};
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::Name;
use super::error::{Error, Reply, parse};
use super::server::{Clock, Endpoint, Server, command};
use crate::layout::Kind;
use crate::limits::TTL_MS_MAX;

/// Maximum number of elements in a part, and their approximate size. Neither server then pauses for long.
pub(super) const PART_ELEMENTS: usize = 1000;
pub(super) const PART_BYTES: usize = 1 << 20;
/// Maximum size of a transaction with several commands. It leaves room for parts that are larger than estimated.
pub(super) const TRANSACTION_BYTES_MAX: usize = 4 * PART_BYTES;
/// Assumed size of an element if the server refuses `MEMORY USAGE`.
const ASSUMED_BYTES: usize = 4 << 10;
/// Maximum difference between deadlines that count as equal. A write takes time, and may wait for an election.
const DEADLINE_TOLERANCE: Duration = Duration::from_secs(10);

/// The facts about a key that are known before it is read.
#[derive(Clone, Copy)]
pub(super) struct Outline {
    pub(super) kind: Kind,
    /// Number of elements, or the length of a string.
    pub(super) len: usize,
    /// An estimate from a few samples. It may be far too low.
    pub(super) bytes: usize,
    /// The time of expiry on this machine's clock, so the servers' clocks may differ.
    pub(super) deadline: Option<Instant>,
}

impl Outline {
    /// Returns the outline of each key, or `None` for an absent one.
    pub(super) fn read_all(
        server: &mut Server<'_>,
        names: &[Name],
    ) -> Result<Vec<Result<Option<Outline>, Error>>, Error> {
        let types = server.pipeline(&Vec::from_iter(names.iter().map(|name| command!("TYPE", name))))?;
        let kinds = Vec::from_iter(types.into_iter().map(parse_kind));
        // A deadline stays true if its reply is late, as under a rate limit. A time to live doesn't.
        let clock = server.endpoint.clock.filter(|_| server.endpoint.facts.has_deadlines);
        let mut commands = Vec::new();
        for (name, kind) in names.iter().zip(&kinds) {
            if let Ok(Some(kind)) = kind {
                commands.extend([
                    length_command(*kind, name),
                    command!(if clock.is_some() { "PEXPIRETIME" } else { "PTTL" }, name),
                    command!("MEMORY", "USAGE", name),
                ]);
            }
        }
        let mut replies = server.pipeline(&commands)?.into_iter();
        let mut next = || replies.next().expect("each command has a reply");
        let outline = |kind: Result<Option<Kind>, Error>| {
            kind?.map_or(Ok(None), |kind| Outline::parse(kind, clock, [next(), next(), next()]))
        };
        Ok(kinds.into_iter().map(outline).collect())
    }

    fn parse(
        kind: Kind,
        clock: Option<Clock>,
        [len, ttl, memory]: [Reply; 3],
    ) -> Result<Option<Outline>, Error> {
        let len: usize = parse(len?)?;
        let deadline = match parse::<i64>(ttl?)? {
            -1 => None,
            ..0 => return Ok(None),
            ms => {
                let time = Duration::from_millis(ms.unsigned_abs());
                Some(match clock {
                    Some(clock) => clock.local + time.saturating_sub(clock.since_1970),
                    None => Instant::now() + time,
                })
            }
        };
        let bytes =
            if kind == Kind::String { len } else { memory.and_then(parse).unwrap_or(len * ASSUMED_BYTES) };
        Ok(Some(Outline { kind, len, bytes, deadline }))
    }

    /// Whether one command can read the key.
    pub(super) fn is_small(&self) -> bool {
        self.kind == Kind::String || self.len <= self.part_len()
    }

    pub(super) fn part_len(&self) -> usize {
        (PART_BYTES * self.len.max(1) / self.bytes.max(1)).clamp(1, PART_ELEMENTS)
    }

    /// `None` if the target's key may be equal. A gateway shortens times to live to ten years, so all above nine count as equal.
    pub(super) fn difference(&self, other: &Outline) -> Option<&'static str> {
        let latest = Instant::now() + Duration::from_millis(TTL_MS_MAX.unsigned_abs() / 10 * 9);
        let expire_together = match [self, other].map(|it| it.deadline.map(|at| at.min(latest))) {
            [Some(a), Some(b)] => a.max(b) - a.min(b) <= DEADLINE_TOLERANCE,
            [a, b] => a == b,
        };
        if self.kind != other.kind {
            Some("the target has another type")
        } else if self.len != other.len {
            Some("the target has another length")
        } else {
            (!expire_together).then_some("the target has another time to live")
        }
    }

    /// The command that gives a key this deadline, unless it is permanent.
    pub(super) fn expiry(&self, target: &Endpoint, name: &[u8]) -> Option<Cmd> {
        if let Some(clock) = target.clock {
            let deadline = clock.since_1970 + self.deadline?.saturating_duration_since(clock.local);
            return Some(command!("PEXPIREAT", name, deadline.as_millis().min(i64::MAX as u128)));
        }
        let left = self.deadline?.saturating_duration_since(Instant::now());
        Some(command!("PEXPIRE", name, left.as_millis().max(1)))
    }
}

fn parse_kind(reply: Reply) -> Result<Option<Kind>, Error> {
    let name: String = parse(reply?)?;
    match Kind::ALL.into_iter().find(|kind| kind.name() == name) {
        None if name != "none" => Err(Error::Refused(format!("the type {name:?} isn't supported"))),
        kind => Ok(kind),
    }
}

pub(super) fn length_command(kind: Kind, name: &[u8]) -> Cmd {
    let verb = match kind {
        Kind::String => "STRLEN",
        Kind::Hash => "HLEN",
        Kind::List => "LLEN",
        Kind::Set => "SCARD",
        Kind::SortedSet => "ZCARD",
        Kind::Stream => "XLEN",
    };
    command!(verb, name)
}

/// A key, or some of its elements.
#[derive(Default)]
pub(super) struct Part {
    pub(super) writes: Vec<Cmd>,
    /// The sum of the hashes of the elements. So it depends neither on their order, nor on the sizes of the parts.
    pub(super) digest: u128,
}

impl Part {
    /// The size of the writes.
    pub(super) fn bytes(&self) -> usize {
        self.writes.iter().map(command_bytes).sum()
    }

    /// Adds an element to the digest.
    pub(super) fn hash(&mut self, fields: impl IntoIterator<Item = impl AsRef<[u8]>>) {
        let chain = |hash: u128, field: &[u8]| hash.rotate_left(1) ^ xxh3_128_with_seed(field, hash as u64);
        self.digest =
            self.digest.wrapping_add(fields.into_iter().fold(0, |hash, field| chain(hash, field.as_ref())));
    }
}

/// The size of each argument.
pub(super) fn argument_bytes(command: &Cmd) -> impl Iterator<Item = usize> {
    command.args_iter().map(|arg| if let Arg::Simple(bytes) = arg { bytes.len() } else { 0 })
}

pub(super) fn command_bytes(command: &Cmd) -> usize {
    argument_bytes(command).sum()
}

/// Cuts a list into batches of at most `bytes_max`. A larger item gets a batch of its own.
pub(super) fn cut<T>(
    items: impl IntoIterator<Item = T>,
    bytes_max: usize,
    bytes_of: impl Fn(&T) -> usize,
) -> Vec<Vec<T>> {
    let mut batches: Vec<Vec<T>> = Vec::new();
    let mut batch_bytes = 0;
    for item in items {
        let bytes = bytes_of(&item);
        batch_bytes += bytes;
        match batches.last_mut() {
            Some(batch) if batch_bytes <= bytes_max => batch.push(item),
            _ => {
                batches.push(vec![item]);
                batch_bytes = bytes;
            }
        }
    }
    batches
}

/// Number of elements in the next part of a key. It follows the sizes that were really read.
pub(super) struct PartLen(usize);

impl PartLen {
    pub(super) fn new(outline: &Outline) -> PartLen {
        PartLen(outline.part_len())
    }

    /// Reads a part with `read`, which takes the number of elements. Returns that number, too.
    pub(super) fn read<T>(
        &mut self,
        mut read: impl FnMut(usize) -> Result<T, Error>,
    ) -> Result<(T, usize), Error> {
        loop {
            match read(self.0) {
                // A gateway refuses a reply that is too large.
                Err(Error::Refused(_)) if self.0 > 1 => self.0 = self.0.div_ceil(4),
                result => return Ok((result?, self.0)),
            }
        }
    }

    pub(super) fn adapt(&mut self, last: &Part) {
        let fitting = PART_BYTES * self.0 / last.bytes().max(1);
        self.0 = fitting.clamp(1, PART_ELEMENTS.min(2 * self.0));
    }
}
