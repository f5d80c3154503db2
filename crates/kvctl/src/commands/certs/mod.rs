//! `certs`: creates and lists the certificates of a cluster's nodes and users. It needs no running cluster.

mod list;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use cmdline::durable;
use connections::launcher::cluster::{Addresses, Peer};
use security::identity::{check_name, host_of};
use serde::Deserialize;
use serde_json::json;

use crate::authority::{ADMIN, AUTHORITY, Authority, Issued, Terms};
use crate::failure::Failure;
use crate::output::Format;
use crate::{files, output};

/// Subcommands of `certs`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum CertsCommand {
    /// Create what is missing: an authority, and certificates for all nodes and for the user admin
    #[command(after_help = "Examples:\n  kvctl certs create --config node1.toml --dir certs\n  \
        kvctl certs create --config west1.toml --dir certs-west --authority certs")]
    Create {
        /// Configuration of a node, with cluster_name and the list of nodes
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Directory of the certificates and keys
        #[arg(long, value_name = "DIR", default_value = "certs")]
        dir: PathBuf,
        /// An additional name or IP address of all nodes, such as a load balancer's address; may be repeated, and is
        /// remembered in DIR/hosts.txt
        #[arg(long, value_name = "HOST", value_parser = host)]
        host: Vec<String>,
        /// Use the authority in this directory instead of a new one, as the second cluster of a mirror must
        #[arg(long, value_name = "DIR")]
        authority: Option<PathBuf>,
        #[command(flatten)]
        terms: Terms,
    },
    /// Create the certificate of a user; the access file gives it rights
    #[command(after_help = "Example:\n  kvctl certs user shop --dir certs")]
    User {
        /// Name of the user: lowercase letters, digits and dashes
        #[arg(value_parser = user_name)]
        name: String,
        /// Directory that `kvctl certs create` has filled
        #[arg(long, value_name = "DIR", default_value = "certs")]
        dir: PathBuf,
        #[command(flatten)]
        terms: Terms,
    },
    /// List the certificates in a directory, with their names and dates of expiry
    #[command(after_help = "Example:\n  kvctl certs list --dir certs")]
    List {
        /// Directory with .pem or .crt files
        #[arg(long, value_name = "DIR", default_value = "certs")]
        dir: PathBuf,
    },
}

/// The part of a node's configuration that certificates need.
#[derive(Deserialize)]
struct ClusterConfig {
    #[serde(default, alias = "cluster-name")]
    cluster_name: String,
    nodes: Vec<NodeEntry>,
}

#[derive(Deserialize)]
struct NodeEntry {
    /// A number, which may be in quotes.
    id: toml::Value,
    #[serde(flatten)]
    addresses: Addresses,
}

pub(crate) fn run(command: &CertsCommand, format: Format) -> Result<(), Failure> {
    let (issued, next_step) = match command {
        CertsCommand::Create { config, dir, host, authority, terms } => {
            let (cluster, nodes) = read_config(config)?;
            if let Some(source) = authority {
                Authority::open(source)?.copy_to(dir, &cluster)?;
            }
            let next_step = "Give each node ca.pem and its own two files. Keep ca.key off the nodes.";
            (create(dir, &cluster, &nodes, host, *terms)?, next_step)
        }
        CertsCommand::User { name, dir, terms } => {
            let next_step = "The user has rights once the access file of the nodes lists it.";
            (vec![Authority::open(dir)?.user(name, *terms)?], next_step)
        }
        CertsCommand::List { dir } => return list::run(dir, format),
    };
    if format == Format::Json {
        let file = |Issued { name, cert, key, created, warnings }: &Issued| {
            let cert = cert.to_string_lossy();
            let key = key.to_string_lossy();
            json!({ "name": name, "cert": cert, "key": key, "created": created, "warnings": warnings })
        };
        return output::object(json!({ "certificates": issued.iter().map(file).collect::<Vec<_>>() }));
    }
    let mut table = output::table(["name", "key", "certificate", ""]);
    for Issued { name, cert, key, created, warnings } in &issued {
        let state = if *created { "created" } else { "kept" };
        table.add_row([name.as_str(), &files::shown(key), &files::shown(cert), state]);
        for warning in warnings {
            output::message(format!("warning: {}: {warning}", files::shown(cert)));
        }
    }
    output::line(table.to_string())?;
    output::message(next_step);
    Ok(())
}

