//! The commands that read and change when a key expires.

use bytes::Bytes;

use super::Outcome;
use super::args::{integer, keyword, quote};
use crate::limits::TTL_MS_MAX;
use crate::resp::Reply;
use crate::view::{Expiry, Stop, View};

/// The ways to state when a key expires.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Time {
    Seconds,
    Milliseconds,
    UnixSeconds,
    UnixMilliseconds,
}

impl Time {
    pub(super) fn of_option(option: &str) -> Option<Time> {
        match option {
            "ex" => Some(Time::Seconds),
            "px" => Some(Time::Milliseconds),
            "exat" => Some(Time::UnixSeconds),
            "pxat" => Some(Time::UnixMilliseconds),
            _ => None,
        }
    }

    /// Reads a time that must be positive.
    pub(crate) fn parse(self, arg: &[u8], now_ms: i64, command: &str) -> Result<Expiry, Stop> {
        let ttl_ms =
            Some(integer(arg)?).filter(|time| *time > 0).and_then(|time| self.to_ttl_ms(time, now_ms));
        ttl_ms.map(Expiry::In).ok_or_else(|| invalid(command))
    }

    /// Returns `None` if the deadline overflows.
    fn to_ttl_ms(self, time: i64, now_ms: i64) -> Option<i64> {
        let deadline = time.checked_mul(self.unit_ms())?.checked_add(self.origin_ms(now_ms))?;
        Some(deadline.saturating_sub(now_ms).min(TTL_MS_MAX))
    }

    /// The time to live of a key, in the form that `to_ttl_ms` gives to an argument.
    fn ttl_ms_of(self, view: &mut View, key: &[u8]) -> Result<Option<i64>, Stop> {
        match self {
            Time::Seconds | Time::Milliseconds => view.ttl_ms(key),
            Time::UnixSeconds | Time::UnixMilliseconds => view.ms_until_deadline(key),
        }
    }

    fn unit_ms(self) -> i64 {
        if matches!(self, Time::Seconds | Time::UnixSeconds) { 1000 } else { 1 }
    }

    fn origin_ms(self, now_ms: i64) -> i64 {
        if matches!(self, Time::Seconds | Time::Milliseconds) { now_ms } else { 0 }
    }

    fn expire_command(self) -> &'static str {
        match self {
            Time::Seconds => "expire",
            Time::Milliseconds => "pexpire",
            Time::UnixSeconds => "expireat",
            Time::UnixMilliseconds => "pexpireat",
        }
    }
}

pub(super) fn get(view: &mut View, args: &[Bytes], time: Time) -> Outcome {
    let key = view.key(&args[0]);
    if !view.exists(&key)? {
        return Ok(Reply::Integer(-2));
    }
    let offset_ms = view.now_ms() - time.origin_ms(view.now_ms());
    let rounded =
        time.ttl_ms_of(view, &key)?.map(|ttl_ms| (offset_ms + ttl_ms + time.unit_ms() / 2) / time.unit_ms());
    Ok(Reply::Integer(rounded.unwrap_or(-1)))
}

pub(super) fn set(view: &mut View, args: &[Bytes], time: Time) -> Outcome {
    let conditions = Conditions::parse(&args[2..])?;
    let ttl_ms =
        time.to_ttl_ms(integer(&args[1])?, view.now_ms()).ok_or_else(|| invalid(time.expire_command()))?;
    let key = view.key(&args[0]);
    let applies =
        view.exists(&key)? && (args.len() == 2 || conditions.hold(time.ttl_ms_of(view, &key)?, ttl_ms));
    if applies {
        view.expire(key, Expiry::In(ttl_ms))?;
    }
    Ok(Reply::count(applies))
}

pub(super) fn persist(view: &mut View, args: &[Bytes]) -> Outcome {
    let key = view.key(&args[0]);
    let expires = view.ttl_ms(&key)?.is_some();
    if expires {
        view.expire(key, Expiry::Never)?;
    }
    Ok(Reply::count(expires))
}

/// The options of `EXPIRE`.
#[derive(Default)]
struct Conditions {
    if_permanent: bool,
    if_expiring: bool,
    if_later: bool,
    if_earlier: bool,
}

impl Conditions {
    fn parse(options: &[Bytes]) -> Result<Conditions, Stop> {
        let mut parsed = Conditions::default();
        for option in options {
            match keyword(option).as_str() {
                "nx" => parsed.if_permanent = true,
                "xx" => parsed.if_expiring = true,
                "gt" => parsed.if_later = true,
                "lt" => parsed.if_earlier = true,
                _ => return Err(format!("ERR Unsupported option {}", quote(option)).into()),
            }
        }
        if parsed.if_permanent && (parsed.if_expiring || parsed.if_later || parsed.if_earlier) {
            return Err("ERR NX and XX, GT or LT options at the same time are not compatible".into());
        }
        if parsed.if_later && parsed.if_earlier {
            return Err("ERR GT and LT options at the same time are not compatible".into());
        }
        Ok(parsed)
    }

    fn hold(&self, old_ms: Option<i64>, new_ms: i64) -> bool {
        let Some(old_ms) = old_ms else { return !self.if_expiring && !self.if_later };
        !self.if_permanent && (!self.if_later || new_ms > old_ms) && (!self.if_earlier || new_ms < old_ms)
    }
}

fn invalid(command: &str) -> Stop {
    format!("ERR invalid expire time in '{command}' command").into()
}
