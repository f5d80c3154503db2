//! The export to an OpenTelemetry collector, by OTLP over gRPC.

pub(crate) mod collector;
mod retry;
pub(crate) mod settings;
mod spans;
