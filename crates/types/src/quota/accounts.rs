//! The replicated accounts of a group, one for each tenant, and the commands that change them.

use std::ops::{Index, IndexMut};

use base::mutants::{self, Mutant};
use bincode::{Decode, Encode};

use crate::tenants::{Tenant, TenantTable};
use crate::usage::Usage;

/// Shares of rates are in thousandths of a unit, so that a rate of 1 can be divided among groups.
pub const MILLI: u64 = 1000;

/// The accounts of a group. They stay with the group when shards move.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Accounts {
    /// The number of the last command.
    pub number: GrantNumber,
    /// The tenants.
    pub table: TenantTable,
    /// Their accounts, in the same order.
    pub accounts: Vec<Account>,
}

/// The part of a tenant's limits that one group may use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Account {
    /// The room for growth.
    pub allowances: PerResource<Allowance>,
    /// For reads and for writes, in thousandths of a unit per second; 0 until the first grant. Nodes enforce them.
    pub rates: [u64; 2],
}

/// The subject of a storage limit.
#[derive(Clone, Copy)]
pub enum Resource {
    /// The number of keys.
    Keys,
    /// The size of keys and values.
    Bytes,
}

/// A value for each storage limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct PerResource<T> {
    /// For the number of keys.
    pub keys: T,
    /// For the size of keys and values.
    pub bytes: T,
}

impl Resource {
    /// Both resources.
    pub const ALL: [Resource; 2] = [Resource::Keys, Resource::Bytes];

    /// The tenant's limit on this resource.
    pub fn limit(self, tenant: &Tenant) -> Option<u64> {
        tenant.storage[self as usize]
    }

    /// The amount of this resource in a usage.
    pub fn amount(self, usage: Usage) -> u64 {
        usage.amounts()[self as usize]
    }
}

impl<T> Index<Resource> for PerResource<T> {
    type Output = T;

    fn index(&self, resource: Resource) -> &T {
        match resource {
            Resource::Keys => &self.keys,
            Resource::Bytes => &self.bytes,
        }
    }
}

impl<T> IndexMut<Resource> for PerResource<T> {
    fn index_mut(&mut self, resource: Resource) -> &mut T {
        match resource {
            Resource::Keys => &mut self.keys,
            Resource::Bytes => &mut self.bytes,
        }
    }
}

/// The room for growth under one storage limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Allowance {
    /// All growth so far. Deletes don't lower it; they show in the usage.
    pub spent: u64,
    /// Growth is refused once `spent` has reached this.
    pub ceiling: u64,
    /// Whether the tenant had reached its limit at the last grant.
    pub is_full: bool,
    /// Whether a write was refused although the tenant wasn't full, and no room was granted since.
    pub is_starved: bool,
}

impl Allowance {
    /// The unspent part.
    pub fn left(&self) -> u64 {
        self.ceiling.saturating_sub(self.spent)
    }
}

/// Orders the commands of all coordinators.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct GrantNumber {
    /// The term that the shardmaster gave the coordinator.
    pub term: u64,
    /// Counted by the coordinator.
    pub step: u64,
}

/// A command of a coordinator. A group ignores it unless its number is higher than all before.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub enum QuotaCommand {
    /// Sets the tenants. It also stops all earlier grants that are still on their way.
    Install(GrantNumber, TenantTable),
    /// Changes the accounts, in the order of the table.
    Grant(GrantNumber, Vec<Grant>),
    /// Like `Grant`, but the allowances end when a mirror installs a round after this one. Rounds add data without
    /// spending any allowance.
    GrantInRound(GrantNumber, Vec<Grant>, u64),
}

impl QuotaCommand {
    /// The number of the command.
    pub fn number(&self) -> GrantNumber {
        let (Self::Install(number, _) | Self::Grant(number, _) | Self::GrantInRound(number, ..)) = self;
        *number
    }
}

/// The fields of an [`Account`] that the coordinator sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct Grant {
    /// The new allowances.
    pub storage: PerResource<StorageGrant>,
    /// The shares of the rates.
    pub rates: [u64; 2],
}

/// The fields of an [`Allowance`] that the coordinator sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Encode, Decode)]
pub struct StorageGrant {
    /// Maximum of all growth.
    pub ceiling: u64,
    /// Whether the tenant has reached its limit.
    pub is_full: bool,
}

impl Account {
    /// The grant that would change nothing.
    pub fn grant(&self) -> Grant {
        let grant = |Allowance { ceiling, is_full, .. }| StorageGrant { ceiling, is_full };
        let storage = PerResource { keys: grant(self.allowances.keys), bytes: grant(self.allowances.bytes) };
        Grant { storage, rates: self.rates }
    }

    fn receive(&mut self, grant: &Grant) {
        self.rates = grant.rates;
        for resource in Resource::ALL {
            let StorageGrant { ceiling, is_full } = grant.storage[resource];
            let allowance = &mut self.allowances[resource];
            allowance.ceiling = ceiling;
            allowance.is_full = is_full;
            allowance.is_starved &= allowance.left() == 0 && !is_full;
        }
    }
}

impl Accounts {
    /// Applies a command. `granted_round` is the round that the last grant has named.
    pub fn apply(&mut self, command: QuotaCommand, granted_round: &mut Option<u64>) {
        let number = command.number();
        if number <= self.number && !mutants::is_on(Mutant::LateGrantAccepted) {
            return;
        }
        self.number = self.number.max(number);
        let (grants, round) = match command {
            QuotaCommand::Install(_, table) => {
                self.accounts = table.tenants.iter().map(|tenant| self.carried_over(tenant)).collect();
                self.table = table;
                return;
            }
            QuotaCommand::Grant(_, grants) => (grants, None),
            QuotaCommand::GrantInRound(_, grants, round) => (grants, Some(round)),
        };
        *granted_round = round;
        for (account, grant) in self.accounts.iter_mut().zip(&grants) {
            account.receive(grant);
        }
    }

    /// The account of a tenant in a new table. A new or lower storage limit begins without an allowance.
    fn carried_over(&self, new: &Tenant) -> Account {
        let mut account = Account::default();
        let index =
            self.table.index_of(&new.prefix).filter(|index| self.table.tenants[*index].prefix == new.prefix);
        let Some((old, before)) = index.map(|index| (&self.table.tenants[index], self.accounts[index]))
        else {
            return account;
        };
        for resource in Resource::ALL {
            if resource.limit(old).is_some() && resource.limit(new) >= resource.limit(old) {
                account.allowances[resource] = before.allowances[resource];
                account.allowances[resource].is_full &= resource.limit(new) == resource.limit(old);
            }
        }
        for limit in 0..2 {
            if new.rates[limit] == old.rates[limit] {
                account.rates[limit] = before.rates[limit];
            }
        }
        account
    }

    /// The index of a key's tenant, if it has a storage limit.
    pub fn limited(&self, key: &[u8]) -> Option<usize> {
        self.table.index_of(key).filter(|index| self.table.tenants[*index].storage != [None; 2])
    }
}
