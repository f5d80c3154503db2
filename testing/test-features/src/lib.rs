//! An empty package that `cargo demo` builds beside the programs.
//!
//! Cargo compiles a package once for each set of features, and with it everything that depends on it. The manifest turns
//! on the features that only tests, `kvmon` and `kvredis` need. So `cargo test` reuses the whole build of the demo, and
//! the tools reuse both. Installed programs don't get this package's features. `xtask/tests/commands.rs` names any
//! feature that is missing here.
