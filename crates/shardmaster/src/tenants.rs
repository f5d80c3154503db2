//! The table of tenants, and the groups that have received it. Groups enforce the limits, see `kvstore::quota`.

use std::collections::BTreeSet;
use std::sync::Arc;

use bincode::{Decode, Encode};
use paxos::mutants::{self, Mutant};

use crate::group::{Group, GroupState};
use crate::ids::GroupRef;

pub use types::tenants::{Tenant, TenantTable};

/// Maximum number of tenants.
pub const TENANTS_MAX: usize = 256;
/// Maximum length of a name, in bytes.
pub const NAME_BYTES_MAX: usize = 63;
/// Maximum length of a prefix, in bytes.
pub const PREFIX_BYTES_MAX: usize = 256;
/// Maximum rate, in units per second.
pub const RATE_MAX: u64 = 1_000_000_000;
/// The name for the keys of no tenant.
pub const DEFAULT: &str = "default";

/// The reason why a table is refused.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode, thiserror::Error)]
pub enum TenantError {
    /// The table that it should replace was changed.
    #[error("the tenants were changed in the meantime")]
    Outdated,
    /// There are too many tenants.
    #[error("a cluster has at most {TENANTS_MAX} tenants")]
    TooMany,
    /// The name is invalid. Contains its beginning.
    #[error(
        "{0:?} can't name a tenant: use 1 to {NAME_BYTES_MAX} letters, digits, `-`, `_` or `.`, begin with a letter or \
         digit, and don't use {DEFAULT:?}"
    )]
    Name(String),
    /// Two tenants have this name.
    #[error("two tenants are named {0:?}")]
    Duplicate(String),
    /// The prefix of this tenant is empty or too long.
    #[error("the prefix of tenant {0:?} must have 1 to {PREFIX_BYTES_MAX} bytes")]
    Prefix(String),
    /// A rate of this tenant is out of range.
    #[error("the rates of tenant {0:?} must be between 1 and {RATE_MAX}")]
    Rate(String),
    /// The prefix of the second tenant begins with that of the first.
    #[error("the prefixes of the tenants {0:?} and {1:?} overlap")]
    Overlap(String, String),
}

/// Sorts tenants by prefix.
///
/// # Errors
/// The first rule that they break.
pub fn validated(mut tenants: Vec<Tenant>) -> Result<Vec<Tenant>, TenantError> {
    if tenants.len() > TENANTS_MAX {
        return Err(TenantError::TooMany);
    }
    tenants.sort_by(|a, b| a.prefix.cmp(&b.prefix));
    let mut names = BTreeSet::new();
    for Tenant { name, prefix, rates, .. } in &tenants {
        if !is_name(name) {
            return Err(TenantError::Name(name.chars().take(NAME_BYTES_MAX + 1).collect()));
        } else if !names.insert(name) {
            return Err(TenantError::Duplicate(name.clone()));
        } else if !(1..=PREFIX_BYTES_MAX).contains(&prefix.len()) {
            return Err(TenantError::Prefix(name.clone()));
        } else if rates.iter().flatten().any(|rate| !(1..=RATE_MAX).contains(rate)) {
            return Err(TenantError::Rate(name.clone()));
        }
    }
    match tenants.windows(2).find(|pair| pair[1].prefix.starts_with(&pair[0].prefix)) {
        Some(pair) => Err(TenantError::Overlap(pair[0].name.clone(), pair[1].name.clone())),
        None => Ok(tenants),
    }
}

fn is_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        && name.len() <= NAME_BYTES_MAX
        && name != DEFAULT
}

/// A command about tenants.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum TenantCommand {
    /// From an operator: replaces the table that has this version.
    Replace(u64, Vec<Tenant>),
    /// From the coordinator with this id: begins a term, in which only it grants allowances.
    BeginTerm(u64),
    /// From a coordinator: these groups have this version of the table.
    Installed(u64, BTreeSet<GroupRef>),
}

/// The shardmaster's state about tenants.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Tenancy {
    /// The tenants.
    pub table: TenantTable,
    /// The groups that have this table.
    pub installed: BTreeSet<GroupRef>,
    /// Number of terms so far.
    pub term: u64,
    /// The id of the coordinator of the last term.
    pub coordinator: Option<u64>,
}

impl Tenancy {
    pub(crate) fn execute(&mut self, command: &TenantCommand) -> Result<(), TenantError> {
        match command {
            TenantCommand::Replace(version, tenants) => {
                let tenants = Arc::new(validated(tenants.clone())?);
                if tenants == self.table.tenants {
                    return Ok(());
                } else if *version != self.table.version {
                    return Err(TenantError::Outdated);
                }
                self.table = TenantTable { version: version.saturating_add(1), tenants };
                self.installed.clear();
            }
            TenantCommand::BeginTerm(id) => {
                self.term = self.term.saturating_add(1);
                self.coordinator = Some(*id);
            }
            TenantCommand::Installed(version, groups) if *version == self.table.version => {
                self.installed.extend(groups)
            }
            TenantCommand::Installed(..) => {}
        }
        Ok(())
    }

    /// Whether a group still needs the table.
    pub fn is_awaited_by(&self, group: &Group) -> bool {
        self.table.version > 0
            && group.state != GroupState::Retiring
            && !self.installed.contains(&group.group_ref)
    }

    /// Whether a joining group may become active. Without the table, it would accept any write (P16).
    pub(crate) fn admits(&self, group: &Group) -> bool {
        !self.is_awaited_by(group) || mutants::is_on(Mutant::ActiveWithoutTenants)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenants(pairs: &[(&str, &str)]) -> Vec<Tenant> {
        pairs
            .iter()
            .map(|&(name, prefix)| Tenant { name: name.into(), prefix: prefix.into(), ..Tenant::default() })
            .collect()
    }

    #[test]
    fn a_key_belongs_to_the_tenant_with_its_prefix() {
        let sorted = validated(tenants(&[("b", "shop2/"), ("a", "shop/")])).unwrap();
        let table = TenantTable { version: 1, tenants: sorted.into() };
        let found = ["", "shop", "shop/", "shop/x", "shop1", "shop2/x", "z"]
            .map(|key| table.index_of(key.as_bytes()));
        assert_eq!(found, [None, None, Some(0), Some(0), None, Some(1), None]);
    }

    #[test]
    fn invalid_tables_are_refused() {
        let error = |pairs: &[_]| validated(tenants(pairs)).unwrap_err();
        assert_eq!(
            error(&[("a", "xy"), ("b", "z"), ("c", "x")]),
            TenantError::Overlap("c".into(), "a".into())
        );
        assert_eq!(error(&[("a", "x"), ("a", "y")]), TenantError::Duplicate("a".into()));
        assert_eq!(error(&[("a", "")]), TenantError::Prefix("a".into()));
        assert_eq!(error(&[("a", "x"); TENANTS_MAX + 1]), TenantError::TooMany);
        for name in ["", "default", "-1", "=1", "a\"b", "ä"] {
            assert_eq!(error(&[(name, "x")]), TenantError::Name(name.into()));
        }
    }

    #[test]
    fn a_change_can_be_repeated_but_overwrites_no_other() {
        let mut tenancy = Tenancy::default();
        let mut replace =
            |version, name| tenancy.execute(&TenantCommand::Replace(version, tenants(&[(name, "x")])));
        assert_eq!(
            [replace(0, "a"), replace(0, "a"), replace(0, "b"), replace(1, "b")],
            [Ok(()), Ok(()), Err(TenantError::Outdated), Ok(())]
        );
    }
}
