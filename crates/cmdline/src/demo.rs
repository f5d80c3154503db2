//! The parts of a demo cluster that its programs share: its files, and the pipe that ends them.

use std::io;
use std::path::{Path, PathBuf};

use crate::failure::Failure;
use crate::files;

/// The file that lists the nodes of a running demo.
pub const NODES_FILE: &str = "demo.json";
/// The directory with the certificates of an encrypted demo.
pub const CERTS: &str = "certs";
/// The name of the authority's files.
pub const AUTHORITY: &str = "ca";
/// The user whose certificate is made with those of the nodes.
pub const ADMIN: &str = "admin";

/// Returns the paths of a certificate and its key.
pub fn paths(directory: &Path, name: &str) -> (PathBuf, PathBuf) {
    (directory.join(format!("{name}.pem")), directory.join(format!("{name}.key")))
}

/// Returns the addresses of the nodes.
pub fn endpoints(demo: &Path) -> Result<Vec<String>, Failure> {
    #[derive(serde::Deserialize)]
    struct Nodes {
        endpoints: Vec<String>,
    }
    let path = demo.join(NODES_FILE);
    let text = files::text(&path)
        .map_err(|failure| failure.hint("KVCTL_DEMO is the data directory of a running `kvctl demo`"))?;
    let nodes: Nodes = serde_json::from_str(&text)
        .map_err(|error| Failure::usage(error.to_string()).at(files::shown(&path)))?;
    Ok(nodes.endpoints)
}

/// Whether the client ports have no TLS. The directory may still have the certificates of an earlier run.
pub(crate) fn is_plain(demo: &Path) -> bool {
    let config = files::toml::<toml::Table>(&demo.join("n1/node.toml")).ok();
    config.is_some_and(|config| {
        config.get("tls").is_none_or(|tls| tls.get("clients").and_then(toml::Value::as_str) == Some("off"))
    })
}

/// Returns when stdin ends, for example because the process that holds its other end has ended.
pub async fn stdin_ended() {
    let _unreadable = tokio::task::spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink())).await;
}
