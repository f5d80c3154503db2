//! The results of reads and writes of single keys.

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// The value.
    pub value: Vec<u8>,
    /// Version of the value. The versions of a key only grow, even if it is deleted in between.
    pub version: u64,
}

/// The result of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// New length of the value, in bytes.
    pub length: u64,
    /// New version of the value.
    pub version: u64,
}

/// The result of an increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Number {
    /// New value.
    pub value: i64,
    /// New version of the value.
    pub version: u64,
}
