//! The part of `status` about encryption and access: each node's settings, and differences between nodes.

use std::collections::BTreeSet;

use serde_json::{Map, Value as Json, json};
use wire::v1::{PortSecurity, SecurityStatus, StatusResponse, TlsMode};

use crate::failure::Failure;
use crate::output;

type Answers = [Result<StatusResponse, Failure>];

/// Returns a table of the nodes' settings; `None` if no node has certificates or an access file.
pub(super) fn table(answers: &Answers) -> Option<String> {
    reports(answers).find(|(_, it)| !it.certificates.is_empty() || !it.access_fingerprint.is_empty())?;
    let mut table = output::table(["node", "peers", "clients", "http", "cert", "ca", "access"]);
    for (node, report) in reports(answers) {
        let modes = ports(report).map(|(_, port)| match (port.mode(), port.plain_connections) {
            (mode @ (TlsMode::Accept | TlsMode::Dial), plain @ 1..) => {
                format!("{}, {plain} plain", name(mode))
            }
            (mode, _) => name(mode).to_owned(),
        });
        let files =
            [fingerprint(report, "tls.cert"), fingerprint(report, "tls.ca"), &report.access_fingerprint];
        table.add_row([format!("n{node}")].into_iter().chain(modes).chain(files.map(str::to_owned)));
    }
    Some(table.to_string())
}

/// Returns one sentence for each problem.
pub(super) fn warnings(answers: &Answers) -> Vec<String> {
    let mut warnings = Vec::new();
    for (node, report) in reports(answers) {
        warnings.extend(report.warnings.iter().map(|warning| format!("n{node}: {warning}")));
        if !report.reload_error.is_empty() {
            // The error may quote a damaged file.
            let error = report.reload_error.replace(char::is_control, " ");
            warnings.push(format!("n{node} keeps its old security settings: {error}"));
        }
    }
    if reports(answers).map(|(_, it)| &it.access_fingerprint).collect::<BTreeSet<_>>().len() > 1 {
        warnings
            .push("the nodes have different access files, so a user's rights depend on the node".to_owned());
    }
    let modes = || reports(answers).map(|(node, it)| (it.peers.unwrap_or_default().mode(), node));
    if let Some(((low, behind), (high, ahead))) = modes().min().zip(modes().max())
        && high as i32 - low as i32 > 1
    {
        let low = name(low);
        let high = name(high);
        warnings.push(format!("n{behind} and n{ahead} can't connect: tls.peers is {low} and {high}"));
    }
    warnings
}

pub(super) fn json(report: &SecurityStatus) -> Json {
    let certificates = report.certificates.iter().map(|file| {
        (file.key.clone(), json!({ "fingerprint": file.fingerprint, "expiry_unix_s": file.expiry_unix_s }))
    });
    let mut json = json!({
        "certificates": certificates.collect::<Map<_, _>>(),
        "access_fingerprint": Some(&report.access_fingerprint).filter(|text| !text.is_empty()),
        "reload_error": Some(&report.reload_error).filter(|text| !text.is_empty()),
    });
    for (key, port) in ports(report) {
        json[key] = json!({ "mode": name(port.mode()), "plain_connections": port.plain_connections });
    }
    json
}

fn reports(answers: &Answers) -> impl Iterator<Item = (u32, &SecurityStatus)> {
    answers.iter().flatten().filter_map(|status| Some((status.node, status.security.as_ref()?)))
}

fn ports(report: &SecurityStatus) -> [(&'static str, PortSecurity); 3] {
    let ports = [("peers", report.peers), ("clients", report.clients), ("http", report.http)];
    ports.map(|(key, port)| (key, port.unwrap_or_default()))
}

fn fingerprint<'a>(report: &'a SecurityStatus, key: &str) -> &'a str {
    report.certificates.iter().find(|file| file.key == key).map_or("", |file| &file.fingerprint)
}

fn name(mode: TlsMode) -> &'static str {
    match mode {
        TlsMode::Off => "off",
        TlsMode::Accept => "accept",
        TlsMode::Dial => "dial",
        TlsMode::Require => "require",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_differ_by_two_modes_get_a_warning() {
        let answer = |node, mode: TlsMode| {
            let peers = Some(PortSecurity { mode: mode.into(), plain_connections: 0 });
            let security = Some(SecurityStatus { peers, ..Default::default() });
            Ok(StatusResponse { node, security, ..Default::default() })
        };
        assert_eq!(warnings(&[answer(1, TlsMode::Dial), answer(2, TlsMode::Accept)]), [""; 0]);
        let expected = "n2 and n1 can't connect: tls.peers is off and dial";
        assert_eq!(warnings(&[answer(1, TlsMode::Dial), answer(2, TlsMode::Off)]), [expected]);
    }
}
