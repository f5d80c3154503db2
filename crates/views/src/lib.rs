//! The model of the console, as pure code without I/O.
//!
//! Whatever happens in a cluster becomes an [`event::Event`]. [`merge::Merger`] puts the events of all nodes
//! in order. [`world::World`] applies them one after another, and returns the [`picture::Picture`] that the
//! page draws. A recording is a file with the events, so the same code draws a live cluster and a file.

pub mod event;
mod groups;
mod lights;
pub mod merge;
mod nodes;
pub mod picture;
pub mod recording;
mod sentence;
pub mod states;
mod timeline;
mod words;
pub mod world;
