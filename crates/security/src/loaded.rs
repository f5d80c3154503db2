//! One version of a node's security settings. It is loaded as a whole or not at all, and never changes.

use crate::certificate::Certificates;
use crate::identity::{self, fingerprint};
use crate::link::{Link, Side};
use crate::policy::{ANONYMOUS, Policy, Right};
use crate::refusal;
use crate::settings::{Invalid, Mode, Port, Sources, invalid, invalid_file};
use crate::tls::{Acceptor, Dialer, Tls};

const NEEDS_CERTIFICATE: &str = "tls.client_ca requires a client certificate";

/// Settings whose files fit together.
pub struct Loaded {
    pub(crate) sources: Sources,
    pub(crate) policy: Policy,
    tls: Option<Tls>,
}

impl Default for Loaded {
    /// No encryption and no access control.
    fn default() -> Loaded {
        Loaded { sources: Sources::default(), policy: Policy::open(), tls: None }
    }
}

impl Loaded {
    /// Parses and checks the files.
    ///
    /// # Errors
    /// The first file that is damaged, or doesn't fit the others.
    pub fn new(sources: Sources, now_s: u64) -> Result<Loaded, Invalid> {
        let tls = Tls::new(&sources, now_s)?;
        let auth = &sources.settings.auth;
        let mut policy = match (&sources.access, &sources.tokens) {
            (Some(text), _) => {
                Policy::parse(text).map_err(|why| invalid_file("auth.file", &auth.file, why))?
            }
            (None, Some(_)) => Policy::default(),
            (None, None) => Policy::open(),
        };
        if let Some(text) = &sources.tokens {
            policy.add_tokens(text).map_err(|why| invalid_file("auth.token_file", &auth.token_file, why))?;
        }
        Ok(Loaded { sources, policy, tls })
    }

    /// The mode of a port.
    pub fn mode(&self, port: Port) -> Mode {
        self.sources.settings.tls.mode(port)
    }

    /// Whether calls need credentials.
    pub fn controls_access(&self) -> bool {
        self.sources.access.is_some() || self.sources.tokens.is_some()
    }

    /// The fingerprint of the access file, if there is one. Its encoding and line ends don't matter.
    pub fn access_fingerprint(&self) -> Option<String> {
        Some(fingerprint(self.sources.access.as_ref()?.replace("\r\n", "\n").as_bytes()))
    }

    /// The certificates of each file, by its configuration key.
    pub fn certificates(&self) -> &[(&'static str, Certificates)] {
        self.tls.as_ref().map_or(&[], |tls| &tls.files)
    }

    /// Returns why others refuse the dates of the node's certificate at this time, if a port uses it.
    pub fn date_problem(&self, now_s: u64) -> Option<String> {
        let tls = self.tls.as_ref().filter(|_| Port::ALL.iter().any(|port| self.mode(*port) != Mode::Off))?;
        Some(format!("the certificate {}", tls.chain().validity()?.problem(now_s)?))
    }

    /// Like [`Loaded::date_problem`].
    ///
    /// # Errors
    /// The problem, with the key and the file.
    pub fn check_dates(&self, now_s: u64) -> Result<(), Invalid> {
        let path = &self.sources.settings.tls.cert;
        self.date_problem(now_s).map_or(Ok(()), |problem| Err(invalid_file("tls.cert", path, problem)))
    }

    /// Checks that clients don't refuse the node's certificate for its kind. The node can run with such a certificate,
    /// because the TLS libraries of other languages may accept it.
    fn check_for_clients(&self) -> Result<(), Invalid> {
        let Some(reason) = self.tls.as_ref().and_then(|tls| tls.client_refusal.as_ref()) else {
            return Ok(());
        };
        let reason = format_args!("kvctl and the Rust client would refuse it: {reason}");
        Err(invalid_file("tls.cert", &self.sources.settings.tls.cert, reason))
    }

    /// Returns warnings about certificates that others refuse or that expire soon, and about likely mistakes.
    pub fn warnings(&self, now_s: u64) -> Vec<String> {
        let mut warnings = Vec::new();
        for (key, certificates) in self.certificates() {
            warnings.extend(certificates.warnings(now_s).iter().map(|warning| format!("{key}: {warning}")));
            if *key != "tls.cert" && !refusal::supports_keys(certificates) {
                warnings.push(format!(
                    "{key}: an authority is damaged or has a key that isn't supported, such as P-521, so its certificates are refused"
                ));
            }
        }
        warnings.extend(self.check_for_clients().err().map(|(key, reason)| format!("{key}: {reason}")));
        warnings.extend(self.policy.roles_with_star().map(|role| {
            format!("auth.file: a prefix of the role {role:?} has a *, which is literal text and no wildcard")
        }));
        let host = &self.sources.settings.host;
        if self.mode(Port::Client) != Mode::Off && self.tls.iter().any(|tls| tls.chain().lacks_name(host)) {
            warnings.push(format!(
                "tls.cert: the subjectAltName of the certificate lacks {host}, so clients refuse this node at that address"
            ));
        }
        let Sources { settings, access, ca, client_ca, .. } = &self.sources;
        let others = [
            (
                self.mode(Port::Client) != Mode::Off
                    && self.tls.iter().any(|tls| refusal::is_ed25519(tls.chain())),
                "tls.key: the Python client can't connect to a node with an Ed25519 key; use RSA or ECDSA for it",
            ),
            (
                access.is_some() && self.admits_everybody(),
                "auth.file: the user anonymous is an admin, so everybody may do everything",
            ),
            (
                client_ca.is_some() && !self.controls_access() && self.mode(Port::Client) != Mode::Require,
                "tls.clients: clients without TLS need no certificate, and may do everything",
            ),
            (
                access.is_some() && (ca.is_some() || client_ca.is_some()) && settings.cluster_name.is_empty(),
                "cluster_name: is missing, so no certificate names a user",
            ),
        ];
        warnings
            .extend(others.iter().filter(|(applies, _)| *applies).map(|(_, warning)| (*warning).to_owned()));
        warnings
    }

    /// Checks that a connection to the HTTP port meets the conditions of the client port.
    pub(crate) fn check_like_client_port(&self, link: &Link) -> Result<(), &'static str> {
        let needs_certificate = self.sources.client_ca.is_some() && self.sources.access.is_none();
        match &link.chain {
            None if self.mode(Port::Client) == Mode::Require => {
                Err("tls.clients requires TLS: set tls.http, and use https")
            }
            Some(_) if needs_certificate && !link.has_certificate() => Err(NEEDS_CERTIFICATE),
            None | Some(_) => Ok(()),
        }
    }

