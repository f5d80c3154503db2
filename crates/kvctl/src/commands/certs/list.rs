//! `certs list`: shows the certificates in a directory, with their hosts and dates of expiry.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use security::certificate::Certificates;
use serde::Serialize;
use serde_json::json;

use crate::authority::{now, read_certificate};
use crate::failure::Failure;
use crate::files;
use crate::output::{self, Format, plural};

const DAY_S: u64 = 24 * 3600;

#[derive(Serialize)]
struct Row {
    file: String,
    /// The names in `subjectAltName`. `kvctl certs` puts the identity first.
    names: Vec<String>,
    fingerprint: String,
    expiry_unix_s: Option<u64>,
}

pub(super) fn run(directory: &Path, format: Format) -> Result<(), Failure> {
    let mut rows = Vec::new();
    let mut warnings = Vec::new();
    let now_s = now().as_secs();
    for path in paths(directory)? {
        let file = files::shown(&path);
        match read_certificate(&path) {
            Ok(all) => {
                warnings.extend(all.warnings(now_s).iter().map(|warning| format!("{file}: {warning}")));
                rows.extend(all.each().map(|one| row(&file, &one)));
            }
            // Other tools also give keys the extension .pem.
            Err(_) if textfile::read_pem(&path, "PRIVATE KEY").is_ok() => {}
            Err(failure) => warnings.push(failure.message().to_owned()),
        }
    }
    if rows.is_empty() && warnings.is_empty() {
        let failure = Failure::usage("has no certificate in a .pem or .crt file").at(files::shown(directory));
        return Err(failure.hint("name another --dir, or run `kvctl certs create`"));
    }
    if format == Format::Json {
        return output::object(json!({ "certificates": rows, "warnings": warnings }));
    }
    let mut table = output::table(["certificate", "expires", "left", "fingerprint", "names"]);
    for Row { file, names, fingerprint, expiry_unix_s } in rows {
        let date = expiry_unix_s.map(|it| httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(it)));
        let left = expiry_unix_s.map(|it| time_left(it, now_s));
        table.add_row([
            file,
            date.unwrap_or_default(),
            left.unwrap_or_default(),
            fingerprint,
            names.join(", "),
        ]);
    }
    output::line(table.to_string())?;
    for warning in warnings {
        output::message(format!("warning: {warning}"));
    }
    Ok(())
}

fn paths(directory: &Path) -> Result<Vec<PathBuf>, Failure> {
    let entries = std::fs::read_dir(directory).map_err(|error| {
        Failure::usage(error.to_string())
            .at(files::shown(directory))
            .hint("--dir names the directory of the certificates")
    })?;
    let has_certificates =
        |path: &PathBuf| path.extension().is_some_and(|it| it == "pem" || it == "crt") && path.is_file();
    let mut paths = Vec::from_iter(entries.flatten().map(|entry| entry.path()).filter(has_certificates));
    paths.sort();
    Ok(paths)
}

fn row(file: &str, certificate: &Certificates) -> Row {
    Row {
        file: file.to_owned(),
        names: certificate.hosts(),
        fingerprint: certificate.fingerprint(),
        expiry_unix_s: certificate.expiry_s(),
    }
}

fn time_left(expiry_s: u64, now_s: u64) -> String {
    match expiry_s.checked_sub(now_s) {
        None => "expired".to_owned(),
        Some(left_s @ ..DAY_S) => output::human_duration(Duration::from_secs(left_s)),
        Some(left_s) => plural(left_s / DAY_S, "day"),
    }
}
