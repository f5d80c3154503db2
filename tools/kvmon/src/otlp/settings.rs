//! The settings of the export, from flags and from OpenTelemetry's variables.
//!
//! A flag overrides `OTEL_EXPORTER_OTLP_TRACES_*`, which overrides `OTEL_EXPORTER_OTLP_*`. An empty variable isn't set.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::{Access, Identity, Tls};
use cmdline::failure::Failure;
use cmdline::{files, settings};
use percent_encoding::percent_decode_str;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue, MetadataMap};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// Maximum wait for an export. It stands in for a timeout of 0, which means no limit.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);
const USER_AGENT: &str = concat!("kvmon-OTLP-Exporter-Rust/", env!("CARGO_PKG_VERSION"));

#[derive(clap::Args, Default)]
pub(crate) struct Args {
    /// The collector's port for OTLP over gRPC, usually 4317 [default: OTEL_EXPORTER_OTLP_ENDPOINT]
    #[arg(long, value_name = "HOST:PORT")]
    otlp: Option<String>,
    /// Use TLS, and trust this authority to sign the collector's certificate (PEM)
    #[arg(long, value_name = "FILE")]
    otlp_cacert: Option<PathBuf>,
    /// The service.name of the spans [default: synod]
    #[arg(long, value_name = "NAME")]
    service_name: Option<String>,
}

pub(crate) struct Settings {
    pub(super) address: String,
    /// It has none of the cluster's credentials.
    pub(super) access: Access,
    pub(super) headers: MetadataMap,
    pub(super) timeout: Duration,
    /// The attributes of every node.
    pub(super) resource: BTreeMap<String, String>,
}

impl Settings {
    /// Reads the settings, and warns about variables that have no effect.
    pub(crate) fn load(args: &Args) -> Result<Settings, Failure> {
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let variables = Variables::new(std::env::vars_os().map(|(name, value)| (text(name), text(value))));
        let (settings, ignored) = Settings::resolve(args, variables)?;
        if !ignored.is_empty() {
            tracing::warn!("these variables have no effect: {}", ignored.join(", "));
        }
        Ok(settings)
    }

    fn resolve(args: &Args, mut variables: Variables) -> Result<(Settings, Vec<String>), Failure> {
        let flag = args.otlp.clone().map(|value| Given { source: "--otlp".to_owned(), value });
        let endpoint = flag.or(variables.take_option("ENDPOINT")).ok_or_else(|| {
            Failure::usage("no collector is given")
                .hint("use --otlp HOST:PORT, or set OTEL_EXPORTER_OTLP_ENDPOINT")
        })?;
        let address = address(&endpoint.value).ok_or_else(|| {
            Failure::usage(format!("{} {:?} isn't host:port", endpoint.source, endpoint.value))
                .hint("kvmon uses OTLP over gRPC, usually on port 4317")
        })?;
        let access = Access { tls: tls(args, &endpoint.value, &mut variables)?, ..Access::default() };
        access
            .check()
            .map_err(|error| Failure::usage(error.message).at("the certificates for the collector"))?;
        let headers = headers(variables.take_option("HEADERS"))?;

        let milliseconds = variables.parse_option("TIMEOUT", |value| value.parse().ok());
        let timeout = match milliseconds.map(Duration::from_millis) {
            None => TIMEOUT_DEFAULT,
            Some(Duration::ZERO) => TIMEOUT_MAX,
            Some(timeout) => timeout.min(TIMEOUT_MAX),
        };
        variables.parse_option("PROTOCOL", |value| value.eq_ignore_ascii_case("grpc").then_some(()));
        variables.parse_option("COMPRESSION", |value| value.eq_ignore_ascii_case("none").then_some(()));

        let attributes = variables.take("OTEL_RESOURCE_ATTRIBUTES").map(|given| given.pairs()).transpose()?;
        let mut resource = BTreeMap::from([("service.name".to_owned(), "synod".to_owned())]);
        resource.extend(attributes.unwrap_or_default());
        let service =
            args.service_name.clone().or(variables.take("OTEL_SERVICE_NAME").map(|given| given.value));
        resource.extend(service.map(|name| ("service.name".to_owned(), name)));
        Ok((Settings { address, access, headers, timeout, resource }, variables.ignored()))
    }
}

/// Returns `host:port`. A URL without a port has that of its scheme.
fn address(endpoint: &str) -> Option<String> {
    let endpoint = endpoint.trim().trim_end_matches('/');
    // The function `tls` makes sure that `https://` gets TLS.
    let (endpoint, default_port) = match endpoint.split_once("://") {
        Some(("https", rest)) => (rest, ":443"),
        Some(("http", rest)) => (rest, ":80"),
        _ => (endpoint, ""),
    };
    let address =
        settings::address(endpoint).or_else(|| settings::address(&format!("{endpoint}{default_port}")));
    address.filter(|address| !address.contains('/'))
}

