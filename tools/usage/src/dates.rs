//! Reads and writes points in time, which are ms since 1970.

use std::time::Duration;

use time::{Date, OffsetDateTime};
use toml::value::{Datetime, Offset};

/// Parses `2026-03-01`, `2026-03-01T12:00+01:00`, or an age such as `7d`. The default zone is UTC.
pub fn parse(text: &str, now_ms: i64) -> Option<i64> {
    if let Ok(age) = cmdline::settings::duration(text) {
        return now_ms.checked_sub(age.as_millis().try_into().ok()?);
    }
    let Datetime { date, time, offset } = text.parse().ok()?;
    let day = Date::from_calendar_date(date?.year.into(), date?.month.try_into().ok()?, date?.day).ok()?;
    let (hour, minute, second) =
        time.map_or((0, 0, 0), |time| (time.hour, time.minute, time.second.unwrap_or(0)));
    let ahead_s = if let Some(Offset::Custom { minutes }) = offset { i64::from(minutes) * 60 } else { 0 };
    Some((day.with_hms(hour, minute, second).ok()?.assume_utc().unix_timestamp() - ahead_s) * 1000)
}

/// Formats a time as `2026-03-01T12:00:00Z`.
pub(crate) fn rfc3339(ms: i64) -> String {
    format!("{}Z", readable(ms).replace(' ', "T"))
}

/// Formats a time as `2026-03-01 12:00:00`, in UTC.
pub(crate) fn readable(ms: i64) -> String {
    let at = OffsetDateTime::from_unix_timestamp(ms / 1000).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    format!("{} {:02}:{:02}:{:02}", at.date(), at.hour(), at.minute(), at.second())
}

/// Formats a length of time.
pub(crate) fn length(ms: i64) -> String {
    cmdline::output::human_duration(Duration::from_millis(ms.unsigned_abs()))
}
