//! Reports the security settings that a node uses, for `kvctl status` and `kvctl whoami`.

use daemon::config::peer_port_warning;
use security::caller::{Caller, Proof};
use security::policy::Grant;
use security::settings::{Mode, Port};
use wire::v1;

use crate::node::context::NodeContext;

/// Describes the user of a call. Calls on a simulated machine have no caller.
pub(crate) fn user(context: &NodeContext, caller: Option<&Caller>) -> v1::WhoAmIResponse {
    let Some(caller) = caller else { return v1::WhoAmIResponse::default() };
    let credential = match caller.proof() {
        Proof::None => v1::Credential::None,
        Proof::Token => v1::Credential::Token,
        Proof::Certificate => v1::Credential::Certificate,
    };
    let role = |it: Grant<'_>| v1::UserRole {
        name: it.name.to_owned(),
        read: it.read.to_vec(),
        write: it.write.to_vec(),
    };
    v1::WhoAmIResponse {
        user: caller.user.name.to_string(),
        credential: credential.into(),
        access_control: context.security.loaded().controls_access(),
        roles: caller.user.grants().map(role).collect(),
        certificate_expiry_unix_s: caller.certificate_expiry_s(),
    }
}

/// Returns `None` on a simulated machine, which has no such settings.
pub(crate) fn report(context: &NodeContext, listen_peer: &str) -> Option<v1::SecurityStatus> {
    if context.env.platform().is_some() {
        return None;
    }
    let security = &context.security;
    let loaded = context.security.loaded();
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
    let peer_warning = peer_port_warning(listen_peer, loaded.mode(Port::Peer));
    let open_peer_port = Some(peer_warning.is_some());
    warnings.extend(peer_warning);
    Some(v1::SecurityStatus {
        peers,
        clients,
        http,
        certificates: certificates.collect(),
        access_fingerprint: loaded.access_fingerprint().unwrap_or_default(),
        reload_error: security.reload_error().unwrap_or_default(),
        warnings,
        open_peer_port,
    })
}
