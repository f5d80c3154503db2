//! Keeps a node from serving strangers unless its operator has said so (ADR 78).
//!
//! A port beyond loopback must require TLS and credentials, or have a lower mode written in the configuration. A
//! certificate makes `require` the default mode, but only for a node that first started with that default. Any other
//! node has peers and monitors that use no TLS, so its modes must be written. Release 0.6.0 accepts every line that a
//! refusal asks for.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, ToSocketAddrs as _};

use runtime::fs::{Fs as _, RealFs};
use runtime::identity::TLS_MARKER;
use security::identity::host_of;
use security::settings::{Invalid, Mode, Port, is_set};

use super::Config;

/// The manual's steps from a lower mode to `require`.
const SWITCHING: &str = "\"Switching a running cluster\" in docs/how-to/secure.md";

/// A line that a configuration lacks.
struct MissingLine {
    port: Port,
    mode: Mode,
    reason: String,
}

/// Checks that no port admits strangers, or changes its mode, without the operator's word.
///
/// # Errors
/// All lines that the configuration lacks, or a data directory that can't be read.
pub(crate) fn check(config: &Config) -> Result<(), Invalid> {
    let is_older = uses_new_defaults(config) && began_without_defaults(config)?;
    let missing: Vec<MissingLine> =
        Port::ALL.iter().filter_map(|port| missing_line(config, *port, is_older)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let mut text = String::from(
        "this node needs your decision about its ports. Protect them (docs/how-to/secure.md), or accept what these \
         lines leave open:\n",
    );
    for MissingLine { port, mode, reason } in missing {
        let change =
            if config.tls.written(port).is_some() { "change the written \"require\" to this: " } else { "" };
        text.push_str(&format!("  tls.{} = \"{}\"  # {change}{reason}\n", port.name(), mode.name()));
    }
    text.push_str(
        "If a key is already written, change its value. Put the others at the top of the file. If it has a section \
         [tls], put them there, without `tls.`",
    );
    Err(("tls".to_owned(), text))
}

/// Records in the data directory of a new node that it uses the default `require`, so that it can restart with the
/// same configuration. The marker is durable before the node creates its identity.
///
/// # Errors
/// The error of the operating system.
pub(crate) fn record_defaults(config: &Config) -> io::Result<()> {
    if !uses_new_defaults(config) || config.data_dir.join(TLS_MARKER).exists() {
        return Ok(());
    }
    RealFs.create_dir(&config.data_dir)?;
    match RealFs.create(&config.data_dir.join(TLS_MARKER)) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        Ok(_) | Err(_) => RealFs.sync_dir(&config.data_dir),
    }
}

/// Returns a warning if [`check`] took the node for a new one, although its data may just be elsewhere.
#[cfg(feature = "process")]
pub(crate) fn assumption(config: &Config) -> Option<String> {
    (uses_new_defaults(config) && !config.data_dir.exists()).then(|| {
        format!(
            "data_dir: {} isn't here, so this was checked as a new node; one that has run before may need tls.peers \
             and tls.http",
            config.data_dir.display()
        )
    })
}

/// Whether other machines may reach a listen address. Any name but `localhost` may resolve differently tomorrow.
pub(super) fn is_open(address: &str) -> bool {
    let host = host_of(address);
    !host.eq_ignore_ascii_case("localhost") && !host.parse().is_ok_and(is_loopback)
}

