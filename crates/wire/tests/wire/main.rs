//! Tests of `wire`. As unit tests, they would compile the generated code a second time.

mod client_faults;
mod limits;
mod ordered_watch;
mod traceparent;
