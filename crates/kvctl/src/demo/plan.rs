//! Creates the configuration of a demo's nodes, or reads it from the demo's directory.

use client::FirstLayout;
use connections::launcher::cluster::{DemoDirectory, Faults, NodeConfig, Peer, replace_file};
use connections::launcher::ports;

use super::args::DemoArgs;
use crate::failure::Failure;

const DEFAULT_NODES: u32 = 3;
const DEFAULT_GROUPS: u32 = 2;
const DEFAULT_SHARDS: u32 = 256;

/// Returns the configuration of each node, from the directory or newly created, and whether the default ports
/// were taken.
pub(super) fn plan(home: &DemoDirectory, args: &DemoArgs) -> Result<(Vec<NodeConfig>, bool), Failure> {
    let mut configs = Vec::new();
    for id in 1.. {
        match home.read_config(id)? {
            Some(config) => configs.push(config),
            None => break,
        }
    }
    if configs.is_empty() {
        return plan_new(home, args);
    }
    for config in &configs {
        check_known(home, args, config, first_layout(&configs))?;
        if let Some(taken) = ports::first_taken(&config.listen) {
            return Err(ports::port_taken(taken).hint(format!(
                "node {} of {} comes back on the ports in its node.toml",
                config.node,
                home.path().display()
            )));
        }
    }
    Ok((configs, false))
}

/// Returns the shape with which the demo of these nodes began.
pub(super) fn first_layout(configs: &[NodeConfig]) -> FirstLayout {
    let founders = configs.iter().filter(|config| !config.joins).count();
    FirstLayout { nodes: configs.len() as u32, groups: configs[0].groups, replicas: founders as u32 }
}

fn plan_new(home: &DemoDirectory, args: &DemoArgs) -> Result<(Vec<NodeConfig>, bool), Failure> {
    let groups = args.groups.unwrap_or(DEFAULT_GROUPS);
    let shards = args.shards.unwrap_or(DEFAULT_SHARDS);
    if groups > shards {
        return Err(Failure::usage(format!("{groups} groups can't share {shards} shards")));
    }
    let nodes = args.nodes.unwrap_or(DEFAULT_NODES);
    let replicas = args.replicas.unwrap_or(nodes);
    if replicas > nodes {
        return Err(Failure::usage(format!("{replicas} replicas don't fit on {nodes} nodes"))
            .hint(format!("add --nodes {replicas}")));
    }
    let (addresses, moved) = ports::choose(nodes, args.base_port)?;
    let peers: Vec<Peer> = (1..).zip(addresses).map(|(id, addresses)| Peer { id, addresses }).collect();
    let config = |peer: &Peer| NodeConfig {
        node: peer.id,
        data_dir: home.data_path(peer.id),
        shards,
        groups,
        awaits_backup: args.restore.is_some(),
        listen: peer.addresses.clone(),
        joins: peer.id > replicas,
        nodes: peers.iter().filter(|other| other.id <= replicas || other.id == peer.id).cloned().collect(),
        faults: Faults { enabled: true },
        cluster_name: None,
        tls: None,
        auth: None,
    };
    let mut configs: Vec<NodeConfig> = peers.iter().map(config).collect();
    if args.tls {
        super::tls::secure(home, &peers, &mut configs)?;
    }
    if replicas < nodes {
        replace_file(&home.spreading_path(), b"")?;
    }
    configs.iter().try_for_each(|config| home.write_config(config))?;
    Ok((configs, moved))
}

