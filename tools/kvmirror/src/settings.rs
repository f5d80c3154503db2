//! Compares the settings that a mirror doesn't copy, but that clients notice after a switchover.

use client::{Client, ClientOptions};
use kvstore::mirror::Side;
use wire::v1::{SecurityStatus, Tenant, TlsMode};

use crate::protection::{NodeSecurity, member_addresses, read_nodes};

/// The settings of one cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Settings {
    tenants: Vec<Tenant>,
    /// The settings of the first node that answers. `kvctl status` compares the nodes of a cluster.
    security: SecurityStatus,
    /// Whether that node has an access file or a token file.
    controls_access: Option<bool>,
}

/// A setting in which the two clusters differ.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum SettingDifference {
    #[error(
        "{0} lacks the tenant {1:?}; copy the tenants with `kvctl tenant list --toml` and `kvctl tenant apply`"
    )]
    MissingTenant(Side, String),
    #[error(
        "the tenant {0:?} has another prefix or other limits in each cluster; compare `kvctl tenant list`"
    )]
    ChangedTenant(String),
    #[error("{0} lacks the users of {other}: its nodes have no access file", other = .0.other())]
    MissingUsers(Side),
    #[error("{0} lacks the tokens of {other}: its nodes let every client do everything", other = .0.other())]
    MissingTokens(Side),
    #[error("the clusters have different access files, so users may have other rights after a switchover")]
    ChangedUsers,
    #[error("{0} has no TLS for clients, and {other} requires it, so no client can use both", other = .0.other())]
    MissingTls(Side),
}

impl Settings {
    /// Reads the settings of a cluster.
    pub(crate) async fn read(client: &Client, options: &ClientOptions) -> Result<Settings, client::Error> {
        let tenants = client.shardmaster().tenants(false).await?.tenants;
        let NodeSecurity { status: security, controls_access, .. } =
            read_nodes(member_addresses(client).await, options).await?.swap_remove(0);
        Ok(Settings { tenants, security, controls_access })
    }

    fn tenant(&self, name: &str) -> Option<&Tenant> {
        self.tenants.iter().find(|tenant| tenant.name == name)
    }

    fn tls(&self) -> TlsMode {
        self.security.clients.unwrap_or_default().mode()
    }
}

/// The differences between the settings of the source and of the target.
pub(crate) fn compare(both: &[Settings; 2]) -> Vec<SettingDifference> {
    let mut differences = Vec::new();
    for side in Side::BOTH {
        let own = &both[side as usize];
        let other = &both[side.other() as usize];
        for tenant in &other.tenants {
            match own.tenant(&tenant.name) {
                None => differences.push(SettingDifference::MissingTenant(side, tenant.name.clone())),
                Some(own) if own != tenant && side == Side::Target => {
                    differences.push(SettingDifference::ChangedTenant(tenant.name.clone()));
                }
                Some(_) => {}
            }
        }
        if own.security.access_fingerprint.is_empty() && !other.security.access_fingerprint.is_empty() {
            differences.push(SettingDifference::MissingUsers(side));
        } else if own.controls_access == Some(false) && other.controls_access == Some(true) {
            differences.push(SettingDifference::MissingTokens(side));
        }
        if own.tls() == TlsMode::Off && other.tls() == TlsMode::Require {
            differences.push(SettingDifference::MissingTls(side));
        }
    }
    let [source, target] = both.each_ref().map(|settings| &settings.security.access_fingerprint);
    if source != target && !source.is_empty() && !target.is_empty() {
        differences.push(SettingDifference::ChangedUsers);
    }
    differences
}

#[cfg(test)]
mod tests {
    use wire::v1::PortSecurity;

    use super::SettingDifference::*;
    use super::*;

    fn settings(tenants: &[(&str, u64)], access: &str, tls: TlsMode) -> Settings {
        let tenant = |&(name, keys): &(&str, u64)| Tenant {
            name: name.into(),
            max_keys: Some(keys),
            ..Tenant::default()
        };
        let clients = Some(PortSecurity { mode: tls.into(), plain_connections: 0 });
        let security =
            SecurityStatus { access_fingerprint: access.into(), clients, ..SecurityStatus::default() };
        Settings {
            tenants: tenants.iter().map(tenant).collect(),
            security,
            controls_access: Some(!access.is_empty()),
        }
    }

    #[test]
    fn a_cluster_without_the_token_file_of_the_other_is_named() {
        let with = |both: [_; 2]| {
            compare(&both.map(|controls_access| Settings { controls_access, ..Settings::default() }))
        };
        assert_eq!(with([Some(true), Some(false)]), [MissingTokens(Side::Target)]);
        assert_eq!(with([Some(true), Some(true)]), []);
        assert_eq!(with([Some(true), None]), []);
    }

    #[test]
    fn each_difference_is_named_once_with_the_cluster_that_lacks_something() {
        let source = settings(&[("a", 1), ("b", 1)], "f1", TlsMode::Require);
        let with = |target| compare(&[source.clone(), target]);
        assert_eq!(with(source.clone()), []);
        assert_eq!(with(settings(&[("a", 1), ("b", 1)], "f2", TlsMode::Accept)), [ChangedUsers]);
        assert_eq!(
            with(settings(&[("b", 2), ("c", 1)], "", TlsMode::Off)),
            [
                MissingTenant(Side::Source, "c".into()),
                MissingTenant(Side::Target, "a".into()),
                ChangedTenant("b".into()),
                MissingUsers(Side::Target),
                MissingTls(Side::Target),
            ]
        );
    }
}
