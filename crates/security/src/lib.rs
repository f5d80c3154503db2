//! Encryption and access control for the ports of a node. Nothing here depends on the store or on consensus.
//!
//! [`settings`] names files and reads them. [`loaded`] checks them as a whole, and builds the TLS configurations and
//! the [`policy`] of users and roles. [`Security`] holds the current result, and replaces it at a reload. A
//! [`handshake`] turns a socket into a [`link`], and each call on a link has a [`caller`]. Both end when a reload
//! withdraws the trust in them.

pub mod audit;
pub mod caller;
pub mod certificate;
mod current;
mod der;
pub mod handshake;
pub mod identity;
pub mod link;
pub mod loaded;
pub mod policy;
mod refusal;
pub mod settings;
#[cfg(test)]
mod tests;
mod tls;

pub use current::Security;
