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

/// Encodes a refusal with the codes that all clients know: they give up after `TOO_LARGE`, and retry after `BUSY`.
pub(crate) fn quota_refusal(refused: &QuotaRefusal) -> v1::Refusal {
    let (code, retry_after_ms) = match refused.reason {
        RefusalReason::Keys(_) | RefusalReason::Bytes(_) => (v1::Code::TooLarge, 0),
        RefusalReason::AllowanceSpent => (v1::Code::Busy, 0),
        RefusalReason::Throttled { retry_after_ms, .. } => (v1::Code::Busy, retry_after_ms),
    };
    let tenant = refused.tenant.clone();
    v1::Refusal { tenant, retry_after_ms, ..refusal(code, &refused.to_string(), v1::Outcome::NotExecuted) }
}
