//! Creates the certificates and the access file of an encrypted demo.

use std::collections::BTreeMap;
use std::path::Path;

use connections::launcher::cluster::{ACCESS_FILE, CERTS, DemoDirectory, NodeConfig, Peer, replace_file};

use crate::authority::{AUTHORITY, AUTHORITY_DAYS, Authority, Terms, paths};
use crate::commands::certs;
use crate::failure::Failure;

const CLUSTER: &str = "demo";
/// A user with limited rights.
pub(super) const USER: &str = "shop";
const ACCESS: &str = r#"# The nodes apply changes of this file within five seconds.
[users.admin]
roles = ["admin"]

[users.shop]
roles = ["shop"]

[roles.shop]
write = ["cart/"]
read = ["catalog/"]
"#;

/// Writes the files, and adds them to the configurations of a new demo.
pub(super) fn secure(
    home: &DemoDirectory,
    nodes: &[Peer],
    configs: &mut [NodeConfig],
) -> Result<(), Failure> {
    let directory = home.path().join(CERTS);
    let access = home.path().join(ACCESS_FILE);
    let terms = Terms { days: AUTHORITY_DAYS, renew: false };
    certs::create(&directory, CLUSTER, nodes, &[], terms)?;
    Authority::open(&directory)?.user(USER, terms)?;
    if !access.exists() {
        replace_file(&access, ACCESS.as_bytes())?;
    }
    let entry = |key: &str, path: &Path| (key.to_owned(), path.display().to_string());
    for config in configs {
        let (cert, key) = paths(&directory, &format!("n{}", config.node));
        let files = [entry("cert", &cert), entry("key", &key), entry("ca", &paths(&directory, AUTHORITY).0)];
        let modes = ["peers", "clients", "http"].map(|port| (port.to_owned(), "require".to_owned()));
        config.cluster_name = Some(CLUSTER.to_owned());
        config.tls = Some(files.into_iter().chain(modes).collect());
        config.auth = Some(BTreeMap::from([entry("file", &access)]));
    }
    Ok(())
}
