//! The parts that `kvserver` and the programs of the crate `service` share. This interface may change in any release.
//!
//! The modules form layers, and each imports only from the rows below its own:
//!
//! | modules | job |
//! |---|---|
//! | `process` | reads the configuration, sets up the log, and handles signals |
//! | `host` | opens the ports around a node, runs its background tasks, and stops it |
//! | `consul`, `metrics`, `readiness`, `reload` | discovery, monitoring, and new certificates |
//! | `ports` | connections and access control, for any gRPC services and pages |
//! | `config`, `exit`, `lifecycle`, `log_output`, `refusal` | settings, shutdown, the log, and gRPC errors |
//!
//! Log lines and log filters call this crate `server`, so each event names its target.

pub mod config;
mod consul;
pub mod exit;
pub mod host;
pub mod lifecycle;
#[cfg(feature = "process")]
mod log_output;
pub mod metrics;
pub mod ports;
#[cfg(feature = "process")]
pub mod process;
pub mod readiness;
pub mod refusal;
pub mod reload;
