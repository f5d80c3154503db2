//! The preconditions of an operation on a value, and the value that it leaves, as far as it is known. If no
//! remaining operation can meet a need, the current order is wrong, and the search notices it long before
//! that operation's turn.

/// A condition on the value of a key before an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need<'a> {
    /// Exactly this value.
    Is(Option<&'a [u8]>),
    /// Whether there is a value.
    Present(bool),
    /// This number as text. An absent key counts as 0.
    Number(i64),
    /// A value of this length in bytes. An absent key counts as empty.
    Length(u64),
}

/// The value of a key after an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Make<'a> {
    /// Exactly this value.
    Is(Option<&'a [u8]>),
    /// This number as text.
    Number(i64),
    /// A value of this length in bytes.
    Length(u64),
    /// A value with this ending.
    End(&'a [u8]),
    /// An unknown value.
    Any,
}

impl Need<'_> {
    /// Whether this value meets the need.
    pub(super) fn holds(self, value: Option<&[u8]>) -> bool {
        match self {
            Need::Is(needed) => needed == value,
            Need::Present(present) => present == value.is_some(),
            Need::Number(needed) => value.map_or(Some(0), number) == Some(needed),
            Need::Length(needed) => value.map_or(0, <[u8]>::len) as u64 == needed,
        }
    }

    /// The distance of this value from the need. For numbers it is their difference.
    pub(super) fn distance(self, value: Option<&[u8]>) -> u64 {
        let needed = match self {
            _ if self.holds(value) => return 0,
            Need::Number(needed) => Some(needed),
            Need::Is(needed) => needed.map_or(Some(0), number),
            Need::Present(_) | Need::Length(_) => None,
        };
        let found = value.map_or(Some(0), number);
        needed.zip(found).map_or(1, |(needed, found)| needed.abs_diff(found).max(1))
    }

    /// Whether this value meets the need, or can do so after appends.
    pub(super) fn may_hold_once_grown(self, value: Option<&[u8]>) -> bool {
        match self {
            Need::Is(None) | Need::Present(false) => value.is_none(),
            Need::Is(Some(needed)) => needed.starts_with(value.unwrap_or_default()),
            Need::Length(needed) => value.map_or(0, <[u8]>::len) as u64 <= needed,
            Need::Present(true) | Need::Number(_) => true,
        }
    }

    /// Whether the value that an operation leaves can meet the need.
    pub(super) fn may_hold(self, made: Make<'_>) -> bool {
        match (made, self) {
            (Make::Is(value), need) => need.holds(value),
            (Make::Any, _) => true,
            (Make::End(end), Need::Is(value)) => value.is_some_and(|value| value.ends_with(end)),
            (Make::End(end), Need::Length(needed)) => end.len() as u64 <= needed,
            (Make::End(_), Need::Present(present)) => present,
            (Make::End(_), Need::Number(_)) => true,
            (Make::Number(made), Need::Number(needed)) => made == needed,
            (Make::Number(made), Need::Is(value)) => value.and_then(number) == Some(made),
            (Make::Length(made), Need::Length(needed)) => made == needed,
            (Make::Length(made), Need::Is(value)) => value.is_some_and(|value| value.len() as u64 == made),
            (Make::Number(_) | Make::Length(_), Need::Present(present)) => present,
            (Make::Number(_), Need::Length(_)) | (Make::Length(_), Need::Number(_)) => true,
        }
    }
}

/// Parses a decimal i64 of at most 20 bytes.
pub(super) fn number(bytes: &[u8]) -> Option<i64> {
    let short = std::str::from_utf8(bytes).ok().filter(|text| text.len() <= 20)?;
    short.parse().ok()
}
