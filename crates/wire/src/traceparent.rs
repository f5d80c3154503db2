//! The header `traceparent` of W3C Trace Context, with which a caller makes a call part of its trace.

use std::fmt;

/// Metadata key of the header.
pub const KEY: &str = "traceparent";

/// A span of a distributed trace. It is displayed as the value of the header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TraceParent {
    /// Id of the trace.
    pub trace_id: u128,
    /// Id of the span.
    pub span_id: u64,
    /// Whether the trace is recorded.
    pub is_sampled: bool,
}

impl TraceParent {
    /// A span of a trace that is recorded. Nodes ignore it if an id is 0.
    pub fn sampled(trace_id: u128, span_id: u64) -> TraceParent {
        TraceParent { trace_id, span_id, is_sampled: true }
    }

    /// Parses the value of the header. Returns `None` if it is invalid.
    pub fn parse(text: &str) -> Option<TraceParent> {
        let mut fields = text.trim().split('-');
        let mut number = |digits: usize| {
            let is_hex = |field: &&str| field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
            u128::from_str_radix(fields.next().filter(|field| field.len() == digits).filter(is_hex)?, 16).ok()
        };
        let version = number(2)?;
        let trace_id = number(32)?;
        let span_id = number(16)?;
        let flags = number(2)?;
        // Later versions may add fields.
        let is_valid =
            version != 0xff && (version > 0 || fields.next().is_none()) && trace_id != 0 && span_id != 0;
        is_valid.then_some(TraceParent { trace_id, span_id: span_id as u64, is_sampled: flags & 1 == 1 })
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{:032x}-{:016x}-{:02x}", self.trace_id, self.span_id, u8::from(self.is_sampled))
    }
}
