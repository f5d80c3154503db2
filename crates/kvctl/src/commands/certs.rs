//! `certs`: creates the certificates of a cluster's nodes and users. It needs no running cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use security::identity::{check_name, host_of};
use serde::Deserialize;
use serde_json::json;

use crate::authority::{ADMIN, AUTHORITY, Authority, Issued, Terms};
use crate::failure::Failure;
use crate::local::cluster::Peer;
use crate::output::Format;
use crate::{durable, files, output};

/// Subcommands of `certs`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum CertsCommand {
    /// Create what is missing: an authority, and certificates for all nodes and for the user admin
    #[command(after_help = "Example:\n  kvctl certs create --config node1.toml --dir certs")]
    Create {
        /// Configuration of a node, with cluster_name and the list of nodes
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
        /// Directory of the certificates and keys
        #[arg(long, value_name = "DIR", default_value = "certs")]
        dir: PathBuf,
        /// An additional name or IP address of all nodes, such as that of a load balancer; may be repeated, and is
        /// remembered in DIR/hosts.txt
        #[arg(long, value_name = "HOST", value_parser = host)]
        host: Vec<String>,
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
}

/// The part of a node's configuration that certificates need.
#[derive(Deserialize)]
struct ClusterConfig {
    #[serde(default)]
    cluster_name: String,
    nodes: Vec<Peer>,
}

pub(crate) fn run(command: &CertsCommand, format: Format) -> Result<(), Failure> {
    let issued = match command {
        CertsCommand::Create { config, dir, host, terms } => {
            let config = read_config(config)?;
            create(dir, &config.cluster_name, &config.nodes, host, *terms)?
        }
        CertsCommand::User { name, dir, terms } => vec![Authority::open(dir)?.user(name, *terms)?],
    };
    if format == Format::Json {
        let file = |Issued { name, cert, key, created, warnings }: &Issued| {
            let (cert, key) = (cert.to_string_lossy(), key.to_string_lossy());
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
    output::message(match command {
        CertsCommand::Create { .. } => {
            "Give each node ca.pem and its own two files. Keep ca.key off the nodes."
        }
        CertsCommand::User { .. } => "The user has rights once the access file of the nodes lists it.",
    });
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

fn read_config(path: &Path) -> Result<ClusterConfig, Failure> {
    let wrong = |why: &str| Failure::usage(why.trim_end()).at(files::shown(path));
    let config: ClusterConfig = toml::from_str(&files::text(path)?).map_err(|e| wrong(&e.to_string()))?;
    if config.cluster_name.is_empty() {
        let hint = "add a line such as cluster_name = \"prod\" at the top of every node's file";
        return Err(wrong("cluster_name is missing").hint(hint));
    }
    check_name(&config.cluster_name).map_err(|rule| wrong(&format!("cluster_name: {rule}")))?;
    Ok(config)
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
