//! Compiles and runs the Rust code that the manual of the previous release shows, after the steps of the changelog.
//! A change that stops these files from
//! compiling breaks users' programs. Names that the manual doesn't show may change, and don't belong here.

mod client_library;
mod own_service;
mod state_machine;
mod test_cluster;
