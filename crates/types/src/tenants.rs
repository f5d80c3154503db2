//! The table of tenants, which the shardmaster keeps and sends to all groups.

use std::sync::Arc;

use bincode::{Decode, Encode};

/// A name and a key prefix, with limits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Tenant {
    /// The name.
    pub name: String,
    /// The prefix of its keys.
    pub prefix: Vec<u8>,
    /// Maximum number of keys, and maximum size of keys and values in bytes.
    pub storage: [Option<u64>; 2],
    /// Maximum rates of reads and of writes, in units per second.
    pub rates: [Option<u64>; 2],
}

/// All tenants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct TenantTable {
    /// Number of changes so far.
    pub version: u64,
    /// The tenants, in the order of their prefixes. No prefix begins with another one.
    pub tenants: Arc<Vec<Tenant>>,
}

impl TenantTable {
    /// The index of the tenant that a key belongs to.
    pub fn index_of(&self, key: &[u8]) -> Option<usize> {
        let index = self.tenants.partition_point(|tenant| &tenant.prefix[..] <= key).checked_sub(1)?;
        key.starts_with(&self.tenants[index].prefix).then_some(index)
    }
}
