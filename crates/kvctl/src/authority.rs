//! A certificate authority in a directory: `NAME.pem` and `NAME.key` for itself, each node and each user.
//!
//! A key is never overwritten, and is written before its certificate. So a run can be repeated after any failure.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub(crate) use cmdline::demo::{ADMIN, AUTHORITY, paths};
use cmdline::durable;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData as _,
};
use security::certificate::Certificates;
use security::identity;

use crate::failure::Failure;
use crate::files;

/// Number of days for which an authority is valid.
pub(crate) const AUTHORITY_DAYS: u32 = 3650;
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Certificates are valid this long before their creation, because the clocks of machines differ.
const BACKDATING: Duration = Duration::from_secs(3600);

/// Flags for the certificates of nodes and users.
#[derive(clap::Args, Clone, Copy, Debug)]
pub(crate) struct Terms {
    /// Number of days until new certificates expire
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=3650))]
    pub(crate) days: u32,
    /// Replace existing certificates; their keys, their hosts and the authority stay
    #[arg(long)]
    pub(crate) renew: bool,
}

/// A certificate in the directory.
#[derive(Debug)]
pub(crate) struct Issued {
    pub(crate) name: String,
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
    /// Whether this run has written the certificate.
    pub(crate) created: bool,
    /// The problems of the certificate.
    pub(crate) warnings: Vec<String>,
}

/// An authority with its key.
pub(crate) struct Authority {
    directory: PathBuf,
    cluster: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Opens the authority of a cluster, and creates it if the directory has none.
    pub(crate) fn create(directory: &Path, cluster: &str) -> Result<(Authority, Issued), Failure> {
        create_directory(directory)?;
        let (cert, key) = paths(directory, AUTHORITY);
        let created = !cert.exists();
        if created {
            if !key.exists() && paths(directory, ADMIN).0.exists() {
                let message =
                    format!("{} has certificates, but not their authority", files::shown(directory));
                return Err(Failure::usage(message).hint("a new authority needs a new --dir"));
            }
            let pair = read_or_create_key(&key)?;
            write(&cert, authority_params(cluster, &pair)?.self_signed(&pair))?;
        }
        let authority = Authority::open(directory)?;
        authority.check_cluster(cluster)?;
        let warnings = read_certificate(&cert)?.warnings(now().as_secs());
        Ok((authority, Issued { name: identity::of_cluster(cluster), cert, key, created, warnings }))
    }

    /// Opens an existing authority.
    pub(crate) fn open(directory: &Path) -> Result<Authority, Failure> {
        let (cert, key) = paths(directory, AUTHORITY);
        let hint = "--dir must have the ca.pem and ca.key that `kvctl certs create` made";
        let certificate = read_certificate(&cert).map_err(|failure| failure.hint(hint))?;
        let pair = read_key(&key).map_err(|failure| failure.hint(hint))?;
        let wrong = |why: &str| Failure::usage(why).at(files::shown(&cert)).hint(hint);
        let names = certificate.names();
        let cluster = identity::cluster_in(&names).ok_or_else(|| wrong("names no cluster"))?.to_owned();
        if certificate.public_key() != Some(pair.subject_public_key_info()) {
            return Err(wrong("doesn't belong to ca.key"));
        }
        let issuer = Issuer::new(authority_params(&cluster, &pair)?, pair);
        Ok(Authority { directory: directory.to_owned(), cluster, issuer })
    }

    /// Copies the authority into the directory of a second cluster with the same name.
    pub(crate) fn copy_to(&self, directory: &Path, cluster: &str) -> Result<(), Failure> {
        self.check_cluster(cluster)?;
        create_directory(directory)?;
        let (cert, key) = paths(directory, AUTHORITY);
        let own_key = self.issuer.key();
        if !key.exists() && !cert.exists() {
            let created = durable::create_private(&key, own_key.serialize_pem().as_bytes());
            created.map_err(|error| Failure::local(files::shown(&key), &error))?;
        }
        if read_key(&key)?.subject_public_key_info() != own_key.subject_public_key_info() {
            let failure =
                Failure::usage("has another authority than --authority").at(files::shown(directory));
            return Err(failure.hint("choose another --dir"));
        }
        if cert.exists() {
            return Ok(());
        }
        let pem = read_pem(&paths(&self.directory, AUTHORITY).0, "CERTIFICATE")?;
        durable::replace_public(&cert, &pem).map_err(|error| Failure::local(files::shown(&cert), &error))
    }

    fn check_cluster(&self, cluster: &str) -> Result<(), Failure> {
        if self.cluster == cluster {
            return Ok(());
        }
        let message = format!("is the authority of the cluster {}, not of {cluster}", self.cluster);
        let hint = "choose another --dir; the clusters of a mirror need the same cluster_name";
        Err(Failure::usage(message).at(files::shown(&paths(&self.directory, AUTHORITY).0)).hint(hint))
    }

    /// Issues the certificate of a node that clients reach at these hosts.
    pub(crate) fn node(&self, id: u32, hosts: Vec<String>, terms: Terms) -> Result<Issued, Failure> {
        let names = [vec![identity::of_node(&self.cluster, id)], hosts].concat();
        let uses = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(&format!("n{id}"), &names, uses, terms)
    }

