//! Converts tenants and their refusals to gRPC messages.

use daemon::refusal::refusal;
use kvstore::quota::{QuotaRefusal, RefusalReason};
use kvstore::usage::Usage;
use shardmaster::tenants::{DEFAULT, Tenant, TenantTable};
use wire::v1;

pub(crate) fn tenant_from(tenant: v1::Tenant) -> Tenant {
    let v1::Tenant { name, prefix, max_keys, max_bytes, read_rate, write_rate } = tenant;
    Tenant { name, prefix: prefix.into(), storage: [max_keys, max_bytes], rates: [read_rate, write_rate] }
}

pub(crate) fn tenants_of(table: &TenantTable) -> Vec<v1::Tenant> {
    let message =
        |Tenant { name, prefix, storage: [max_keys, max_bytes], rates: [read_rate, write_rate] }| {
            v1::Tenant { name, prefix: prefix.into(), max_keys, max_bytes, read_rate, write_rate }
        };
    table.tenants.iter().cloned().map(message).collect()
}

/// Names the usage of each tenant. The last one is that of the default tenant.
pub(crate) fn storage_of(table: &TenantTable, usage: &[Usage]) -> Vec<v1::TenantStorage> {
    let names = table.tenants.iter().map(|tenant| tenant.name.as_str()).chain([DEFAULT]);
    names
        .zip(usage)
        .map(|(name, &Usage { keys, bytes })| v1::TenantStorage { tenant: name.to_string(), keys, bytes })
        .collect()
}

/// Encodes the refusal of a tenant's limit. Clients give up after `TOO_LARGE`, and retry after `BUSY`.
pub(crate) fn quota_refusal(refused: &QuotaRefusal) -> v1::Refusal {
    let with_code = |code| v1::Refusal {
        tenant: refused.tenant.clone(),
        ..refusal(code, &refused.to_string(), v1::Outcome::NotExecuted)
    };
    let full = |limit: v1::StorageLimit| v1::Refusal {
        storage_limit: limit.into(),
        ..with_code(v1::Code::TooLarge)
    };
    match refused.reason {
        RefusalReason::Keys(_) => full(v1::StorageLimit::Keys),
        RefusalReason::Bytes(_) => full(v1::StorageLimit::Bytes),
        RefusalReason::AllowanceSpent => with_code(v1::Code::Busy),
        RefusalReason::Throttled { retry_after_ms, .. } => {
            v1::Refusal { retry_after_ms, ..with_code(v1::Code::Busy) }
        }
    }
}