/// `is_older` is the result of [`began_without_defaults`].
fn missing_line(config: &Config, port: Port, is_older: bool) -> Option<MissingLine> {
    let tls = &config.tls;
    let line = |mode, reason| Some(MissingLine { port, mode, reason });
    if tls.written(port).is_some_and(|mode| mode != Mode::Require) {
        return None;
    }
    let (address, access) = match port {
        Port::Peer => (&config.listen.peer, "join the cluster, and read and write all data"),
        Port::Client => (&config.listen.client, "read and write all data"),
        Port::Http => (&config.listen.http, "use its pages"),
    };
    let has_users = is_set(&config.auth.file) || is_set(&config.auth.token_file);
    let risk = if has_users && port != Port::Peer {
        format!("tokens and data pass through {address} in plain text")
    } else {
        format!("whoever reaches {address} can {access}")
    };
    if uses_new_default(config, port) {
        if is_older {
            let users =
                if port == Port::Peer { "the other nodes require TLS" } else { "its monitors use TLS" };
            let reason = format!(
                "write the mode that this node has used: \"require\" if {users}, \"off\" if it never had this \
                 line. With \"off\", {risk}; to end that, follow {SWITCHING}"
            );
            return line(Mode::Off, reason);
        }
        if port == Port::Peer && (!is_set(&tls.ca) || config.cluster_name.is_empty()) {
            return line(
                Mode::Off,
                format!("{risk}; the default, \"require\", needs tls.ca and cluster_name"),
            );
        }
    }
    if !is_open(address) && resolves_to_loopback(address) {
        return None;
    }
    if tls.mode(port) != Mode::Require {
        return line(Mode::Off, risk);
    }
    if port == Port::Peer || has_users || is_set(&tls.client_ca) {
        return None;
    }
    let reason = format!(
        "TLS alone lets whoever reaches {address} {access}; auth.file or tls.client_ca keeps others out, \
         and allows \"require\""
    );
    line(Mode::Accept, reason)
}

/// Whether the node has run before, but never with the default `require`. The modes that it used aren't recorded.
fn began_without_defaults(config: &Config) -> Result<bool, Invalid> {
    let has = |name| config.data_dir.join(name).try_exists();
    has("identity").and_then(|has_run| Ok(has_run && !has(TLS_MARKER)?)).map_err(|error| {
        let directory = config.data_dir.display();
        ("data_dir".to_owned(), format!("{directory} can't be read: {error}; run this as the node's user"))
    })
}

fn uses_new_defaults(config: &Config) -> bool {
    Port::ALL.iter().any(|port| uses_new_default(config, *port))
}

/// In release 0.6.0, only the client port used a certificate by default.
fn uses_new_default(config: &Config, port: Port) -> bool {
    port != Port::Client && is_set(&config.tls.cert) && config.tls.written(port).is_none()
}

/// The resolver may give even `localhost` another address. If it gives none, binding the port fails.
fn resolves_to_loopback(address: &str) -> bool {
    address.to_socket_addrs().into_iter().flatten().all(|found| is_loopback(found.ip()))
}

fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::config::layers::{Layers, Origin};

    const CERTIFICATE: &str = "cluster_name = 'prod'\ntls.cert = 'c'\ntls.key = 'k'\ntls.ca = 'a'\n";
    const USERS: &str = "auth.file = 'access.toml'\n";
    const NOTHING: [&str; 0] = [];
    const ALL_OFF: [&str; 3] = ["tls.peers = \"off\"", "tls.clients = \"off\"", "tls.http = \"off\""];

    fn config(data_dir: &Path, host: &str, lines: &str) -> Config {
        let node = format!("{{ id = 1, client = '{host}:1', peer = '{host}:2', http = '{host}:3' }}");
        let text = format!("{lines}\nnode = 1\ndata_dir = {data_dir:?}\nnodes = [{node}]");
        let origin = Origin::File("node.toml".to_owned());
        let mut layers = Layers::default();
        layers.text(&text, origin.clone()).unwrap();
        Config::from_layers(layers, &origin).unwrap()
    }

    /// The lines that the refusal asks for, without their comments. Asserts that they end the refusal.
    fn asked(data_dir: &Path, host: &str, lines: &str) -> Vec<String> {
        let Err((_, refusal)) = check(&config(data_dir, host, lines)) else { return Vec::new() };
        let asked: Vec<&str> = refusal.lines().filter(|line| line.starts_with("  ")).collect();
        assert_eq!(check(&config(data_dir, host, &format!("{lines}{}", asked.join("\n")))), Ok(()));
        asked.iter().map(|line| line.split('#').next().unwrap().trim().to_owned()).collect()
    }

    fn asked_of_new(host: &str, lines: &str) -> Vec<String> {
        asked(tempfile::tempdir().unwrap().path(), host, lines)
    }

    #[test]
    fn only_loopback_needs_no_decision() {
        for host in ["127.0.0.1", "127.9.8.7", "[::1]", "[::ffff:127.0.0.1]", "localhost", "LocalHost"] {
            assert_eq!(asked_of_new(host, ""), NOTHING, "{host}");
        }
        let mapped = ["[::ffff:0.0.0.0]", "[::ffff:192.0.2.1]"];
        let names = ["db1", "localhost.example", "127.0.0.1.example", "0"];
        for host in ["0.0.0.0", "[::]", "192.0.2.1", "[2001:db8::1]"].iter().chain(&mapped).chain(&names) {
            assert_eq!(asked_of_new(host, ""), ALL_OFF, "{host}");
        }
    }

    #[test]
    fn each_port_is_judged_by_its_listen_address() {
        assert_eq!(asked_of_new("127.0.0.1", "listen.http = '0.0.0.0:3'\n"), ["tls.http = \"off\""]);
        assert_eq!(asked_of_new("db1", "listen.peer = '127.0.0.1:2'\n"), ALL_OFF[1..]);
    }

    #[test]
    fn an_empty_mode_is_no_decision() {
        let directory = tempfile::tempdir().unwrap();
        assert!(
            check(&config(directory.path(), "db1", "tls = { peers = '', clients = '', http = '' }")).is_err()
        );
    }

    #[test]
    fn a_port_needs_both_tls_and_credentials() {
        assert_eq!(asked_of_new("db1", USERS), ALL_OFF);
        assert_eq!(asked_of_new("db1", CERTIFICATE), ["tls.clients = \"accept\"", "tls.http = \"accept\""]);
        for credentials in [USERS, "auth.token_file = 't'\n", "tls.client_ca = 'a'\n"] {
            assert_eq!(asked_of_new("db1", &format!("{CERTIFICATE}{credentials}")), NOTHING, "{credentials}");
        }
    }

    #[test]
    fn a_written_require_is_no_consent_to_strangers() {
        let directory = tempfile::tempdir().unwrap();
        let lines = format!("{CERTIFICATE}tls.clients = 'require'\ntls.http = 'off'");
        let (_, refusal) = check(&config(directory.path(), "db1", &lines)).unwrap_err();
        assert!(refusal.contains("auth.file or tls.client_ca"), "{refusal}");
        assert!(refusal.contains("tls.clients = \"accept\"  # change the written"), "{refusal}");
    }

    #[test]
    fn an_unreadable_data_directory_is_no_reason_to_open_a_port() {
        // Not even root can look into a file.
        let file = tempfile::NamedTempFile::new().unwrap();
        let (key, refusal) =
            check(&config(file.path(), "db1", &format!("{CERTIFICATE}{USERS}"))).unwrap_err();
        assert_eq!(key, "data_dir");
        assert!(refusal.contains("as the node's user"), "{refusal}");
        assert!(!refusal.contains("tls."), "{refusal}");
    }

    #[test]
    fn a_node_that_has_run_before_is_told_to_keep_its_mode_and_what_off_leaves_open() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("identity"), "").unwrap();
        let (_, refusal) =
            check(&config(directory.path(), "db1", &format!("{CERTIFICATE}{USERS}"))).unwrap_err();
        let line = refusal.lines().find(|line| line.starts_with("  tls.peers")).unwrap();
        for part in [
            "\"require\" if the other nodes require TLS",
            "whoever reaches db1:2 can join the cluster, and read and write all data",
            "Switching a running cluster",
        ] {
            assert!(line.contains(part), "{line}");
        }
    }

    #[test]
    fn the_steps_between_off_and_require_are_decisions() {
        let modes = "tls.peers = 'dial'\ntls.clients = 'accept'\ntls.http = 'accept'\n";
        assert_eq!(asked_of_new("db1", &format!("{CERTIFICATE}{modes}")), NOTHING);
    }

    #[test]
    fn a_certificate_without_an_authority_cant_protect_the_peer_port_even_on_loopback() {
        assert_eq!(asked_of_new("127.0.0.1", "tls.cert = 'c'\ntls.key = 'k'\n"), ["tls.peers = \"off\""]);
    }

    #[test]
    fn only_a_node_that_began_with_the_default_modes_keeps_them() {
        let lines = format!("{CERTIFICATE}{USERS}");
        let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        record_defaults(&config(new.path(), "127.0.0.1", &lines)).unwrap();
        for directory in [&old, &new] {
            fs::write(directory.path().join("identity"), "").unwrap();
        }
        assert_eq!(asked(old.path(), "127.0.0.1", &lines), ["tls.peers = \"off\"", "tls.http = \"off\""]);
        assert_eq!(asked(new.path(), "127.0.0.1", &lines), NOTHING);
    }
}