    /// Checks that a call may use a port whose mode is `require`. The handshake of the HTTP port can't check this,
    /// because probes use neither TLS nor certificates.
    pub(crate) fn check_required(&self, link: &Link) -> Result<(), String> {
        if self.mode(link.port()) != Mode::Require {
            return Ok(());
        }
        if link.chain.is_none() {
            return Err(format!("{} requires TLS", link.port().key()));
        }
        if self.sources.client_ca.is_some() && !self.controls_access() && !link.has_certificate() {
            return Err(NEEDS_CERTIFICATE.to_owned());
        }
        Ok(())
    }

    fn admits_everybody(&self) -> bool {
        self.policy.users.get(ANONYMOUS).is_some_and(|user| user.may(Right::Admin))
    }

    /// Checks that a running node can go from `old` to these settings. A configuration that was cut off is often
    /// still valid, so no key may switch a protection off by its absence.
    pub(crate) fn check_change(&self, old: &Loaded, now_s: u64) -> Result<(), Invalid> {
        let before = &old.sources;
        let after = &self.sources;
        if after.cert != before.cert || old.date_problem(now_s).is_none() {
            self.check_dates(now_s)?;
        }
        if old.check_for_clients().is_ok() {
            self.check_for_clients()?;
        }
        for port in Port::ALL {
            if self.mode(port) == Mode::Off && old.mode(port) > Mode::Accept {
                return Err(invalid(&port.key(), "a running node goes to off only from accept"));
            }
            if after.settings.tls.written(port).is_none() && self.mode(port) > old.mode(port) {
                let reason =
                    "is missing: its default, require, would cut off all plain connections; set it to accept";
                return Err(invalid(&port.key(), reason));
            }
        }
        if after.access.is_some() {
            return Ok(());
        }
        let asked_for_certificates =
            before.access.is_none() && before.client_ca.is_some() && old.mode(Port::Client) == Mode::Require;
        let removed = [
            ("auth.file", before.access.is_some() && !old.admits_everybody()),
            ("auth.token_file", after.tokens.is_none() && !old.admits_everybody()),
            ("tls.client_ca", after.client_ca.is_none() && asked_for_certificates),
        ];
        match removed.iter().find(|(_, is_removed)| *is_removed) {
            Some((key, _)) => Err(invalid(
                key,
                "is missing: that would admit more clients; restart the node if it is intended",
            )),
            None => Ok(()),
        }
    }

    pub(crate) fn acceptor(&self, port: Port) -> Result<&Acceptor, String> {
        let acceptor = self.tls.as_ref().and_then(|tls| tls.acceptor(port));
        acceptor.filter(|_| self.mode(port) != Mode::Off).ok_or_else(|| format!("{} is off", port.key()))
    }

    pub(crate) fn dialer(&self) -> Option<&Dialer> {
        self.tls.as_ref()?.peers.as_ref().map(|(_, dialer)| dialer)
    }

    /// The certificates with which this node dials others; `None` if it dials without TLS.
    pub(crate) fn dials_with(&self) -> Option<&Certificates> {
        self.tls.as_ref().filter(|_| self.mode(Port::Peer) >= Mode::Dial).map(Tls::chain)
    }

    /// The node that the certificate of a connection names.
    pub(crate) fn node_of(&self, link: &Link) -> Option<u32> {
        identity::node_in(&link.names, &self.sources.settings.cluster_name)
    }

    /// Checks that a connection may be open at this time.
    pub(crate) fn verify(&self, link: &Link, now_s: u64) -> Result<(), String> {
        let port = link.port();
        if link.carries_data() {
            self.check_like_client_port(link)?;
        }
        let Some(chain) = &link.chain else {
            // Probes use the HTTP port without TLS. Its other requests are refused one by one.
            let is_allowed = port == Port::Http || self.mode(port) != Mode::Require;
            return is_allowed.then_some(()).ok_or_else(|| format!("{} requires TLS", port.key()));
        };
        match link.side {
            Side::Dialed { node, .. } => self.dialer().ok_or("tls.peers is off")?.verify(chain, node, now_s),
            Side::Accepted { .. } if port == Port::Peer && self.node_of(link).is_none() => Err(format!(
                "the certificate doesn't name one node of this cluster, but {}",
                link.names.join(", ")
            )),
            // The client may have a certificate, which only a new handshake can show.
            Side::Accepted { was_asked: false, .. } if self.acceptor(port)?.asks() => {
                Err("clients are now asked for a certificate".to_owned())
            }
            Side::Accepted { .. } => self.acceptor(port)?.verify(chain, now_s),
        }
    }
}
