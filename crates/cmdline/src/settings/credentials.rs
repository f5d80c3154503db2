//! The files with the certificates and the token: finds their paths and reads them.

use std::path::{Path, PathBuf};

use client::{Access, Identity, Tls, Token};

use crate::demo::{ADMIN, AUTHORITY, CERTS, is_plain, paths};
use crate::failure::Failure;
use crate::files;

/// Paths of the credential files.
#[derive(Clone, Debug, Default)]
pub struct AccessFiles {
    /// The CA certificate that the nodes' certificates are verified with.
    pub cacert: Option<PathBuf>,
    /// This client's certificate.
    pub cert: Option<PathBuf>,
    /// The private key of that certificate.
    pub key: Option<PathBuf>,
    /// The file with the token.
    pub token_file: Option<PathBuf>,
}

impl AccessFiles {
    pub(super) fn of_environment(env: &dyn Fn(&str) -> Option<String>) -> AccessFiles {
        let path = |name: &str| env(name).map(PathBuf::from);
        AccessFiles {
            cacert: path("KVCTL_CACERT"),
            cert: path("KVCTL_CERT"),
            key: path("KVCTL_KEY"),
            token_file: path("KVCTL_TOKEN_FILE"),
        }
    }

    /// Takes missing paths from `later`.
    pub(super) fn or(self, later: AccessFiles) -> AccessFiles {
        AccessFiles {
            cacert: self.cacert.or(later.cacert),
            cert: self.cert.or(later.cert),
            key: self.key.or(later.key),
            token_file: self.token_file.or(later.token_file),
        }
    }

    /// Adds the authority of an encrypted demo. Adds its administrator too, unless another user is given.
    pub(super) fn or_of_demo(self, demo: &Path) -> AccessFiles {
        let certs = demo.join(CERTS);
        let cacert = paths(&certs, AUTHORITY).0;
        if !cacert.exists() || is_plain(demo) {
            return self;
        }
        let has_user = self.cert.is_some() || self.key.is_some() || self.token_file.is_some();
        let (cert, key) = (!has_user).then(|| paths(&certs, ADMIN)).unzip();
        self.or(AccessFiles { cacert: Some(cacert), cert, key, token_file: None })
    }

    /// Reads the files. Clients read them again for each new connection, so they can be renewed while a program runs.
    pub fn read(&self) -> Result<Access, Failure> {
        let access = self.read_once()?;
        access.check().map_err(|error| {
            let place = self.cert.iter().chain(&self.key).map(|path| files::shown(path)).collect::<Vec<_>>();
            Failure::usage(error.message).at(if place.is_empty() {
                "TLS".to_owned()
            } else {
                place.join(" and ")
            })
        })?;
        // A pipe can be read only once.
        let mut paths = [&self.cacert, &self.cert, &self.key, &self.token_file].into_iter().flatten();
        if access == Access::default() || !paths.all(|path| path.is_file()) {
            return Ok(access);
        }
        let files = self.clone();
        Ok(access.renewed_by(move || files.read_once().ok()))
    }

    fn read_once(&self) -> Result<Access, Failure> {
        let identity = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => {
                Some(Identity { cert: pem(cert, "CERTIFICATE")?, key: pem(key, "PRIVATE KEY")? })
            }
            (None, None) => None,
            (Some(_), None) => return Err(Failure::usage("--cert needs --key")),
            (None, Some(_)) => return Err(Failure::usage("--key needs --cert")),
        };
        let tls = match (&self.cacert, identity) {
            (Some(ca), identity) => Some(Tls { ca: pem(ca, "CERTIFICATE")?, identity }),
            (None, None) => None,
            (None, Some(_)) => {
                return Err(Failure::usage("--cert needs --cacert, to verify the certificates of the nodes"));
            }
        };
        let token = self.token_file.as_deref().map(token).transpose()?;
        Ok(Access { tls, token, dialer: None })
    }
}

fn pem(path: &Path, what: &str) -> Result<Vec<u8>, Failure> {
    textfile::read_pem(path, what).map_err(|why| files::credentials_refusal(&why, path))
}

/// Returns the first token in a file. The file may be a node's token file, with comments.
fn token(path: &Path) -> Result<Token, Failure> {
    let text = textfile::read(path).map_err(|why| files::credentials_refusal(&why, path))?;
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let first = lines.next().ok_or_else(|| Failure::usage("contains no token").at(files::shown(path)))?;
    Token::new(first).map_err(|error| Failure::usage(error.message).at(files::shown(path)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_may_have_been_saved_by_an_editor_of_windows() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("tokens");
        std::fs::write(&path, "\u{feff}a-token-for-this-test\r\n").unwrap();
        assert!(token(&path).unwrap() == Token::new("a-token-for-this-test").unwrap());
    }
}
