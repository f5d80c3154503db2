//! Turns a Rust type into a durable, replicated service. Implement [`App`], and call [`main`]:
//!
//! ```no_run
//! #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
//! struct Counter {
//!     sum: i64,
//! }
//!
//! impl service::App for Counter {
//!     const NAME: &str = "counter";
//!     type Command = i64;
//!     type Reply = i64;
//!     type Query = ();
//!     type Answer = i64;
//!
//!     fn apply(&mut self, step: i64) -> i64 {
//!         self.sum = self.sum.saturating_add(step);
//!         self.sum
//!     }
//!
//!     fn query(&self, (): ()) -> i64 {
//!         self.sum
//!     }
//! }
//!
//! fn main() -> std::process::ExitCode {
//!     service::main::<Counter>()
//! }
//! ```
//!
//! Programs call the service through a [`Client`]. `docs/tutorials/service.md` builds a job queue in this way.
//!
//! The modules form layers, and each imports only from the rows below its own:
//!
//! | modules | job |
//! |---|---|
//! | `cli` | the command line, and the local cluster of `dev` |
//! | `node`, `client` | the two ends of a call |
//! | `state` | the replicated state: your type, the sessions, and the list of nodes |
//! | `retry` | numbers commands, and repeats calls |
//! | `app` | your type behind an interface of bytes, so that the other code isn't generic |
//! | `error`, `fingerprint`, `nesting`, `panics`, `status`, `strict` | failures, values that change or nest deeply, reports, and the refusal of unknown fields |

mod app;
#[cfg(feature = "program")]
mod cli;
mod client;
mod error;
mod fingerprint;
mod nesting;
mod node;
mod panics;
mod retry;
mod state;
mod status;
mod strict;

pub use ::client::{Access, Identity, Tls, Token};
pub use daemon::config::{Config, Listen, NodeEntry};

pub use crate::app::App;
#[cfg(feature = "program")]
pub use crate::cli::main;
pub use crate::client::{Client, ClientOptions};
pub use crate::error::{Error, ErrorKind, Outcome};
pub use crate::node::{Running, ServeError, serve};
pub use crate::status::{NodeStatus, Role, Status};

/// Parts that `testcluster` needs. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::app::{check_json, from_json, load, save};
    pub use crate::fingerprint::check_copy;
    pub use crate::nesting::on_large_stack;
    pub use crate::node::serve_in;
    pub use crate::panics::guarded;
}
