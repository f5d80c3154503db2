//! `lock list`: shows the locks that are held.
//!
//! A lock is an ordinary key that expires. Its value tells it from other keys: `kvctl lock` stores a description of its
//! process, and `Client::lock` stores nothing.

use bulk::records::escape;
use bulk::throttled::patiently;
use client::Entry;
use connections::context::Context;
use serde_json::json;

use crate::commands::wildcard;
use crate::failure::Failure;
use crate::output::{self, json_bytes, message};

/// The names that list the locks, unless a command follows.
pub(super) const NAMES: [&[u8]; 2] = [b"list", b"ls"];

/// Explains that a name isn't a subcommand, if it looks like one.
pub(super) fn explain_name(name: &[u8]) {
    let verbs =
        ["status", "show", "info", "get", "help", "release", "unlock", "rm", "del", "delete", "remove"];
    if let Some(verb) = verbs.into_iter().find(|verb| name.eq_ignore_ascii_case(verb.as_bytes())) {
        message(format!("note: `{verb}` is taken as the name of a lock; `kvctl lock list` shows the locks"));
    }
}

/// Describes this process, as the value of its lock.
pub(super) fn own_name() -> Vec<u8> {
    let system = rustix::system::uname();
    format!("process {} on {}", std::process::id(), system.nodename().to_string_lossy()).into_bytes()
}

/// Prints a line for each lock: NAME TAB TOKEN TAB HOLDER.
pub(super) async fn run(prefix: &[u8], context: &Context) -> Result<(), Failure> {
    let mut scan =
        context.client().await?.with_consistency(context.consistency()).scan(prefix).paged().with_ttls();
    let mut objects = Vec::new();
    let mut lines = Vec::new();
    while let Some(page) = patiently(async || Ok(scan.next_page().await?)).await? {
        for Entry { key, value, version } in page {
            let Some(ttl) = scan.take_ttl(&key).filter(|_| is_holder(&value)) else { continue };
            let name = json_bytes(&key);
            let holder = json_bytes(&value);
            let ttl_ms = ttl.as_millis();
            objects.push(json!({ "name": name, "token": version, "holder": holder, "ttl_ms": ttl_ms }));
            escape(&key, &mut lines);
            lines.extend(format!("\t{version}\t").bytes());
            escape(&value, &mut lines);
            lines.push(b'\n');
        }
    }
    if objects.is_empty() {
        wildcard::warn(prefix);
    }
    if context.is_json() {
        return output::object(json!({ "locks": objects }));
    }
    if lines.is_empty() {
        message("no lock is held");
    }
    output::text(&lines)
}

/// Whether this is the value of a lock.
fn is_holder(value: &[u8]) -> bool {
    let pid = str::from_utf8(value).ok().and_then(|text| text.strip_prefix("process ")?.split_once(" on "));
    value.is_empty() || pid.is_some_and(|(pid, _)| pid.parse::<u32>().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_recognized_by_its_value() {
        assert!(is_holder(&own_name()));
        assert!(is_holder(b""));
        assert!(!is_holder(b"ann"));
        assert!(!is_holder(b"process orders on Monday"));
    }
}
