//! The public interface of `client`, `testcluster`, `service` and `paxos::rsm` as earlier releases had it: programs written
//! against them must go on compiling and working.
//!
//! These files use every public item of 0.1.0, and `own_service` and the `since_` files use those added later.
//! Structs are built and taken apart field by field, enums are matched
//! without a wildcard, and traits are implemented with the required methods only, so a change that would break a user's
//! program breaks this build. Add to these files what is new in a release; never change what is here to make it compile.

#![allow(deprecated, reason = "old names must go on working")]

mod client_library;
mod own_service;
mod since_0_2;
mod since_0_3;
mod since_0_4;
mod since_0_5;
mod since_0_6;
mod state_machine;
mod test_cluster;

use std::collections::BTreeSet;
use std::fmt::{Debug, Display};
use std::fs;
use std::path::Path;

/// The names that a crate exports with `pub use`, except the hidden ones.
fn exported_names(root: &str) -> Vec<&str> {
    let mut names = Vec::new();
    for statement in root.split(';').filter(|statement| !statement.contains("#[doc(hidden)]")) {
        let Some((_, tree)) = statement.split_once("\npub use ") else { continue };
        let paths = tree.split(',').map(|path| path.trim_matches(|c: char| c == '}' || c.is_whitespace()));
        names.extend(
            paths.filter_map(|path| path.rsplit([':', '{', ' ']).next()).filter(|name| !name.is_empty()),
        );
    }
    names
}

/// Otherwise a later change of the item would go unnoticed.
#[test]
fn these_files_use_every_exported_name() {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let files = fs::read_dir(tests.join("system/interface")).unwrap();
    let code: String = files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap()).collect();
    let words: BTreeSet<&str> = code.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
    for package in ["client", "service", "testcluster"] {
        let root = fs::read_to_string(tests.join("../crates").join(package).join("src/lib.rs")).unwrap();
        let mut names = exported_names(&root);
        assert!(names.len() > 10, "{package} exports only {names:?}");
        names.retain(|name| !words.contains(name));
        assert_eq!(names, [""; 0], "add these items of {package} to tests/system/interface");
    }
}

/// What threads and tasks may share.
fn is_shared<T: Send + Sync + 'static>() {}

/// A plain value.
fn is_value<T: Clone + Debug + PartialEq + Send + Sync + 'static>() {}

/// What `?` turns into any boxed error.
fn is_error<T: std::error::Error + Debug + Display + Send + Sync + 'static>() {}
