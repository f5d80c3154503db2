//! Settings that apply to all commands. Each comes from its flag, its `KVCTL_*` variable, the configuration
//! file or its default, in this order.

mod credentials;

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::Access;
use serde::Deserialize;
pub use textfile::host_and_port as address;
use textfile::toml_file::{self, List};
use textfile::units::{self, UnitError};

use crate::failure::Failure;
use crate::output::Format;
use crate::{files, variables};
pub use credentials::AccessFiles;

/// Default endpoints: the ports that `kvctl demo` uses if they are free.
const DEFAULT_ENDPOINTS: [&str; 3] = ["127.0.0.1:7101", "127.0.0.1:7102", "127.0.0.1:7103"];
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// With this timeout, `status` finds the nodes and calls all of them within 2 s, even if some don't answer.
const DEFAULT_NODE_TIMEOUT: Duration = Duration::from_millis(900);

/// Maximum timeout that gRPC can express.
const TIMEOUT_MAX: Duration = Duration::from_secs(99_999_999 * 3600);

/// Flags of all commands.
#[derive(clap::Args, Clone, Debug, Default)]
#[command(next_help_heading = "Global options")]
pub struct Flags {
    /// Addresses of one or more nodes; the rest are discovered [env: KVCTL_ENDPOINTS] [default: 127.0.0.1:7101,…]
    #[arg(long, short = 'e', global = true, value_name = "A,B", value_delimiter = ',')]
    pub endpoints: Vec<String>,

    /// Output format: text, json (stable, for scripts) or raw (the bytes of a value) [env: KVCTL_OUTPUT]
    /// [default: text]
    #[arg(long, short = 'o', global = true, value_enum, value_name = "FORMAT", hide_possible_values = true)]
    pub output: Option<Format>,

    /// Timeout of an operation including its retries, such as 500ms or 2m [env: KVCTL_TIMEOUT] [default: 5s]
    #[arg(long, global = true, value_name = "TIME", value_parser = timeout)]
    pub timeout: Option<Duration>,

    /// How long status and other commands that ask all nodes wait for each one; at most --timeout
    /// [env: KVCTL_NODE_TIMEOUT] [default: 900ms]
    #[arg(long, global = true, value_name = "TIME", value_parser = timeout)]
    pub node_timeout: Option<Duration>,

    /// Consistency of reads: linearizable, lease or stale [env: KVCTL_CONSISTENCY] [default: linearizable]
    #[arg(long, global = true, value_enum, value_name = "KIND", hide_possible_values = true)]
    pub consistency: Option<ReadConsistency>,

    /// TLS: certificate of the authority that signed the nodes' certificates (PEM) [env: KVCTL_CACERT]
    #[arg(long, global = true, value_name = "FILE")]
    pub cacert: Option<PathBuf>,

    /// TLS: certificate of this client (PEM), which names its user [env: KVCTL_CERT]
    #[arg(long, global = true, value_name = "FILE")]
    pub cert: Option<PathBuf>,

    /// TLS: private key of --cert (PEM) [env: KVCTL_KEY]
    #[arg(id = "private_key", long = "key", global = true, value_name = "FILE")]
    pub key: Option<PathBuf>,

    /// File with the token that authenticates this client [env: KVCTL_TOKEN_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}

impl Flags {
    /// Takes missing flags from those of the surrounding shell.
    #[must_use]
    pub fn or(mut self, outer: &Flags) -> Flags {
        if self.endpoints.is_empty() {
            self.endpoints.clone_from(&outer.endpoints);
        }
        self.output = self.output.or(outer.output);
        self.timeout = self.timeout.or(outer.timeout);
        self.node_timeout = self.node_timeout.or(outer.node_timeout);
        self.consistency = self.consistency.or(outer.consistency);
        self.cacert = self.cacert.or_else(|| outer.cacert.clone());
        self.cert = self.cert.or_else(|| outer.cert.clone());
        self.key = self.key.or_else(|| outer.key.clone());
        self.token_file = self.token_file.or_else(|| outer.token_file.clone());
        self
    }

    fn access_files(&self) -> AccessFiles {
        let Flags { cacert, cert, key, token_file, .. } = self.clone();
        AccessFiles { cacert, cert, key, token_file }
    }
}

/// The consistency of reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReadConsistency {
    /// Sees every write that was acknowledged before the read began.
    #[default]
    Linearizable,
    /// The same guarantee, but the leader relies on its lease.
    Lease,
    /// Returns whatever the contacted node has applied.
    Stale,
}

