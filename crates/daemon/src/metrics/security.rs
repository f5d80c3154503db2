//! The metrics of certificates, connections and the access file.

use std::fmt;

use monitoring::page::{Counter, Gauge, Page, label};
use security::Security;
use security::settings::Port;

pub(super) fn write(page: &mut Page<'_>, security: &Security) -> fmt::Result {
    let loaded = security.loaded();
    page.metric(
        "security_reloads",
        "Reloads that changed certificates, modes or users",
        Counter(security.reloads()),
    )?;
    let help =
        "Whether the node keeps its old certificates, modes and users because it can't load the new ones";
    page.metric("security_reload_failed", help, Gauge(security.reload_error().is_some()))?;
    let plain = Port::ALL
        .map(|port| (vec![label("port", port.name())], Gauge(security.plain_connections(port) as u64)));
    page.family("plain_connections", "Open connections without TLS", plain)?;
    let files = loaded.certificates().iter();
    let expiries = files
        .filter_map(|(key, certificates)| Some((vec![label("file", key)], Gauge(certificates.expiry_s()?))));
    let help = "Time at which the first certificate of a file expires";
    page.family("certificate_expiry_timestamp_seconds", help, expiries)?;
    let files = loaded.certificates().iter();
    let lifetimes = files.filter_map(|(key, certificates)| {
        Some((vec![label("file", key)], Gauge(certificates.lifetime_s()?)))
    });
    page.family(
        "certificate_lifetime_seconds",
        "Total lifetime of the certificate that expires first in each file",
        lifetimes,
    )?;
    let file =
        loaded.access_fingerprint().map(|fingerprint| (vec![label("fingerprint", fingerprint)], Gauge(true)));
    page.family("access_file_info", "Always 1; the label identifies the access file in use", file)
}
