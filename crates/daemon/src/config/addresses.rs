//! Finds addresses that are valid, but keep other machines from reaching a node.

use std::net::{IpAddr, ToSocketAddrs as _};

use security::identity::host_of;

use super::{Config, NodeEntry, is_open};

/// Returns a warning for each such mistake. It asks the system's resolver for the names that the node listens on.
pub(crate) fn warnings(config: &Config) -> Vec<String> {
    let resolve = |address: &str| address.to_socket_addrs().into_iter().flatten().map(|it| it.ip()).collect();
    warnings_with(config, resolve)
}

fn warnings_with(config: &Config, resolve: impl Fn(&str) -> Vec<IpAddr>) -> Vec<String> {
    let Some(own) = config.nodes.iter().find(|entry| entry.id == config.node) else { return Vec::new() };
    let mut warnings = Vec::new();
    let listen = &config.listen;
    for (name, address, listed) in [
        ("client", &listen.client, &own.client),
        ("peer", &listen.peer, &own.peer),
        ("http", &listen.http, &own.http),
    ] {
        let has_address =
            |it: &&NodeEntry| it.id != own.id && [&it.client, &it.peer, &it.http].contains(&address);
        let port = address.rsplit(':').next().unwrap_or_default();
        let problem = if let Some(other) = config.nodes.iter().find(has_address) {
            format!(
                "{address} belongs to node {}; without this key, node {} listens on {listed}",
                other.id, own.id
            )
        } else if !is_open(address) && is_open(listed) {
            format!(
                "{address} is a loopback address, so nobody reaches this node at {listed} without a proxy"
            )
        } else if is_open(address)
            && let found @ [first, ..] = &resolve(address)[..]
            && found.iter().all(IpAddr::is_loopback)
        {
            format!(
                "{} resolves to the loopback address {first} here, so other machines can't reach this node; \
                 set listen.{name} = \"0.0.0.0:{port}\", or correct /etc/hosts",
                host_of(address)
            )
        } else {
            continue;
        };
        warnings.push(format!("listen.{name}: {problem}"));
    }
    // A name may well stand for this machine, but an IP address that isn't a loopback address hardly does.
    let is_remote = |it: &NodeEntry| is_open(&it.peer) && host_of(&it.peer).parse::<IpAddr>().is_ok();
    if config.nodes.iter().any(is_remote) {
        for (index, entry) in config.nodes.iter().enumerate().filter(|(_, it)| !is_open(&it.peer)) {
            warnings.push(format!(
                "nodes.{index}.peer: {} is a loopback address, so nodes on other machines can't reach node {}",
                entry.peer, entry.id
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The only warning about the example after an edit, on a machine whose own name is db1.
    fn warning(edit: impl FnOnce(&mut Config)) -> Option<String> {
        let mut config = Config::example();
        edit(&mut config);
        let resolve =
            |address: &str| vec![IpAddr::from([if host_of(address) == "db1" { 127 } else { 10 }, 0, 1, 1])];
        let mut warnings = warnings_with(&config, resolve);
        assert!(warnings.len() <= 1, "{warnings:?}");
        warnings.pop()
    }

    #[test]
    fn a_name_that_resolves_to_loopback_gets_a_warning() {
        let with = |address: &str| warning(|it| it.listen.peer = address.to_owned());
        assert!(
            with("db1:7201")
                .unwrap()
                .starts_with("listen.peer: db1 resolves to the loopback address 127.0.1.1")
        );
        for fine in ["db2:7201", "localhost:7201", "127.0.0.1:7201", "0.0.0.0:7201"] {
            assert_eq!(with(fine), None);
        }
    }

    #[test]
    fn the_leftovers_of_a_copied_file_get_a_warning() {
        let of_other = warning(|it| it.listen.http = "127.0.0.1:7302".to_owned()).unwrap();
        assert!(of_other.starts_with("listen.http: 127.0.0.1:7302 belongs to node 2"), "{of_other}");
        let pinned = warning(|it| it.nodes[0].client = "db2:7101".to_owned()).unwrap();
        assert!(pinned.starts_with("listen.client: 127.0.0.1:7101 is a loopback address"), "{pinned}");
        let mixed = warning(|it| {
            it.nodes.truncate(2);
            it.nodes[1].peer = "10.0.0.2:7201".to_owned();
        });
        assert!(mixed.unwrap().starts_with("nodes.0.peer: 127.0.0.1:7201 is a loopback address"));
    }
}
