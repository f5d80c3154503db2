//! Tests of `wire`. As unit tests, they would compile the generated code a second time.

mod limits;
mod ordered_watch;
mod traceparent;