fn tls(args: &Args, endpoint: &str, variables: &mut Variables) -> Result<Option<Tls>, Failure> {
    let is_insecure =
        variables.parse_option("INSECURE", |value| value.to_ascii_lowercase().parse::<bool>().ok());
    let is_required = match endpoint.trim().split_once("://") {
        Some((scheme, _)) => Some(scheme == "https"),
        None => is_insecure.map(|is_insecure| !is_insecure),
    };
    if is_required == Some(false) && args.otlp_cacert.is_none() {
        return Ok(None);
    }
    let variable = variables.take_option("CERTIFICATE").map(|given| PathBuf::from(given.value));
    let Some(ca) = args.otlp_cacert.clone().or(variable) else {
        if is_required.is_none() {
            return Ok(None);
        }
        return Err(Failure::usage(
            "a collector with TLS needs --otlp-cacert or OTEL_EXPORTER_OTLP_CERTIFICATE",
        )
        .hint("for a public authority, name the system's file, such as /etc/ssl/certs/ca-certificates.crt"));
    };
    let identity = match (variables.take_option("CLIENT_CERTIFICATE"), variables.take_option("CLIENT_KEY")) {
        (Some(cert), Some(key)) => Some(Identity {
            cert: read_pem(cert.value.as_ref(), "CERTIFICATE")?,
            key: read_pem(key.value.as_ref(), "PRIVATE KEY")?,
        }),
        (Some(given), None) | (None, Some(given)) => {
            return Err(Failure::usage("a client needs both a certificate and a key").at(given.source));
        }
        (None, None) => None,
    };
    Ok(Some(Tls { ca: read_pem(&ca, "CERTIFICATE")?, identity }))
}

fn read_pem(path: &Path, what: &str) -> Result<Vec<u8>, Failure> {
    textfile::read_pem(path, what).map_err(|why| files::refusal(&why, path))
}

/// Its errors don't quote the headers, because they usually contain a secret.
fn headers(given: Option<Given>) -> Result<MetadataMap, Failure> {
    let mut headers = MetadataMap::new();
    headers.insert("user-agent", AsciiMetadataValue::from_static(USER_AGENT));
    let Some(given) = given else { return Ok(headers) };
    for (number, (name, value)) in (1..).zip(given.pairs()?) {
        let (Ok(name), Ok(mut value)) =
            (name.parse::<AsciiMetadataKey>(), value.parse::<AsciiMetadataValue>())
        else {
            return Err(Failure::usage(format!("entry {number} isn't a valid text header")).at(&given.source));
        };
        value.set_sensitive(true);
        headers.insert(name, value);
    }
    Ok(headers)
}

/// A value, and the flag or variable that it comes from.
struct Given {
    source: String,
    value: String,
}

impl Given {
    /// Parses `a=1,b=two%20words`.
    fn pairs(&self) -> Result<Vec<(String, String)>, Failure> {
        let decode = |text: &str| Some(percent_decode_str(text.trim()).decode_utf8().ok()?.into_owned());
        let pair = |entry: &str| {
            let (name, value) = entry.split_once('=')?;
            decode(name).filter(|name| !name.is_empty()).zip(decode(value))
        };
        let wrong = |number: usize| {
            Failure::usage(format!("entry {number} isn't NAME=VALUE"))
                .at(&self.source)
                .hint("commas separate the entries; write a comma in a value as %2C")
        };
        let entries = self.value.split(',').filter(|entry| !entry.trim().is_empty());
        (1..).zip(entries).map(|(number, entry)| pair(entry).ok_or_else(|| wrong(number))).collect()
    }
}

/// The `OTEL_*` variables that haven't been used yet.
struct Variables(BTreeMap<String, String>);

impl Variables {
    fn new(all: impl Iterator<Item = (String, String)>) -> Variables {
        Variables(all.filter(|(name, value)| name.starts_with("OTEL_") && !value.trim().is_empty()).collect())
    }

    fn take(&mut self, name: &str) -> Option<Given> {
        self.0.remove_entry(name).map(|(source, value)| Given { source, value })
    }

    fn take_option(&mut self, option: &str) -> Option<Given> {
        let general = self.take(&format!("OTEL_EXPORTER_OTLP_{option}"));
        self.take(&format!("OTEL_EXPORTER_OTLP_TRACES_{option}")).or(general)
    }

    /// An option that can't be parsed stays unused.
    fn parse_option<T>(&mut self, option: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let given = self.take_option(option)?;
        let parsed = parse(given.value.trim());
        if parsed.is_none() {
            self.0.insert(given.source, given.value);
        }
        parsed
    }

