//! Reports the security settings that a node uses, for `kvctl status`.

use security::settings::{Mode, Port};
use server::config::peer_port_warning;
use wire::v1;

use crate::node::context::NodeContext;

/// Returns `None` on a simulated machine, which has no such settings.
pub(crate) fn report(context: &NodeContext, listen_peer: &str) -> Option<v1::SecurityStatus> {
    if context.env.platform().is_some() {
        return None;
    }
    let (security, loaded) = (&context.security, context.security.loaded());
    let [peers, clients, http] = Port::ALL.map(|port| {
        let mode = match loaded.mode(port) {
            Mode::Off => v1::TlsMode::Off,
            Mode::Accept => v1::TlsMode::Accept,
            Mode::Dial => v1::TlsMode::Dial,
            Mode::Require => v1::TlsMode::Require,
        };
        Some(v1::PortSecurity {
            mode: mode.into(),
            plain_connections: security.plain_connections(port) as u64,
        })
    });
    let certificates = loaded.certificates().iter().map(|(key, certificates)| v1::CertificateFile {
        key: (*key).to_owned(),
        fingerprint: certificates.fingerprint(),
        expiry_unix_s: certificates.expiry_s().unwrap_or_default(),
    });
    let mut warnings = loaded.warnings(context.env.unix_ms() / 1000);
    warnings.extend(peer_port_warning(listen_peer, loaded.mode(Port::Peer)));
    Some(v1::SecurityStatus {
        peers,
        clients,
        http,
        certificates: certificates.collect(),
        access_fingerprint: loaded.access_fingerprint().unwrap_or_default(),
        reload_error: security.reload_error().unwrap_or_default(),
        warnings,
    })
}