    /// Issues the certificate of a user. It can't act as a server.
    pub(crate) fn user(&self, name: &str, terms: Terms) -> Result<Issued, Failure> {
        let names = [identity::of_user(&self.cluster, name)];
        self.issue(name, &names, vec![ExtendedKeyUsagePurpose::ClientAuth], terms)
    }

    fn issue(
        &self,
        file: &str,
        names: &[String],
        uses: Vec<ExtendedKeyUsagePurpose>,
        terms: Terms,
    ) -> Result<Issued, Failure> {
        let (cert, key) = paths(&self.directory, file);
        let created = terms.renew || !cert.exists();
        let mut warnings = Vec::new();
        // The old certificate may be in use in another cluster, so a renewal never drops a host.
        let old_hosts = read_certificate(&cert).map(|old| old.hosts()).unwrap_or_default();
        let others = Vec::from_iter(
            old_hosts
                .into_iter()
                .filter(|old| !identity::is_identity(old) && !names.iter().any(|it| is_same_host(it, old))),
        );
        if created {
            if !others.is_empty() {
                warnings.push(format!(
                    "the certificate still names {}; if that is outdated, delete the file and repeat the command",
                    others.join(", ")
                ));
            }
            let mut params = params(file, &[names, &others].concat(), terms.days)?;
            params.is_ca = IsCa::ExplicitNoCa;
            params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
            params.extended_key_usages = uses;
            params.use_authority_key_identifier_extension = true;
            write(&cert, params.signed_by(&read_or_create_key(&key)?, &self.issuer))?;
        } else {
            let kept = read_certificate(&cert).map_err(|failure| failure.hint("--renew replaces it"))?;
            let lacking =
                Vec::from_iter(names.iter().filter(|name| kept.lacks_name(name)).cloned()).join(", ");
            if !lacking.is_empty() && others.is_empty() {
                warnings.push(format!("the certificate lacks {lacking}; --renew replaces it"));
            } else if !lacking.is_empty() {
                warnings.push(format!(
                    "the certificate lacks {lacking} and names {}; for a second cluster, use another --dir with \
                     --authority {}; if the node has moved, --renew adds its new address",
                    others.join(", "),
                    files::shell_word(&self.directory)
                ));
            }
            warnings
                .extend(kept.warnings(now().as_secs()).iter().map(|it| format!("{it}; --renew replaces it")));
        }
        Ok(Issued { name: names[0].clone(), cert, key, created, warnings })
    }
}

fn is_same_host(a: &str, b: &str) -> bool {
    a.eq_ignore_ascii_case(b) || a.parse::<IpAddr>().is_ok_and(|a| b.parse() == Ok(a))
}

fn create_directory(directory: &Path) -> Result<(), Failure> {
    let made = durable::create_private_dir(directory);
    made.map_err(|error| Failure::local(files::shown(directory), &error))
}

/// The subject depends only on the key. So it needn't be parsed, and two authorities of a cluster differ.
fn authority_params(cluster: &str, key: &KeyPair) -> Result<CertificateParams, Failure> {
    let subject = format!("Synod authority {}", identity::fingerprint(key.der_bytes()));
    let mut params = params(&subject, &[identity::of_cluster(cluster)], AUTHORITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(params)
}

fn params(subject: &str, names: &[String], days: u32) -> Result<CertificateParams, Failure> {
    let mut params = CertificateParams::new(names).map_err(|error| Failure::usage(error.to_string()))?;
    params.distinguished_name.push(DnType::CommonName, subject);
    params.serial_number = Some(rand::random::<[u8; 16]>().to_vec().into());
    let now = rcgen::date_time_ymd(1970, 1, 1) + now();
    params.not_before = now - BACKDATING;
    params.not_after = now + DAY * days;
    Ok(params)
}

pub(crate) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

fn write(path: &Path, certificate: Result<Certificate, rcgen::Error>) -> Result<(), Failure> {
    let pem = certificate.map_err(|error| Failure::usage(error.to_string()).at(files::shown(path)))?.pem();
    durable::replace_public(path, pem.as_bytes()).map_err(|error| Failure::local(files::shown(path), &error))
}

pub(crate) fn read_certificate(path: &Path) -> Result<Certificates, Failure> {
    Certificates::parse(&read_pem(path, "CERTIFICATE")?)
        .map_err(|why| Failure::usage(why).at(files::shown(path)))
}

fn read_key(path: &Path) -> Result<KeyPair, Failure> {
    let damaged = |_| Failure::usage("isn't a private key in PKCS #8").at(files::shown(path));
    KeyPair::from_pem(&String::from_utf8_lossy(&read_pem(path, "PRIVATE KEY")?)).map_err(damaged)
}

fn read_pem(path: &Path, what: &str) -> Result<Vec<u8>, Failure> {
    textfile::read_pem(path, what).map_err(|why| files::refusal(&why, path))
}

fn read_or_create_key(path: &Path) -> Result<KeyPair, Failure> {
    if !path.exists() {
        let pem = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map_err(std::io::Error::other)
            .map(|key| key.serialize_pem());
        let created = pem.and_then(|pem| durable::create_private(path, pem.as_bytes()));
        created.map_err(|error| Failure::local(files::shown(path), &error))?;
    }
    read_key(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_keys_are_on_p256() {
        let dir = tempfile::tempdir().unwrap();
        let key = read_or_create_key(&dir.path().join("key")).unwrap();
        assert_eq!(key.algorithm(), &rcgen::PKCS_ECDSA_P256_SHA256);
    }
}
