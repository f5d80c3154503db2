//! Groups, their shards, and the shardmaster, driven by scripts.
//!
//! - `world` runs the shipped [`Master`](shardmaster::master::Master), a shipped
//!   [`Store`](kvstore::store::Store) for each group, and a network that loses, repeats and delays messages;
//! - `clients` has the sessions of clients, which repeat their requests;
//! - `checker` checks P7 to P10 after every step, against a plain map (`reference`);
//! - `follower` is a second replica of a group, which applies the log later;
//! - [`cluster_snapshot`] reads and restores a cluster snapshot (`cut` in scripts), and `moments` checks it
//!   (P14);
//! - [`script`] is the language of the golden scripts; [`text`], `language`, `message` and `view` have its
//!   words;
//! - [`trace`] gives the laboratory the meaning of the printed lines;
//! - [`random`] generates whole scripts from a seed.

mod checker;
mod clients;
pub mod cluster_snapshot;
mod follower;
pub mod language;
pub mod message;
mod moments;
pub mod random;
mod reference;
pub mod script;
pub mod text;
pub mod trace;
pub mod view;
mod world;

pub use clients::Call;
pub use world::inspection::{GroupState, Inspection};