/// Fails if the directory was moved, or if the flags contradict the existing cluster.
fn check_known(
    home: &DemoDirectory,
    args: &DemoArgs,
    config: &NodeConfig,
    layout: FirstLayout,
) -> Result<(), Failure> {
    let path = home.config_path(config.node);
    if config.data_dir != home.data_path(config.node) {
        let was = config.data_dir.display();
        return Err(Failure::usage(format!(
            "the directory was moved: {} says data_dir = \"{was}\"",
            path.display()
        ))
        .hint("move it back, or correct data_dir there"));
    }
    if args.restore.is_some() && !config.awaits_backup {
        let message = format!("{} already contains a cluster", home.path().display());
        return Err(Failure::usage(message).hint("--restore needs a new --data-dir"));
    }
    if args.tls && config.tls.is_none() {
        let message = format!("{} contains a cluster without TLS", home.path().display());
        return Err(Failure::usage(message).hint("omit --tls, or choose another --data-dir"));
    }
    let given = [
        ("nodes", args.nodes, layout.nodes),
        ("replicas", args.replicas, layout.replicas),
        ("groups", args.groups, config.groups),
        ("shards", args.shards, config.shards),
    ];
    match given.into_iter().find(|(_, given, is)| given.is_some_and(|given| given != *is)) {
        Some((name, _, is)) => {
            Err(Failure::usage(format!("{} contains a cluster of {is} {name}", home.path().display()))
                .hint(format!("omit --{name}, or choose another --data-dir")))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::failure::Exit;

    fn args(nodes: Option<u32>) -> DemoArgs {
        DemoArgs {
            tour: false,
            exit_with_stdin: false,
            redis: false,
            restore: None,
            nodes,
            groups: None,
            replicas: None,
            shards: None,
            data_dir: None,
            link: None,
            base_port: Some(0),
            tls: false,
            no_shell: true,
            exec: None,
            console: false,
            no_console: false,
        }
    }

    #[test]
    fn a_directory_comes_back_as_it_was() {
        let directory = tempfile::tempdir().unwrap();
        let home = DemoDirectory::open(directory.path()).unwrap();
        let (first, moved) = plan(&home, &args(Some(5))).unwrap();
        assert_eq!((first.len(), moved), (5, false));
        assert_eq!(first[4].nodes.len(), 5);
        assert_eq!(first[4].listen, first[0].nodes[4].addresses);
        assert_eq!((first[0].groups, first[0].shards), (2, 256));

        let (again, _) = plan(&home, &args(None)).unwrap();
        assert_eq!(again, first);
    }

    #[test]
    fn only_as_many_nodes_as_replicas_found_the_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let home = DemoDirectory::open(directory.path()).unwrap();
        let with_replicas = |replicas| plan(&home, &DemoArgs { replicas: Some(replicas), ..args(Some(5)) });
        assert_eq!(with_replicas(6).unwrap_err().exit(), Exit::Usage);
        let (configs, _) = with_replicas(3).unwrap();
        assert_eq!(first_layout(&configs), FirstLayout { nodes: 5, groups: 2, replicas: 3 });
        let listed = |config: &NodeConfig| config.nodes.iter().map(|peer| peer.id).collect::<Vec<_>>();
        assert_eq!(listed(&configs[0]), [1, 2, 3]);
        assert_eq!(listed(&configs[4]), [1, 2, 3, 5]);
        assert!(with_replicas(5).unwrap_err().report().contains("cluster of 3 replicas"));
    }

    #[test]
    fn flags_cannot_change_an_existing_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let home = DemoDirectory::open(directory.path()).unwrap();
        plan(&home, &args(Some(3))).unwrap();
        let failure = plan(&home, &args(Some(5))).unwrap_err();
        assert_eq!(failure.exit(), Exit::Usage);
        assert!(failure.report().contains("cluster of 3 nodes"), "{}", failure.report());
    }

    #[test]
    fn a_moved_directory_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let old = directory.path().join("old");
        fs::create_dir(&old).unwrap();
        plan(&DemoDirectory::open(&old).unwrap(), &args(None)).unwrap();
        let new = directory.path().join("new");
        fs::rename(&old, &new).unwrap();
        let failure = plan(&DemoDirectory::open(&new).unwrap(), &args(None)).unwrap_err();
        assert!(failure.report().contains("was moved"), "{}", failure.report());
    }
}
