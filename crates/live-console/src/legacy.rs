//! Translates the trace texts of releases before 0.4.0 into the fields that later nodes send.

use wire::v1::TraceEvent;

/// Sets the missing fields about reads from `read r5`, `read r5 at s12`, or the `round=7` of a heartbeat.
pub(super) fn with_read_fields(mut event: TraceEvent) -> TraceEvent {
    if event.message.starts_with("Heartbeat") {
        let round = || event.text.split(' ').find_map(|word| word.strip_prefix("round=")?.parse().ok());
        event.read_round = event.read_round.or_else(round);
    } else if let Some(read) = event.text.strip_prefix("read r").filter(|_| event.kind == "other") {
        event.read_received = event.read_received.or_else(|| read.parse().ok());
        event.read_confirmed = event.read_confirmed.or_else(|| read.split_once(" at ")?.0.parse().ok());
    }
    event
}