/// The source of the nodes' addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoints {
    /// These addresses.
    Listed(Vec<String>),
    /// The addresses in `demo.json` of this directory, which is read for each command.
    Demo(PathBuf),
}

/// The settings of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The nodes to connect to first.
    pub endpoints: Endpoints,
    /// The format of results.
    pub output: Format,
    /// Timeout of an operation, including its retries.
    pub timeout: Duration,
    /// Timeout of an admin call to one node. It is never longer than `timeout`.
    pub node_timeout: Duration,
    /// The consistency of reads.
    pub consistency: ReadConsistency,
    /// Credentials and trusted certificates.
    pub access: Access,
    /// The directory of the selected demo cluster, if there is one.
    pub demo: Option<PathBuf>,
}

/// The contents of the configuration file.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct File {
    endpoints: Option<Addresses>,
    output: Option<Format>,
    timeout: Option<String>,
    #[serde(alias = "node-timeout")]
    node_timeout: Option<String>,
    consistency: Option<ReadConsistency>,
    cacert: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    #[serde(alias = "token-file")]
    token_file: Option<PathBuf>,
}

/// `endpoints` in a file: a list, or text with commas as in KVCTL_ENDPOINTS.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "expected addresses, such as [\"127.0.0.1:7101\", \"127.0.0.1:7102\"]")]
pub enum Addresses {
    /// Each item has one or more addresses.
    List(List),
}

impl From<Addresses> for Vec<String> {
    fn from(Addresses::List(list): Addresses) -> Vec<String> {
        list.0.iter().flat_map(|text| listed(text)).collect()
    }
}

/// Parses the address of an HTTP port without TLS.
pub fn plain_address(text: &str) -> Result<String, String> {
    if text.starts_with("https://") {
        return Err("expected HOST:PORT of a port without TLS".to_owned());
    }
    address(text).ok_or_else(|| "expected HOST:PORT".to_owned())
}

/// Converts addresses or URLs to `host:port`. `https://` is refused unless `access` has TLS.
pub fn addresses(given: &[String], access: &Access) -> Result<Vec<String>, Failure> {
    let convert = |text: &String| {
        let bare = access.address_of(text).map_err(|error| {
            Failure::usage(error.message).hint(
                "write HOST:PORT; for TLS, name the nodes' authority with --cacert, or `cacert` in a file",
            )
        })?;
        address(bare).ok_or_else(|| {
            Failure::usage(format!("\"{}\" isn't host:port", text.trim()))
                .hint("several addresses are separated by commas: 10.0.0.1:7101,10.0.0.2:7101")
        })
    };
    given.iter().map(convert).collect()
}

/// Splits a text at its commas into addresses.
fn listed(text: &str) -> Vec<String> {
    text.split(',').map(|part| part.trim().to_owned()).collect()
}

impl Settings {
    /// Loads the settings from flags, environment and file. `demo` is the directory of the demo cluster, if
    /// the command runs in its shell.
    pub fn load(flags: &Flags, demo: Option<&Path>) -> Result<Settings, Failure> {
        Settings::resolve(flags, demo, &variables::get, read_file(&variables::get)?)
    }

    fn resolve(
        flags: &Flags,
        demo: Option<&Path>,
        env: &dyn Fn(&str) -> Option<String>,
        file: File,
    ) -> Result<Settings, Failure> {
        let demo = demo.map(Path::to_owned).or_else(|| env("KVCTL_DEMO").map(PathBuf::from));
        let (endpoints, access) = match &demo {
            // The credentials in the environment and the file are for other clusters.
            Some(directory) if flags.endpoints.is_empty() => {
                (Endpoints::Demo(directory.clone()), flags.access_files().or_of_demo(directory).read()?)
            }
            Some(_) | None => {
                let of_file = AccessFiles {
                    cacert: file.cacert,
                    cert: file.cert,
                    key: file.key,
                    token_file: file.token_file,
                };
                let access = flags.access_files().or(AccessFiles::of_environment(env)).or(of_file).read()?;
                let (name, given) = match env("KVCTL_ENDPOINTS") {
                    _ if !flags.endpoints.is_empty() => ("--endpoints", Some(flags.endpoints.clone())),
                    Some(text) => ("KVCTL_ENDPOINTS", Some(listed(&text))),
                    None => ("endpoints", file.endpoints.map(Vec::from)),
                };
                let given = given.unwrap_or_else(|| DEFAULT_ENDPOINTS.map(str::to_owned).to_vec());
                (Endpoints::Listed(addresses(&given, &access).map_err(|e| e.at(name))?), access)
            }
        };
        let timeout = pick_timeout(flags.timeout, env, "timeout", file.timeout)?.unwrap_or(DEFAULT_TIMEOUT);
        let node_timeout = pick_timeout(flags.node_timeout, env, "node_timeout", file.node_timeout)?;
        Ok(Settings {
            endpoints,
            timeout,
            node_timeout: node_timeout.unwrap_or(DEFAULT_NODE_TIMEOUT).min(timeout),
            output: pick(flags.output, env("KVCTL_OUTPUT"), "KVCTL_OUTPUT", file.output)?,
            consistency: pick(
                flags.consistency,
                env("KVCTL_CONSISTENCY"),
                "KVCTL_CONSISTENCY",
                file.consistency,
            )?,
            access,
            demo,
        })
    }
}

