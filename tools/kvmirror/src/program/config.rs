//! Reads the file that names the two clusters.

use std::path::{Path, PathBuf};
use std::time::Duration;

use client::{Access, ClientOptions};
use cmdline::failure::Failure;
use cmdline::files::{self, toml_file};
use cmdline::settings::{self, AccessFiles, Addresses};
use kvstore::mirror::Side;
use monitoring::consul::{self, Agent};
use serde::Deserialize;

/// Maximum interval between rounds, and maximum timeout.
const TIME_MAX: Duration = Duration::from_secs(3600);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    interval: Option<String>,
    timeout: Option<String>,
    metrics: Option<String>,
    #[serde(default, alias = "allow-less-protection")]
    allow_less_protection: bool,
    source: Section,
    target: Section,
    consul: Option<ConsulSection>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Section {
    endpoints: Addresses,
    cacert: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    #[serde(alias = "token-file")]
    token_file: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConsulSection {
    address: String,
    #[serde(alias = "cluster-name")]
    cluster_name: String,
    #[serde(alias = "token-file")]
    token_file: Option<PathBuf>,
}

/// The checked contents of the file.
pub(crate) struct Config {
    /// The file's name, for hints.
    pub(crate) name: String,
    pub(crate) interval: Duration,
    timeout: Duration,
    pub(crate) metrics: Option<String>,
    pub(crate) allows_less_protection: bool,
    /// The agent, and the name of the cluster under which the process registers.
    pub(crate) consul: Option<(Agent, String)>,
    clusters: [Cluster; 2],
}

struct Cluster {
    endpoints: Vec<String>,
    access: Access,
}

impl Config {
    pub(crate) fn load(path: &Path) -> Result<Config, Failure> {
        Config::parse(&files::text(path)?, path).map_err(|failure| failure.at(files::shown(path)))
    }

    fn parse(text: &str, path: &Path) -> Result<Config, Failure> {
        let file: File = toml_file::parse(text).map_err(|error| Failure::usage(error.to_string()))?;
        let folder = path.parent().unwrap_or(Path::new(""));
        let source = file.source.read(folder).map_err(|failure| failure.at("[source]"))?;
        let target = file.target.read(folder).map_err(|failure| failure.at("[target]"))?;
        if let Some(both) = source.endpoints.iter().find(|endpoint| target.endpoints.contains(endpoint)) {
            return Err(Failure::usage(format!("{both} is an endpoint of both [source] and [target]")));
        }
        if file.consul.is_some() && file.metrics.is_none() {
            return Err(Failure::usage("[consul] needs `metrics`, the address to register"));
        }
        Ok(Config {
            name: files::shell_word(path),
            interval: time("interval", file.interval.as_deref().unwrap_or("1s"))?,
            timeout: time("timeout", file.timeout.as_deref().unwrap_or("5s"))?,
            metrics: file.metrics.map(|text| address("metrics", &text)).transpose()?,
            allows_less_protection: file.allow_less_protection,
            consul: file.consul.map(|section| section.read(folder)).transpose()?,
            clusters: [source, target],
        })
    }

    /// The options for a new connection.
    pub(crate) fn options(&self, side: Side) -> ClientOptions {
        let Cluster { endpoints, access } = &self.clusters[side as usize];
        ClientOptions {
            endpoints: endpoints.clone(),
            access: access.clone(),
            timeout: self.timeout,
            ..ClientOptions::default()
        }
    }
}

impl Section {
    fn read(self, folder: &Path) -> Result<Cluster, Failure> {
        let endpoints = Vec::from(self.endpoints);
        if endpoints.is_empty() {
            return Err(Failure::usage("`endpoints` is empty"));
        }
        let paths = [self.cacert, self.cert, self.key, self.token_file];
        let [cacert, cert, key, token_file] = paths.map(|path| beside(folder, path));
        if cert.is_some() != key.is_some() || (cert.is_some() && cacert.is_none()) {
            return Err(Failure::usage("a client certificate needs `cert`, `key` and `cacert`"));
        }
        let files = AccessFiles { cacert, cert, key, token_file };
        let access = files.read()?;
        Ok(Cluster { endpoints: settings::addresses(&endpoints, &access)?, access })
    }
}

impl ConsulSection {
    fn read(self, folder: &Path) -> Result<(Agent, String), Failure> {
        let token_file = beside(folder, self.token_file).unwrap_or_default();
        let name =
            consul::name(&self.cluster_name).map_err(|why| Failure::usage(why).at("consul.cluster_name"))?;
        Ok((Agent { address: address("consul.address", &self.address)?, token_file }, name))
    }
}

/// Makes a path relative to the folder of the file. An empty path counts as not set.
fn beside(folder: &Path, path: Option<PathBuf>) -> Option<PathBuf> {
    path.filter(|path| path != Path::new("")).map(|path| folder.join(path))
}

fn time(key: &str, text: &str) -> Result<Duration, Failure> {
    let time = settings::timeout(text)
        .and_then(|time| if time <= TIME_MAX { Ok(time) } else { Err("the maximum is 1h".into()) });
    time.map_err(|why| Failure::usage(why).at(format!("{key} is {text:?}")))
}

fn address(key: &str, text: &str) -> Result<String, Failure> {
    settings::plain_address(text).map_err(|why| Failure::usage(why).at(format!("{key} is {text:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTERS: &str = "[source]\nendpoints = ['a:1']\n[target]\nendpoints = ['http://b:1']\n";

    #[test]
    fn a_file_from_windows_is_read_with_paths_relative_to_it() {
        let folder = tempfile::tempdir().unwrap();
        let text = format!("\u{feff}{CLUSTERS}token-file = 'token'\ncacert = ''\n").replace('\n', "\r\n");
        std::fs::write(folder.path().join("token"), "a-token-for-this-test").unwrap();
        let path = folder.path().join("mirror.toml");
        for bytes in [text.as_bytes().to_vec(), text.encode_utf16().flat_map(u16::to_le_bytes).collect()] {
            std::fs::write(&path, bytes).unwrap();
            let options = Config::load(&path).unwrap().options(Side::Target);
            assert_eq!(options.endpoints, ["b:1"]);
            assert!(options.access.token.is_some());
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (text, words) in [
            (format!("interval = '0s'\n{CLUSTERS}"), "interval is \"0s\""),
            (format!("timeout = '2h'\n{CLUSTERS}"), "the maximum is 1h"),
            (format!("{CLUSTERS}metrics = 'c:1'"), "unknown field `metrics`"),
            (format!("{CLUSTERS}cert = 'c'"), "[target]: a client certificate needs"),
            (format!("{CLUSTERS}[consul]\naddress = 'c:1'\ncluster_name = 'x'"), "needs `metrics`"),
            (CLUSTERS.replace("['a:1']", "“a:1”"), "use plain quotes"),
            (CLUSTERS.replace("['a:1']", "'c:1, b:1'"), "b:1 is an endpoint of both"),
            (CLUSTERS.replace("b:1", "a:1"), "a:1 is an endpoint of both"),
            (CLUSTERS.replace("'a:1'", ""), "[source]: `endpoints` is empty"),
        ] {
            let failure = Config::parse(&text, Path::new("mirror.toml")).err().unwrap();
            assert!(failure.message().contains(words), "{}", failure.message());
        }
    }
}
