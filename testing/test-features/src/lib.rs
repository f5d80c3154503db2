//! An empty package that `cargo demo` builds beside the programs.
//!
//! Cargo compiles a package once for each set of features, and with it everything that depends on it. The manifest turns
//! on the features that only tests need, so `cargo test` reuses the whole build of the demo. Installed programs don't
//! have them. `xtask/tests/commands.rs` names any feature that is missing here.