/// Returns the format of errors, even if other settings can't be read.
pub fn format(flags: &Flags) -> Format {
    let env = variables::get;
    let file = read_file(&env).unwrap_or_default();
    pick(flags.output, env("KVCTL_OUTPUT"), "KVCTL_OUTPUT", file.output).unwrap_or_default()
}

/// Returns the value of the flag, the environment, the file or the default, in this order.
fn pick<T: clap::ValueEnum + Default>(
    flag: Option<T>,
    env: Option<String>,
    name: &str,
    file: Option<T>,
) -> Result<T, Failure> {
    match (flag, env) {
        (Some(value), _) => Ok(value),
        (None, Some(text)) => T::from_str(&text, true).map_err(|_| {
            Failure::usage(format!("{name} is \"{text}\"")).hint(format!("one of {}", names::<T>()))
        }),
        (None, None) => Ok(file.unwrap_or_default()),
    }
}

/// Returns the timeout of the flag, the environment or the file, in this order. `key` is its name in the file.
fn pick_timeout(
    flag: Option<Duration>,
    env: &dyn Fn(&str) -> Option<String>,
    key: &str,
    file: Option<String>,
) -> Result<Option<Duration>, Failure> {
    let variable = format!("KVCTL_{}", key.to_uppercase());
    let (source, text) = match (flag, env(&variable), file) {
        (None, Some(text), _) => (variable.as_str(), text),
        (None, None, Some(text)) => (key, text),
        _ => return Ok(flag),
    };
    timeout(&text).map(Some).map_err(|e| Failure::usage(e).at(format!("{source} is {text:?}")))
}

fn names<T: clap::ValueEnum>() -> String {
    let names = T::value_variants().iter().filter_map(T::to_possible_value);
    names.map(|value| value.get_name().to_owned()).collect::<Vec<_>>().join(", ")
}

fn read_file(env: &dyn Fn(&str) -> Option<String>) -> Result<File, Failure> {
    let named = env("KVCTL_CONFIG").map(PathBuf::from);
    let is_named = named.is_some();
    let home = || env("HOME").map(|home| Path::new(&home).join(".config"));
    let usual = || env("XDG_CONFIG_HOME").map(PathBuf::from).or_else(home);
    let Some(path) = named.or_else(|| usual().map(|dir| dir.join("synod").join("kvctl.toml"))) else {
        return Ok(File::default());
    };
    let is_absent = || path.metadata().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
    if !is_named && is_absent() {
        return Ok(File::default());
    }
    let mut file: File = files::toml(&path)?;
    for named in [&mut file.cacert, &mut file.cert, &mut file.key, &mut file.token_file] {
        *named = named.take().filter(|it| it != Path::new("")).map(|it| toml_file::locate(&it, &path));
    }
    Ok(file)
}

/// Parses a duration, such as `500ms`, `1.5s` or `1h30m`.
pub fn duration(text: &str) -> Result<Duration, String> {
    units::duration(text).map_err(|error| error.to_string())
}

/// Parses a duration for an argument in which a bare number counts `unit`s. Returns the number of `unit`s.
pub fn duration_in(unit: Duration, text: &str) -> Result<u64, String> {
    if let Ok(count) = text.parse() {
        return Ok(count);
    }
    let nanos = duration(text)?.as_nanos();
    let unit_nanos = unit.as_nanos();
    if nanos % unit_nanos != 0 {
        return Err(format!("expected a multiple of {unit:?}"));
    }
    u64::try_from(nanos / unit_nanos).map_err(|_| UnitError::TooLarge.to_string())
}

