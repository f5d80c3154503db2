//! Operations: the admin service, the pages of the HTTP port, readiness, metrics and the trace.

mod activity;
pub(crate) mod admin;
mod last_write;
pub(crate) mod metrics;
pub(crate) mod pages;
pub(crate) mod readiness;
pub(crate) mod reload;
mod security_status;
pub(crate) mod trace;
