//! The command line of `kvredis copy`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cmdline::failure::Failure;
use cmdline::settings::Flags;
use cmdline::{files, variables};
use redis::{
    Client, ClientTlsConfig, ConnectionAddr, IntoConnectionInfo as _, RedisConnectionInfo, TlsCertificates,
};

use super::server::{Endpoint, Error, Login};

/// Time for which a run outlasts an outage without `--timeout`. A failover of a hosted service takes about half of it.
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
    /// Authority of the source's certificate (PEM) [default: --cacert, or those of the system]
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// Authority of the target's certificate (PEM) [default: --cacert, or those of the system]
    #[arg(long, value_name = "FILE")]
    to_cacert: Option<PathBuf>,
}

impl CopyArgs {
    /// Connects to the source and the target.
    pub(super) fn endpoints(&self, flags: &Flags) -> Result<[Endpoint; 2], Failure> {
        Ok([
            connect("FROM", &self.from, self.from_cacert.as_deref(), flags)?,
            connect("TO", &self.to, self.to_cacert.as_deref(), flags)?,
        ])
    }
}

/// No message quotes the URL, because it may contain a password.
fn connect(side: &str, url: &str, cacert: Option<&Path>, flags: &Flags) -> Result<Endpoint, Failure> {
    let invalid = || {
        let failure = Failure::usage(format!("{side} isn't a URL such as redis://127.0.0.1:6379"));
        failure.hint(format!("a password with / ? or # needs percent-encoding, or KVREDIS_{side}_PASSWORD"))
    };
    let url = redis::parse_redis_url(url).ok_or_else(invalid)?;
    let query = url.query_pairs().find(|(name, _)| name == "db").map(|(_, number)| number.into_owned());
    let path = url.path().trim_matches('/').to_owned();
    let info = url.into_connection_info().map_err(|_| invalid())?;
    let path = Some(path).filter(|path| !path.is_empty() && !matches!(info.addr(), ConnectionAddr::Unix(_)));
    let database = query.or(path).map(|number| number.parse().map_err(|_| invalid())).transpose()?;
    let login = Login {
        user: info.redis_settings().username().map(str::to_owned),
        password: info
            .redis_settings()
            .password()
            .map(str::to_owned)
            .or_else(|| variables::get(&format!("KVREDIS_{side}_PASSWORD"))),
    };
    // `Server` logs in by itself, because the library doesn't tell a busy server from a wrong password.
    let info = info.set_redis_settings(RedisConnectionInfo::default().set_skip_set_lib_name());
    let info = info.set_tcp_settings(redis::io::tcp::TcpSettings::default().set_nodelay(true));
    let client = match info.addr() {
        ConnectionAddr::TcpTls { .. } => Client::build_with_tls(info, certificates(cacert, flags)?),
        _ => Client::open(info),
    };
    let client = client.map_err(|error| Failure::usage(error.to_string()).at(side))?;
    let endpoint = Endpoint::connect(client, login, database, flags.timeout.unwrap_or(PATIENCE));
    endpoint.map_err(|error| match error {
        Error::Temporary(_) => {
            error.into_failure().hint("check the address; TLS needs rediss://, and perhaps --cacert")
        }
        error => error.into_failure(),
    })
}

fn certificates(cacert: Option<&Path>, flags: &Flags) -> Result<TlsCertificates, Failure> {
    let read = |path: &Path, what| textfile::read_pem(path, what).map_err(|why| files::refusal(&why, path));
    let client_tls = match (&flags.cert, &flags.key) {
        (Some(cert), Some(key)) => Some(ClientTlsConfig {
            client_cert: read(cert, "CERTIFICATE")?,
            client_key: read(key, "PRIVATE KEY")?,
        }),
        (None, None) => None,
        _ => return Err(Failure::usage("a client certificate needs both --cert and --key")),
    };
    let root_cert = cacert.or(flags.cacert.as_deref()).map(|path| read(path, "CERTIFICATE")).transpose()?;
    Ok(TlsCertificates { client_tls, root_cert })
}