/// Creates the missing certificates of a cluster. Each node's also names `shared_hosts`.
pub(crate) fn create(
    directory: &Path,
    cluster: &str,
    nodes: &[Peer],
    shared_hosts: &[String],
    terms: Terms,
) -> Result<Vec<Issued>, Failure> {
    let (authority, own) = Authority::create(directory, cluster)?;
    let shared_hosts = remember_hosts(&directory.join("hosts.txt"), shared_hosts)?;
    let mut issued = vec![own];
    for Peer { id, addresses } in nodes {
        // The loopback names serve tools on the node's machine, and forwarded ports.
        let hosts = [host_of(&addresses.client), host_of(&addresses.http), "localhost", "127.0.0.1", "::1"];
        let hosts: BTreeSet<String> = hosts.map(str::to_owned).iter().chain(&shared_hosts).cloned().collect();
        issued.push(authority.node(*id, hosts.into_iter().collect(), terms)?);
    }
    issued.push(authority.user(ADMIN, terms)?);
    Ok(issued)
}

/// Returns these hosts and those of earlier runs, so that neither a renewal nor a new node lacks one.
fn remember_hosts(path: &Path, given: &[String]) -> Result<BTreeSet<String>, Failure> {
    let earlier = if path.exists() { files::text(path)? } else { String::new() };
    let hosts: Result<BTreeSet<String>, _> = earlier.split_whitespace().map(host).collect();
    let mut hosts = hosts.map_err(|why| Failure::usage(why).at(files::shown(path)))?;
    if !given.is_empty() {
        hosts.extend(given.iter().cloned());
        let lines: String = hosts.iter().map(|host| format!("{host}\n")).collect();
        durable::replace_public(path, lines.as_bytes())
            .map_err(|error| Failure::local(files::shown(path), &error))?;
    }
    Ok(hosts)
}

/// Returns the name of the cluster, and its nodes.
fn read_config(path: &Path) -> Result<(String, Vec<Peer>), Failure> {
    let wrong = |why: &str| Failure::usage(why).at(files::shown(path));
    let config: ClusterConfig = files::toml(path)?;
    if config.cluster_name.is_empty() {
        let hint = "add a line such as cluster_name = \"prod\" at the top of every node's file";
        return Err(wrong("cluster_name is missing").hint(hint));
    }
    check_name(&config.cluster_name).map_err(|rule| wrong(&format!("cluster_name: {rule}")))?;
    let peer = |NodeEntry { id, addresses }| {
        let id = id.as_str().map_or_else(|| id.to_string(), |text| text.trim().to_owned());
        Ok(Peer { id: id.parse().map_err(|_| wrong("the id of a node must be a whole number"))?, addresses })
    };
    Ok((config.cluster_name, config.nodes.into_iter().map(peer).collect::<Result<_, Failure>>()?))
}

fn host(text: &str) -> Result<String, String> {
    let name = text.strip_prefix("*.").unwrap_or(text).to_ascii_lowercase().replace('_', "x");
    if text.parse::<IpAddr>().is_ok() || name.split('.').all(|label| check_name(label).is_ok()) {
        return Ok(text.to_owned());
    }
    Err("expected a DNS name or an IP address, without a port".to_owned())
}

fn user_name(name: &str) -> Result<String, String> {
    check_name(name)?;
    if name == AUTHORITY || name.strip_prefix('n').is_some_and(|id| id.parse::<u32>().is_ok()) {
        return Err("the files of the authority or of a node have this name".to_owned());
    }
    Ok(name.to_owned())
}