/// Parses the length of a run: a number of seconds, which may have a fraction, or a duration. `MAX` is in seconds.
pub fn run_length<const MAX: u64>(text: &str) -> Result<Duration, String> {
    let length = duration(text).or_else(|_| duration(&format!("{}s", text.trim_start_matches('+'))));
    let is_in_range = |length: &Duration| !length.is_zero() && *length <= Duration::from_secs(MAX);
    let expected = || format!("expected more than 0 and at most {MAX} seconds, such as 10, 0.5 or 2m");
    length.ok().filter(is_in_range).ok_or_else(expected)
}

/// Parses a whole number of seconds or a duration, from 1 to `MAX` seconds.
pub fn seconds<const MAX: u64>(text: &str) -> Result<u64, String> {
    let seconds = duration_in(Duration::from_secs(1), text)?;
    if (1..=MAX).contains(&seconds) { Ok(seconds) } else { Err(format!("expected 1 to {MAX} seconds")) }
}

/// Parses a percentage, with or without `%`.
pub fn percent(text: &str) -> Result<u32, String> {
    let number = text.strip_suffix('%').unwrap_or(text).trim_end();
    number.parse().map_err(|_| "expected a whole percentage, such as 20%".to_owned())
}

/// Parses a timeout, which must not be zero.
pub fn timeout(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err("it must be greater than zero".to_owned()),
        timeout if timeout > TIMEOUT_MAX => Err(UnitError::TooLarge.to_string()),
        timeout => Ok(timeout),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(flags: &Flags, env: &[(&str, &str)], file: &str) -> Result<Settings, Failure> {
        let env = |name: &str| env.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        Settings::resolve(flags, None, &env, toml::from_str(file).unwrap())
    }

    #[test]
    fn flag_then_environment_then_file_then_default() {
        let file = "endpoints = ['f:1']\ntimeout = '3s'\noutput = 'json'\n";
        let env = [("KVCTL_ENDPOINTS", "e:1, e:2"), ("KVCTL_TIMEOUT", "2s")];
        let flags = Flags { endpoints: vec!["g:1".into()], ..Flags::default() };

        let none = resolve(&Flags::default(), &[], "").unwrap();
        assert_eq!(none.endpoints, Endpoints::Listed(DEFAULT_ENDPOINTS.map(str::to_owned).to_vec()));
        assert_eq!(none.timeout, DEFAULT_TIMEOUT);

        let only_file = resolve(&Flags::default(), &[], file).unwrap();
        assert_eq!(only_file.endpoints, Endpoints::Listed(vec!["f:1".into()]));
        assert_eq!((only_file.timeout, only_file.output), (Duration::from_secs(3), Format::Json));

        let text = resolve(&Flags::default(), &[], "endpoints = 'f:1, f:2'").unwrap();
        assert_eq!(text.endpoints, Endpoints::Listed(vec!["f:1".into(), "f:2".into()]));
        let wrong = toml::from_str::<File>("endpoints = 7101").unwrap_err().to_string();
        assert!(wrong.contains("such as [\"127.0.0.1:7101\""), "{wrong}");

        let with_env = resolve(&Flags::default(), &env, file).unwrap();
        assert_eq!(with_env.endpoints, Endpoints::Listed(vec!["e:1".into(), "e:2".into()]));
        assert_eq!(with_env.timeout, Duration::from_secs(2));

        let with_flag = resolve(&flags, &env, file).unwrap();
        assert_eq!(with_flag.endpoints, Endpoints::Listed(vec!["g:1".into()]));
    }

    #[test]
    fn the_file_has_the_forms_of_other_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("kvctl.toml");
        let token = directory.path().join("token");
        std::fs::write(&token, "a-token").unwrap();
        let read = |text: &str| {
            std::fs::write(&path, text).unwrap();
            read_file(&|name| (name == "KVCTL_CONFIG").then(|| path.display().to_string()))
        };
        let file = read("endpoints = ['a:1,b:1']\ntoken-file = 'token'\ncacert = ''").unwrap();
        assert_eq!(Vec::from(file.endpoints.unwrap()), ["a:1", "b:1"]);
        assert_eq!((file.token_file, file.cacert), (Some(token), None));
        assert!(read("timeout = “1s”").unwrap_err().message().contains("plain quotes"));
    }

    #[test]
    fn the_node_timeout_can_be_raised_up_to_the_timeout() {
        let millis = |flags: &Flags, env: &[(&str, &str)], file: &str| {
            resolve(flags, env, file).map(|it| it.node_timeout.as_millis()).map_err(|it| it.report())
        };
        let none = Flags::default();
        let flag = Flags { node_timeout: Some(Duration::from_secs(4)), ..Flags::default() };
        let env = [("KVCTL_NODE_TIMEOUT", "3s")];
        let file = "node_timeout = '2s'";
        assert_eq!(millis(&none, &[], ""), Ok(900));
        assert_eq!(millis(&none, &[], file), Ok(2000));
        assert_eq!(millis(&none, &env, file), Ok(3000));
        assert_eq!(millis(&flag, &env, file), Ok(4000));
        assert_eq!(millis(&flag, &[], "timeout = '500ms'"), Ok(500));
        assert!(
            millis(&none, &[("KVCTL_NODE_TIMEOUT", "3")], "").unwrap_err().contains("KVCTL_NODE_TIMEOUT")
        );
        assert!(millis(&none, &[], "node_timeout = '0s'").unwrap_err().contains("node_timeout"));
    }

    #[test]
    fn addresses_may_be_urls_and_have_a_port() {
        let read =
            |text: &str| addresses(&listed(text), &Access::default()).map_err(|failure| failure.report());
        assert_eq!(
            read("http://a:1/, b:2,http://[::1]:3"),
            Ok(["a:1", "b:2", "[::1]:3"].map(str::to_owned).to_vec())
        );
        for wrong in ["", "a", "a:99999", ":1", "a:1 b:2", "a:1,"] {
            assert!(read(wrong).unwrap_err().contains("isn't host:port"), "{wrong}");
        }
    }

    #[test]
    fn https_without_an_authority_is_refused_from_every_source() {
        let flag = Flags { endpoints: vec!["a:1".into(), "https://b:1".into()], ..Flags::default() };
        for refused in [
            resolve(&flag, &[], ""),
            resolve(&Flags::default(), &[("KVCTL_ENDPOINTS", "a:1, HTTPS://b:1")], ""),
            resolve(&Flags::default(), &[], "endpoints = ['https://b:1']"),
        ] {
            assert!(refused.unwrap_err().report().contains("requires TLS"));
        }
    }

    #[test]
    fn a_demo_gives_the_endpoints_unless_a_flag_does() {
        let env = [("KVCTL_DEMO", "/d"), ("KVCTL_ENDPOINTS", "e:1")];
        let demo = resolve(&Flags::default(), &env, "").unwrap();
        assert_eq!(demo.endpoints, Endpoints::Demo("/d".into()));
        let flags = Flags { endpoints: vec!["g:1".into()], ..Flags::default() };
        assert_eq!(resolve(&flags, &env, "").unwrap().endpoints, Endpoints::Listed(vec!["g:1".into()]));
    }

    #[test]
    fn a_wrong_value_in_the_environment_is_a_usage_error() {
        let failure = resolve(&Flags::default(), &[("KVCTL_OUTPUT", "xml")], "").unwrap_err();
        assert!(failure.report().contains("hint: one of text, json, raw"), "{}", failure.report());
        assert_eq!(failure.exit(), crate::failure::Exit::Usage);
    }

    #[test]
    fn times_carry_units() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(duration("1.5s"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("2m"), Ok(Duration::from_secs(120)));
        assert!(duration("5").unwrap_err().contains("a unit"));
        assert!(timeout("100000000h").unwrap_err().contains("too large"));
        assert_eq!([seconds::<60>("5"), seconds::<60>("1m")], [Ok(5), Ok(60)]);
        let lengths = ["0.3", "300ms", "1m"].map(|text| run_length::<60>(text).unwrap().as_millis());
        assert_eq!(lengths, [300, 300, 60_000]);
        assert!(["0", "61", "-1", "x"].iter().all(|text| run_length::<60>(text).is_err()));
        assert!(["0", "61", "1.5s", "-1"].iter().all(|text| seconds::<60>(text).is_err()));
        assert_eq!([percent("20%"), percent("5")], [Ok(20), Ok(5)]);
        assert!(duration("5 parsecs").is_err());
        assert!(duration("s").is_err());
    }
}
