//! The command line of `kvredis copy`.

use std::path::PathBuf;
use std::time::Duration;

use cmdline::failure::{Exit, Failure};
use cmdline::settings::Flags;
use cmdline::variables;
use redis::{ConnectionAddr, IntoConnectionInfo as _};

use super::Side;
use super::connection::Address;
use super::error::Error;
use super::server::{Endpoint, Login};
use super::tls::Tls;

/// Time for which a run outlasts an outage without `--timeout`. It covers the restart of a gateway and an election.
const PATIENCE: Duration = Duration::from_secs(60);

const HELP: &str = "\
Examples:
  kvredis copy redis://old:6379 redis://127.0.0.1:6379
  kvredis copy rediss://app@old:6380/2 redis://127.0.0.1/0 --match 'cart:*'
  kvredis copy redis://old redis://127.0.0.1 --compare

KVREDIS_FROM_PASSWORD and KVREDIS_TO_PASSWORD keep passwords out of the command line. --cacert, --cert and --key apply
to rediss:// URLs. --timeout is the longest outage that a run outlasts [default: 60s].

After an interruption, run the same command again. It skips the keys that are equal on both sides.";

/// Copy keys between two servers of Redis' protocol, or compare them
#[derive(clap::Args)]
#[command(after_help = HELP)]
pub(crate) struct CopyArgs {
    /// Source, as redis[s]://[[USER][:PASSWORD]@]HOST[:PORT][/DATABASE]; without a database, all are copied
    #[allow(rustdoc::broken_intra_doc_links, reason = "the brackets are for --help")]
    from: String,
    /// Target, in the same form
    to: String,
    /// Only the keys that match this pattern
    #[arg(long = "match", value_name = "PATTERN", default_value = "*")]
    pub(super) pattern: String,
    /// Overwrite the keys that differ in the target
    #[arg(long, alias = "overwrite")]
    pub(super) replace: bool,
    /// Delete the matching keys that only the target has
    #[arg(long)]
    pub(super) prune: bool,
    /// Change nothing, and list the keys that differ
    #[arg(long, conflicts_with_all = ["replace", "prune"])]
    pub(super) compare: bool,
    /// The source's certificate, or its authority (PEM) [default: --cacert, or those of the system]
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// The target's certificate, or its authority (PEM) [default: --cacert, or those of the system]
    #[arg(long, value_name = "FILE")]
    to_cacert: Option<PathBuf>,
    /// Name that the source's certificate must have [default: the host of FROM]
    #[arg(long, value_name = "NAME")]
    from_server_name: Option<String>,
    /// Name that the target's certificate must have [default: the host of TO]
    #[arg(long, value_name = "NAME")]
    to_server_name: Option<String>,
}

impl CopyArgs {
    /// Connects to the source and the target.
    pub(super) fn endpoints(&self, flags: &Flags) -> Result<[Endpoint; 2], Failure> {
        Ok([self.connect(Side::Source, flags)?, self.connect(Side::Target, flags)?])
    }

    /// Whether the run looks for the keys that only the target has.
    pub(super) fn visits_target(&self) -> bool {
        self.compare || self.prune
    }

    /// No message quotes the URL, because it may contain a password.
    fn connect(&self, side: Side, flags: &Flags) -> Result<Endpoint, Failure> {
        let name = side.name();
        let variable = format!("KVREDIS_{name}_PASSWORD");
        let invalid = || {
            let failure = Failure::usage(format!("{name} isn't a URL such as redis://127.0.0.1:6379"));
            failure.hint(format!("a password with / ? or # needs percent-encoding, or {variable}"))
        };
        let url = if side == Side::Source { &self.from } else { &self.to };
        let url = redis::parse_redis_url(url).ok_or_else(invalid)?;
        let query = url.query_pairs().find(|(name, _)| name == "db").map(|(_, number)| number.into_owned());
        let path = url.path().trim_matches('/').to_owned();
        let info = url.into_connection_info().map_err(|_| invalid())?;
        let address = self.address(side, info.addr(), flags).map_err(|failure| failure.at(name))?;
        let path = Some(path).filter(|path| !path.is_empty() && !matches!(address, Address::Unix(_)));
        let database = query.or(path).map(|number| number.parse().map_err(|_| invalid())).transpose()?;
        let login = Login {
            user: info.redis_settings().username().map(str::to_owned),
            password: info
                .redis_settings()
                .password()
                .map(str::to_owned)
                .or_else(|| variables::get(&variable)),
        };
        let has_password = login.password.is_some();
        let endpoint = Endpoint::connect(side, address, login, database, flags.timeout.unwrap_or(PATIENCE));
        let endpoint = endpoint.map_err(|error| match &error {
            Error::Temporary(_) => error.or_hint("check the address; TLS needs rediss://"),
            Error::Fatal(fatal) if fatal.exit == Exit::NotAllowed && !has_password => error.or_hint(format!(
                "{name} has no password: set {variable}, or write redis://:PASSWORD@HOST with the colon; \
                 ?password= isn't read"
            )),
            _ => error,
        });
        endpoint.map_err(Error::into_failure)
    }

    fn address(&self, side: Side, parsed: &ConnectionAddr, flags: &Flags) -> Result<Address, Failure> {
        let (cacert, server_name) = match side {
            Side::Source => (&self.from_cacert, &self.from_server_name),
            Side::Target => (&self.to_cacert, &self.to_server_name),
        };
        match parsed {
            ConnectionAddr::TcpTls { insecure: true, .. } => Err(Failure::usage("#insecure isn't supported")
                .hint("--cacert also takes the server's own certificate")),
            ConnectionAddr::TcpTls { host, port, .. } => {
                let cacert = cacert.as_deref().or(flags.cacert.as_deref());
                let tls = Tls::new(server_name.as_ref().unwrap_or(host), cacert, flags)?;
                Ok(Address::Tcp { host: host.clone(), port: *port, tls: Some(tls) })
            }
            _ if server_name.is_some() => Err(Failure::usage("a server name needs rediss://")),
            ConnectionAddr::Tcp(host, port) => {
                Ok(Address::Tcp { host: host.clone(), port: *port, tls: None })
            }
            ConnectionAddr::Unix(path) => Ok(Address::Unix(path.clone())),
            _ => Err(Failure::usage("this kind of URL isn't supported")),
        }
    }
}
