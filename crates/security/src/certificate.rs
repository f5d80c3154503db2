//! Reads the dates and names of certificates. The TLS library checks only those of the other side, and only during the
//! handshake.

use std::time::Duration;

use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::{EndEntityCert, KeyUsage};

use crate::der::Fields;

const DAY_S: u64 = 24 * 60 * 60;
/// Maximum number of days before a certificate expires from which the node warns.
const WARNING_DAYS: u64 = 14;

/// The period in which a certificate is valid, in seconds since 1970. Both ends belong to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Validity {
    pub(crate) not_before_s: u64,
    pub(crate) not_after_s: u64,
}

impl Validity {
    /// Returns `None` if the certificate can't be parsed.
    fn of(certificate: &CertificateDer<'_>) -> Option<Validity> {
        let parsed = EndEntityCert::try_from(certificate).ok()?;
        // The library has no getter for the dates, but names them when it refuses a time.
        let refusal_at = |seconds| {
            let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            parsed.verify_for_usage(&[], &[], &[], time, KeyUsage::server_auth(), None, None).err()
        };
        let Some(webpki::Error::CertExpired { not_after, .. }) = refusal_at(u64::MAX) else { return None };
        let not_before_s = match refusal_at(0) {
            Some(webpki::Error::CertNotValidYet { not_before, .. }) => not_before.as_secs(),
            _ => 0,
        };
        Some(Validity { not_before_s, not_after_s: not_after.as_secs() })
    }

    /// Returns why clients refuse the certificate at this time, if they do.
    pub(crate) fn problem(self, now_s: u64) -> Option<String> {
        if now_s > self.not_after_s {
            Some(format!("expired on {}", date(self.not_after_s)))
        } else if now_s < self.not_before_s {
            Some(format!("isn't valid before {}", date(self.not_before_s)))
        } else {
            None
        }
    }

    fn lifetime_s(self) -> u64 {
        self.not_after_s.saturating_sub(self.not_before_s)
    }

    /// Like [`Validity::problem`], but also if the certificate expires soon.
    fn warning(self, now_s: u64) -> Option<String> {
        // Issuers renew short-lived certificates when a third of their lifetime is left.
        let warning_s = (WARNING_DAYS * DAY_S).min(self.lifetime_s() / 4);
        let is_soon = self.not_after_s.saturating_sub(now_s) < warning_s;
        self.problem(now_s).or_else(|| is_soon.then(|| format!("expires on {}", date(self.not_after_s))))
    }
}

pub(crate) fn date(unix_s: u64) -> String {
    httpdate::fmt_http_date(std::time::UNIX_EPOCH + Duration::from_secs(unix_s))
}

/// The certificates of a PEM file, in its order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificates(pub(crate) Vec<CertificateDer<'static>>);

impl Certificates {
    /// Parses a PEM file.
    ///
    /// # Errors
    /// If a certificate is damaged, as in a file that is still being written.
    pub fn parse(pem: &[u8]) -> Result<Certificates, String> {
        let all: Result<_, _> = CertificateDer::pem_slice_iter(pem).collect();
        all.map(Certificates).map_err(|_| "a certificate is incomplete or damaged".to_owned())
    }

    /// The DNS names of the first certificate, in lower case.
    pub fn names(&self) -> Vec<String> {
        self.first().iter().flat_map(|first| first.valid_dns_names()).map(str::to_ascii_lowercase).collect()
    }

    /// The DNS names and IP addresses of the first certificate, in its order.
    pub fn hosts(&self) -> Vec<String> {
        self.0.first().and_then(|first| Fields::of(first)).map(|fields| fields.hosts).unwrap_or_default()
    }

    /// Each certificate by itself.
    pub fn each(&self) -> impl Iterator<Item = Certificates> {
        self.0.iter().map(|der| Certificates(vec![der.clone()]))
    }

    /// The subject's public key in the first certificate, as DER.
    pub fn public_key(&self) -> Option<Vec<u8>> {
        Some(self.first()?.subject_public_key_info().to_vec())
    }

    /// The earliest time at which one of the certificates expires, in seconds since 1970.
    pub fn expiry_s(&self) -> Option<u64> {
        self.0.iter().filter_map(Validity::of).map(|validity| validity.not_after_s).min()
    }