    /// The names of the unused variables, except those that ask for the defaults or concern other signals.
    fn ignored(mut self) -> Vec<String> {
        let defaults = [("OTEL_SDK_DISABLED", "false"), ("OTEL_TRACES_EXPORTER", "otlp")];
        self.0.retain(|name, value| !defaults.contains(&(name, &value.to_ascii_lowercase())));
        self.0.into_keys().filter(|name| !name.contains("_METRIC") && !name.contains("_LOGS_")).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In the names, `~` stands for `OTEL_EXPORTER_OTLP_`.
    fn resolve(otlp: Option<&str>, variables: &[(&str, &str)]) -> Result<(Settings, Vec<String>), String> {
        let args = Args { otlp: otlp.map(str::to_owned), ..Args::default() };
        let full =
            |(name, value): &(&str, &str)| (name.replace('~', "OTEL_EXPORTER_OTLP_"), (*value).to_owned());
        Settings::resolve(&args, Variables::new(variables.iter().map(full)))
            .map_err(|failure| failure.report())
    }

    fn with(variables: &[(&str, &str)]) -> Settings {
        resolve(Some("c:1"), variables).unwrap().0
    }

    fn refusal(otlp: &str, variables: &[(&str, &str)]) -> String {
        resolve(Some(otlp), variables).err().unwrap()
    }

    #[test]
    fn the_flag_overrides_the_variable_for_traces_which_overrides_the_general_one() {
        let address = |flag, traces| {
            resolve(flag, &[("~ENDPOINT", "http://general"), ("~TRACES_ENDPOINT", traces)]).unwrap().0.address
        };
        assert_eq!(address(Some("flag:1"), "traces:2"), "flag:1");
        assert_eq!(address(None, "http://[::1]:2/"), "[::1]:2");
        assert_eq!(address(None, ""), "general:80");
        assert!(resolve(None, &[("~ENDPOINT", "")]).err().unwrap().contains("use --otlp"));
        assert!(refusal("http://c:4318/v1/traces", &[]).contains("OTLP over gRPC"));
    }

    #[test]
    fn headers_are_decoded_and_never_quoted() {
        let headers =
            with(&[("~HEADERS", "a=1"), ("~TRACES_HEADERS", " Api-Key = Basic%20YQ==,b=%2C,")]).headers;
        let get = |name| headers.get(name).map(|value| value.to_str().unwrap());
        assert_eq!([get("a"), get("api-key"), get("b")], [None, Some("Basic YQ=="), Some(",")]);
        for wrong in ["a=1,secret", "a=1,b=secret%0A", "a=1,secret key=="] {
            let report = refusal("c:1", &[("~HEADERS", wrong)]);
            assert!(report.contains("OTLP_HEADERS: entry 2"), "{report}");
            assert!(!report.contains("secret"), "{report}");
        }
    }

    #[test]
    fn the_scheme_decides_about_tls_before_the_variables() {
        assert!(refusal("https://c", &[("~INSECURE", "true")]).contains("--otlp-cacert"));
        assert!(refusal("c:1", &[("~INSECURE", "FALSE")]).contains("--otlp-cacert"));
        assert!(refusal("c:1", &[("~CERTIFICATE", "a.pem"), ("~CLIENT_KEY", "a.key")]).contains("both"));
        assert_eq!(with(&[("~INSECURE", "true"), ("~CERTIFICATE", "a.pem")]).access.tls, None);
        let (settings, ignored) = resolve(Some("http://c:1"), &[("~CERTIFICATE", "a.pem")]).unwrap();
        assert_eq!((settings.access.tls, ignored), (None, vec!["OTEL_EXPORTER_OTLP_CERTIFICATE".to_owned()]));
    }

    #[test]
    fn timeouts_are_milliseconds() {
        let timeouts = ["250", "0", "5s"].map(|value| with(&[("~TIMEOUT", value)]).timeout);
        assert_eq!(timeouts, [Duration::from_millis(250), TIMEOUT_MAX, TIMEOUT_DEFAULT]);
    }

    #[test]
    fn the_service_name_overrides_the_attributes() {
        let attributes = ("OTEL_RESOURCE_ATTRIBUTES", "service.name=a,team=x%3Dy");
        assert_eq!(with(&[]).resource["service.name"], "synod");
        assert_eq!(with(&[attributes]).resource["service.name"], "a");
        let resource = with(&[attributes, ("OTEL_SERVICE_NAME", "b")]).resource;
        assert_eq!([&resource["service.name"], &resource["team"]], ["b", "x=y"]);
    }

    #[test]
    fn variables_without_an_effect_are_named() {
        let ignored = |variables: &[_]| resolve(Some("c:1"), variables).unwrap().1.len();
        let harmless = [("~PROTOCOL", "grpc"), ("~METRICS_ENDPOINT", "m:1"), ("OTEL_SDK_DISABLED", "False")];
        assert_eq!(ignored(&harmless), 0);
        let unsupported = [
            ("~PROTOCOL", "http/json"),
            ("~COMPRESSION", "gzip"),
            ("~TIMEOUT", "5s"),
            ("OTEL_SDK_DISABLED", "true"),
        ];
        assert_eq!(ignored(&unsupported), 4);
    }
}
