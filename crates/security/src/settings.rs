//! The settings of a node that a reload can change, and the contents of the files that they name.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use textfile::NotText;

/// A configuration key, and what is wrong with it.
pub type Invalid = (String, String);

pub(crate) fn invalid(key: &str, reason: impl Display) -> Invalid {
    (key.to_owned(), reason.to_string())
}

pub(crate) fn invalid_file(key: &str, path: &Path, reason: impl Display) -> Invalid {
    invalid(key, format_args!("{}: {reason}", path.display()))
}

/// A port of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Port {
    /// For other nodes.
    Peer,
    /// For gRPC clients.
    Client,
    /// For probes and monitoring.
    Http,
}

impl Port {
    /// All ports.
    pub const ALL: [Port; 3] = [Port::Peer, Port::Client, Port::Http];

    /// The name of its mode in the section `tls`.
    pub fn name(self) -> &'static str {
        match self {
            Port::Peer => "peers",
            Port::Client => "clients",
            Port::Http => "http",
        }
    }

    pub(crate) fn key(self) -> String {
        format!("tls.{}", self.name())
    }
}

/// The use of TLS on a port. Nodes in neighbouring modes can connect to each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mode {
    /// Accepts and opens only plain connections.
    #[default]
    Off,
    /// Accepts both kinds, and opens plain connections.
    Accept,
    /// Accepts both kinds, and opens encrypted connections.
    Dial,
    /// Accepts and opens only encrypted connections.
    Require,
}

impl Mode {
    /// Its name in a configuration.
    pub fn name(self) -> &'static str {
        match self {
            Mode::Off => "off",
            Mode::Accept => "accept",
            Mode::Dial => "dial",
            Mode::Require => "require",
        }
    }

    /// The reverse of [`Mode::name`].
    pub fn from_name(name: &str) -> Option<Mode> {
        [Mode::Off, Mode::Accept, Mode::Dial, Mode::Require].into_iter().find(|mode| mode.name() == name)
    }
}

/// The section `tls`: PEM files and modes. An empty path means that there is no file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsFiles {
    /// Certificate of the node, with its chain.
    pub cert: PathBuf,
    /// Private key of the certificate.
    pub key: PathBuf,
    /// The authorities of nodes.
    pub ca: PathBuf,
    /// The authorities of clients.
    pub client_ca: PathBuf,
    /// Mode of the peer port; see [`TlsFiles::mode`].
    pub peers: Option<Mode>,
    /// Mode of the client port.
    pub clients: Option<Mode>,
    /// Mode of the HTTP port.
    pub http: Option<Mode>,
}

impl TlsFiles {
    /// The mode of a port. A certificate makes `require` the default.
    pub fn mode(&self, port: Port) -> Mode {
        self.written(port).unwrap_or(if is_set(&self.cert) { Mode::Require } else { Mode::Off })
    }

    /// The mode of a port, if the operator has set it.
    pub fn written(&self, port: Port) -> Option<Mode> {
        match port {
            Port::Peer => self.peers,
            Port::Client => self.clients,
            Port::Http => self.http,
        }
    }
}

/// The section `auth`. An empty path means that there is no file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Auth {
    /// The access file, with users and roles.
    pub file: PathBuf,
    /// File with the tokens of administrators.
    pub token_file: PathBuf,
}

/// The security settings of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// Id of the node.
    pub node: u32,
    /// The name of the cluster in certificates; empty if it has none.
    pub cluster_name: String,
    /// The host by which clients reach the node.
    pub host: String,
    /// Certificates and modes.
    pub tls: TlsFiles,
    /// Users and tokens.
    pub auth: Auth,
}

/// Settings with the contents of their files. Contents show a change even if a link was swapped, or a time kept.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Sources {
    pub(crate) settings: Settings,
    pub(crate) cert: Option<Vec<u8>>,
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) ca: Option<Vec<u8>>,
    pub(crate) client_ca: Option<Vec<u8>>,
    pub(crate) access: Option<String>,
    pub(crate) tokens: Option<String>,
}

impl Settings {
    /// Reads the files.
    ///
    /// # Errors
    /// If a key lacks another one that it needs, or a file can't be read.
    pub fn read(self) -> Result<Sources, Invalid> {
        self.check()?;
        let certificates = |path: &Path| textfile::read_pem(path, "CERTIFICATE");
        Ok(Sources {
            cert: read("tls.cert", &self.tls.cert, certificates)?,
            key: read("tls.key", &self.tls.key, |path| textfile::read_pem(path, "PRIVATE KEY"))?,
            ca: read("tls.ca", &self.tls.ca, certificates)?,
            client_ca: read("tls.client_ca", &self.tls.client_ca, certificates)?,
            access: read("auth.file", &self.auth.file, textfile::read)?,
            tokens: read("auth.token_file", &self.auth.token_file, textfile::read)?,
            settings: self,
        })
    }

    fn check(&self) -> Result<(), Invalid> {
        let tls = &self.tls;
        let missing = |key, why: &str| Err(invalid(key, format_args!("is missing: {why}")));
        match (is_set(&tls.cert), is_set(&tls.key)) {
            (true, false) => return missing("tls.key", "the private key of tls.cert"),
            (false, true) => return missing("tls.cert", "the certificate of tls.key"),
            (false, false) if is_set(&tls.client_ca) => {
                return missing("tls.cert", "tls.client_ca needs tls.cert and tls.key");
            }
            (true, true) | (false, false) => {}
        }
        for port in Port::ALL {
            if port != Port::Peer && tls.mode(port) == Mode::Dial {
                return Err(invalid(&port.key(), "expected off, accept or require; only tls.peers has dial"));
            }
            if tls.mode(port) != Mode::Off && !is_set(&tls.cert) {
                return missing("tls.cert", &format!("{} needs tls.cert and tls.key", port.key()));
            }
        }
        let encrypts_peers = tls.mode(Port::Peer) != Mode::Off;
        if encrypts_peers && !is_set(&tls.ca) {
            return missing("tls.ca", "tls.peers needs the authority that signed the other nodes");
        }
        match self.cluster_name.as_str() {
            "" if encrypts_peers => missing("cluster_name", "tls.peers needs the name in the certificates"),
            "" => Ok(()),
            name => crate::identity::check_name(name).map_err(|rule| invalid("cluster_name", rule)),
        }
    }
}

/// Whether a key names a file.
pub fn is_set(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

fn read<T>(key: &str, path: &Path, reader: fn(&Path) -> Result<T, NotText>) -> Result<Option<T>, Invalid> {
    is_set(path).then(|| reader(path)).transpose().map_err(|error| match std::env::current_dir() {
        Ok(here) if path.is_relative() && !path.exists() => {
            invalid_file(key, path, format_args!("{error}; the current directory is {}", here.display()))
        }
        Ok(_) | Err(_) => invalid_file(key, path, error),
    })
}