    /// The lifetime of the certificate that expires first, in seconds.
    pub fn lifetime_s(&self) -> Option<u64> {
        self.0.iter().filter_map(Validity::of).min_by_key(|it| it.not_after_s).map(Validity::lifetime_s)
    }

    /// A short hash of all certificates. For a single one, it begins its usual SHA-256 fingerprint.
    pub fn fingerprint(&self) -> String {
        crate::identity::fingerprint(&self.0.iter().flat_map(|der| der.iter().copied()).collect::<Vec<_>>())
    }

    fn first(&self) -> Option<EndEntityCert<'_>> {
        self.0.first()?.try_into().ok()
    }

    /// The validity of the first certificate. In a chain, this is the node's own.
    pub(crate) fn validity(&self) -> Option<Validity> {
        Validity::of(self.0.first()?)
    }

    /// Returns a sentence for each certificate that isn't valid at this time, or expires soon.
    pub fn warnings(&self, now_s: u64) -> Vec<String> {
        let warning = |(number, certificate): (usize, &CertificateDer<'_>)| {
            let warning = Validity::of(certificate)?.warning(now_s)?;
            if self.0.len() == 1 {
                Some(format!("the certificate {warning}"))
            } else {
                Some(format!("certificate {number} of the file {warning}"))
            }
        };
        (1..).zip(&self.0).filter_map(warning).collect()
    }

    /// Whether clients that connect to this host refuse the first certificate because it has other names.
    pub fn lacks_name(&self, host: &str) -> bool {
        let (Some(first), Ok(name)) = (self.first(), ServerName::try_from(host)) else { return false };
        first.verify_is_valid_for_subject_name(&name).is_err()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    /// The first seconds of 2020 and of 2021.
    const YEAR_2020: u64 = 1_577_836_800;
    const YEAR_2021: u64 = 1_609_459_200;

    fn pem(until_year: i32) -> String {
        let mut params = CertificateParams::new(["db1.example".to_string(), "::1".to_string()]).unwrap();
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(until_year, 1, 1);
        params.self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap().pem()
    }

    #[test]
    fn a_certificate_is_valid_between_its_dates() {
        let validity = Certificates::parse(pem(2021).as_bytes()).unwrap().validity().unwrap();
        assert_eq!(validity, Validity { not_before_s: YEAR_2020, not_after_s: YEAR_2021 });
        assert_eq!((validity.problem(YEAR_2020), validity.problem(YEAR_2021)), (None, None));
        assert_eq!(validity.problem(YEAR_2021 + 1).unwrap(), "expired on Fri, 01 Jan 2021 00:00:00 GMT");
        assert_eq!(
            validity.problem(YEAR_2020 - 1).unwrap(),
            "isn't valid before Wed, 01 Jan 2020 00:00:00 GMT"
        );
    }

    #[test]
    fn every_certificate_of_a_chain_gets_a_warning_two_weeks_before_its_end() {
        let chain = Certificates::parse((pem(9999) + &pem(2021)).as_bytes()).unwrap();
        assert_eq!(chain.warnings(YEAR_2021 - 14 * DAY_S), [""; 0]);
        let warning = "certificate 2 of the file expires on Fri, 01 Jan 2021 00:00:00 GMT";
        assert_eq!(chain.warnings(YEAR_2021 - 13 * DAY_S), [warning]);
        assert_eq!(chain.lifetime_s(), Some(YEAR_2021 - YEAR_2020));
    }

    #[test]
    fn a_short_lived_certificate_gets_a_warning_only_in_its_last_quarter() {
        let day = Validity { not_before_s: 0, not_after_s: DAY_S };
        assert_eq!([17, 19].map(|hour| day.warning(hour * 3600).is_some()), [false, true]);
    }

    #[test]
    fn names_and_addresses_are_compared() {
        let certificates = Certificates::parse(pem(2021).as_bytes()).unwrap();
        let lacks =
            ["db1.example", "::1", "db2.example", "127.0.0.1"].map(|host| certificates.lacks_name(host));
        assert_eq!(lacks, [false, false, true, true]);
        assert_eq!(certificates.hosts(), ["db1.example", "::1"]);
    }
}
