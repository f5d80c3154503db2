//! Work on many keys: the file formats of [`import`] and [`export`], and the [`pipeline`] that sends batches without
//! delaying other clients.

pub mod collections;
pub mod export;
pub mod import;
pub mod owners;
pub mod pipeline;
pub mod records;
pub mod spreadsheet;
pub mod throttled;
