//! `INFO` and `COMMAND`, which describe the gateway to clients.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::args::{keyword, unknown_subcommand};
use super::{Command, Keys, Outcome, Run, Spec};
use crate::gateway::{Health, REDIS_VERSION};
use crate::resp::Reply;
use crate::user::User;
use crate::view::View;

/// Maximum number of commands that `COMMAND INFO` describes at once.
const NAMES_MAX: usize = 4096;

pub(super) fn info(view: &mut View, args: &[Bytes]) -> Outcome {
    let is_named = |name: &str| args.iter().any(|arg| arg.eq_ignore_ascii_case(name.as_bytes()));
    let wants_all = args.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
    let wanted = sections(&view.user).into_iter().filter(|(name, _)| wants_all || is_named(name));
    let texts: Vec<_> = wanted.map(|(name, lines)| format!("# {name}\n{lines}")).collect();
    Ok(Reply::Verbatim(texts.join("\n").replace('\n', "\r\n").into()))
}

fn sections(user: &User) -> Vec<(&'static str, String)> {
    let gateway = &user.gateway;
    let stats = gateway.stats.lock().clone();
    let server = format!(
        "redis_version:{REDIS_VERSION}\nserver_name:kvredis\nsynod_version:{}\nredis_mode:standalone\n\
         arch_bits:{}\nuptime_in_seconds:{}\nsynod_keyspace_id:{}\n",
        env!("CARGO_PKG_VERSION"),
        usize::BITS,
        gateway.started.elapsed().as_secs(),
        keyspace_id(user)
    );
    let (awaited, awaited_by_groups) = user.waiters.count_keys();
    let clients = format!(
        "connected_clients:{}\nmaxclients:{}\nblocked_clients:{}\ntotal_blocking_keys:{awaited}\n\
         total_blocking_keys_on_nokey:{awaited_by_groups}\n",
        stats.connections, gateway.connections_max, stats.blocked
    );
    let Health { problem, memory } = gateway.health.lock().clone();
    let process_bytes = monitoring::process::memory_bytes();
    let (used, limit) = memory.map_or((process_bytes, 0), |memory| (memory.used, memory.limit));
    let memory = format!(
        "used_memory:{used}\nused_memory_rss:{process_bytes}\nnumber_of_cached_scripts:{}\nmaxmemory:{limit}\n\
         maxmemory_policy:noeviction\n",
        user.scripts.lock().len()
    );
    let totals = format!(
        "total_connections_received:{}\nrejected_connections:{}\ntotal_commands_processed:{}\n\
         total_error_replies:{}\nevicted_keys:{}\n",
        stats.accepted,
        stats.rejected,
        stats.commands.values().sum::<u64>(),
        stats.errors.values().sum::<u64>(),
        stats.evicted_keys
    );
    vec![
        ("Server", server),
        ("Clients", clients),
        ("Memory", memory),
        ("Persistence", "loading:0\n".to_owned()),
        ("Stats", totals),
        ("Replication", "role:master\nconnected_slaves:0\n".to_owned()),
        ("Cluster", format!("cluster_enabled:0\nsynod_cluster_up:{}\n", u8::from(problem.is_none()))),
        ("Keyspace", keyspace(user)),
    ]
}

/// Equal at all gateways that serve the user's keys. It is empty while the cluster is unknown.
fn keyspace_id(user: &User) -> String {
    let root = xxh3_64(user.root.as_bytes());
    user.client.cluster().map(|cluster| format!("{cluster:032x}{root:016x}")).unwrap_or_default()
}

fn keyspace(user: &User) -> String {
    let databases = user.demand.census.lock().as_ref().map(|census| census.databases).unwrap_or_default();
    let lines =
        databases.iter().enumerate().filter(|(_, counts)| counts.keys > 0).map(|(database, counts)| {
            let mean_ttl_ms = counts.ttl_ms / counts.expiring.max(1);
            format!("db{database}:keys={},expires={},avg_ttl={mean_ttl_ms}\n", counts.keys, counts.expiring)
        });
    lines.collect()
}

pub(super) fn command(_: &mut View, args: &[Bytes]) -> Outcome {
    let subcommand = args.first().map_or_else(|| "info".to_owned(), |arg| keyword(arg));
    Ok(match (subcommand.as_str(), args.get(1..).unwrap_or_default()) {
        ("count", []) => Reply::count(Spec::all().count()),
        ("list", []) => Reply::Array(Spec::all().map(|spec| Reply::bulk(spec.name)).collect()),
        ("info", []) => Reply::Array(Spec::all().map(describe).collect()),
        ("info", names) if names.len() <= NAMES_MAX => {
            Reply::Array(names.iter().map(|name| Spec::find(name).map_or(Reply::Null, describe)).collect())
        }
        ("docs", names) => document(names),
        ("getkeys", args @ [_, ..]) => {
            let command = Command::parse(args.to_vec()).map_err(|invalid| invalid.message())?;
            if matches!(command.spec.keys, Keys::None) {
                return Err("ERR The command has no key arguments".into());
            }
            Reply::Array(command.names().cloned().map(Reply::Bulk).collect())
        }
        _ => return Err(unknown_subcommand("COMMAND", &args[0]).into()),
    })
}

fn describe(spec: &Spec) -> Reply {
    let flag = match spec.run {
        _ if matches!(spec.keys, Keys::Counted(_) | Keys::FirstAndCounted | Keys::Streams) => "movablekeys",
        _ if spec.may_write() => "write",
        Run::Local(_) => "fast",
        Run::Script | Run::Control(_) => "noscript",
        _ => "readonly",
    };
    let first_last_step = match spec.keys {
        Keys::None | Keys::Counted(_) | Keys::Streams => [0, 0, 0],
        Keys::First | Keys::FirstAndCounted => [1, 1, 1],
        Keys::AllButFirst => [2, -1, 1],
        Keys::AllButLast => [1, -2, 1],
        Keys::Second => [2, 2, 1],
        Keys::Two => [1, 2, 1],
        Keys::All => [1, -1, 1],
        Keys::Pairs => [1, -1, 2],
    };
    let mut fields = vec![
        Reply::bulk(spec.name),
        Reply::Integer(spec.arity.into()),
        Reply::Set(vec![Reply::status(flag)]),
    ];
    fields.extend(first_last_step.map(Reply::Integer));
    // ACL categories, tips, key specifications and subcommands.
    fields.resize(10, Reply::Array(Vec::new()));
    Reply::Array(fields)
}

fn document(names: &[Bytes]) -> Reply {
    let mut documents = Vec::new();
    for (group, specs) in Spec::groups() {
        for spec in *specs {
            if names.is_empty() || names.iter().any(|name| name.eq_ignore_ascii_case(spec.name.as_bytes())) {
                let summary = Reply::bulk(format!("{} {}", spec.name.to_uppercase(), spec.syntax));
                documents
                    .push((spec.name, Reply::map([("summary", summary), ("group", Reply::bulk(*group))])));
            }
        }
    }
    Reply::map(documents)
}
