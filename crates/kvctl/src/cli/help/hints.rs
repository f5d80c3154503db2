//! The equivalents in `kvctl` of what users of etcdctl, redis-cli and consul type, and of other likely mistakes.

/// The commands in which a hint applies, the unexpected words that it explains, and its text. Commands are separated
/// by commas and words by spaces. The command "" is `kvctl` itself, and "*" is any command. The word "*" is any
/// surplus argument that isn't a flag.
type Hint = (&'static str, &'static str, &'static str);

/// The first hint that applies is shown.
const HINTS: &[Hint] = &[
    // Keys
    ("", "decr decrby", "`kvctl incr KEY -1` subtracts from a number"),
    ("", "incrby", "`kvctl incr KEY 5` adds to a number"),
    ("", "exists", "`kvctl get KEY` exits with code 3 if the key is absent"),
    ("", "mset", "`kvctl mput KEY=VALUE KEY=VALUE` writes several keys"),
    ("", "count", "`kvctl scan --count PREFIX` counts keys"),
    ("", "ls keys", "`kvctl scan --keys-only PREFIX` lists keys"),
    ("", "list", "`kvctl scan --keys-only` lists keys, and `kvctl node list` lists nodes"),
    ("", "kv", "leave out `kv`: `kvctl get KEY`, `kvctl put KEY VALUE`"),
    ("", "unlink remove", "`kvctl del KEY` deletes a key"),
    ("", "flushall", "`kvctl del --all` deletes every key of every application, and can't be undone"),
    (
        "",
        "flushdb truncate",
        "all applications share one key space; `kvctl del --help` explains how to delete keys",
    ),
    ("", "flush sync", "a write is on disk before it is acknowledged, so no command is needed"),
    ("", "clear cls", "in `kvctl shell`, `clear` clears the screen"),
    ("", "setnx mk", "`kvctl cas --absent KEY VALUE` writes a key only if it is absent"),
    ("", "rename mv", "`kvctl txn -c 'present OLD; then: copy OLD NEW; del OLD'` renames a key"),
    ("", "renamenx", "`kvctl txn -c 'present OLD; absent NEW; then: copy OLD NEW; del OLD'` renames a key"),
    ("", "copy cp", "`kvctl txn -c 'present FROM; then: copy FROM TO'` copies a value"),
    ("", "getset", "`kvctl txn -c 'get KEY; put KEY VALUE'` reads a key and then writes it, atomically"),
    ("", "getdel", "`kvctl txn -c 'get KEY; del KEY'` reads a key and then deletes it, atomically"),
    ("", "multi exec eval", "`kvctl txn --help` explains transactions"),
    (
        "",
        "hset hget hdel hmset hmget hgetall lpush rpush lpop rpop lset lrange sadd smembers sscan hscan zadd zscan",
        "values are plain bytes; use one key per field or item and `kvctl scan PREFIX`, or the Redis gateway `kvredis`",
    ),
    ("", "select", "there is one key space; separate applications by key prefixes"),
    ("put", "nx", "`kvctl cas --absent KEY VALUE` writes a key only if it is absent"),
    ("put", "xx", "`kvctl txn -c 'present KEY; then: put KEY VALUE'` writes a key only if it exists"),
    ("put", "get --prev-kv", "`kvctl txn -c 'get KEY; put KEY VALUE'` also prints the previous value"),
    (
        "put",
        "-cas --swap-with-value",
        "`kvctl cas KEY OLD NEW` writes a key only if it has the expected value",
    ),
    ("put", "-acquire -release", "`kvctl lock NAME -- COMMAND` runs a command under a lock"),
    ("del", "--prev-kv", "`kvctl txn -c 'get KEY; del KEY'` also prints the previous value"),
    (
        "del",
        "-r -recurse --recurse --recursive",
        "`kvctl del --prefix PREFIX` deletes every key with a prefix",
    ),
    ("get", "-r -recurse --recurse --recursive", "`kvctl get --prefix PREFIX` reads every key with a prefix"),
    ("get", "-keys --keys", "`kvctl get --prefix PREFIX --keys-only` lists keys"),
    ("get", "--print-value-only --raw", "`kvctl -o raw get KEY` prints only the bytes of the value"),
    ("get", "-detailed", "`kvctl -o json get KEY` also prints the version"),
    ("get", "--rev", "only the current value of a key is stored"),
    ("scan", "match count --pattern", "`kvctl scan PREFIX --limit 10` lists keys by prefix"),
    // Expiry
    (
        "",
        "lease session setex psetex",
        "`kvctl put KEY VALUE --ttl 10s` writes a key that expires, and `kvctl expire KEY 10s` renews it",
    ),
    ("", "pttl", "`kvctl ttl KEY` shows when a key expires"),
    ("", "pexpire expireat", "`kvctl expire KEY 500ms` sets the time until a key expires"),
    (
        "put",
        "ex px exat pxat --ex --expire --lease",
        "`kvctl put KEY VALUE --ttl 10s` writes a key that expires",
    ),
    // Locks and watches
    ("", "unlock", "`kvctl lock NAME -- COMMAND` releases the lock when the command ends"),
    ("", "subscribe psubscribe", "`kvctl watch PREFIX` prints changes of keys"),
    ("", "publish", "`kvctl put KEY VALUE` notifies everyone who runs `kvctl watch KEY`"),
    (
        "",
        "monitor",
        "`kvctl watch` prints changes of keys, `kvctl trace` the events of the replicas, and the program `kvmon` monitors a cluster",
    ),
    ("watch", "--rev", "`kvctl watch PREFIX --from CURSOR` resumes a watch"),
    // Backups
    (
        "",
        "snapshot save bgsave dump",
        "`kvctl backup create FILE` backs up the cluster; `kvctl export` prints its records",
    ),
    ("", "restore", "`kvctl backup restore FILE` restores a backup; `kvctl import FILE` loads an export"),
    ("backup", "save", "`kvctl backup create FILE` backs up the cluster"),
    ("backup", "status inspect", "`kvctl backup verify FILE` checks and describes a backup"),
    // The cluster
    ("", "compact compaction defrag", "Synod compacts its data automatically, so no command is needed"),
    (
        "",
        "endpoint ping cluster-health",
        "`kvctl health` checks the cluster, and `kvctl status` shows its nodes",
    ),
    (
        "",
        "members info dbsize alarm cluster operator",
        "`kvctl status` shows the nodes, the groups and their problems",
    ),
    ("", "nodes", "`kvctl node list` lists the nodes"),
    ("", "move-leader", "`kvctl member transfer-leader --group g1 --to n2` changes a leader"),
    (
        "",
        "failover",
        "the program `kvmirror` fails over to a second cluster; `kvctl member transfer-leader --group g1` changes a leader",
    ),
    (
        "",
        "mirror make-mirror kvmirror switchover rejoin replicate",
        "the program `kvmirror` mirrors a cluster, and switches between the two; see docs/how-to/mirror.md",
    ),
    (
        "",
        "kvmon metrics alerts traces",
        "the program `kvmon` monitors a cluster, and nodes serve /metrics; see docs/how-to/monitor.md",
    ),
    (
        "",
        "auth user users role roles acl grant revoke policy passwd",
        "users and roles are in the nodes' access file (docs/how-to/secure.md); `kvctl token create` and \
         `kvctl certs user shop` make credentials, and `kvctl whoami` shows yours",
    ),
    ("", "login", "each command takes --token-file, or --cert and --key; `kvctl whoami` shows their user"),
    (
        "token",
        "list ls revoke remove rm delete",
        "the nodes' access file lists the hashes of tokens; remove one there to revoke it",
    ),
    (
        "certs",
        "revoke remove rm delete",
        "remove the user from the nodes' access file; there are no revocation lists",
    ),
    (
        "certs",
        "renew",
        "`kvctl certs create --config node.toml --renew` and `kvctl certs user shop --renew` renew certificates",
    ),
    ("check", "perf datascale", "`kvctl bench` measures throughput and latency"),
    ("", "drain", "`kvctl node drain n1` prepares a node for maintenance"),
    ("", "kill", "`kvctl fault kill n1` kills a node of a demo cluster"),
    (
        "",
        "stop start restart",
        "`kvctl fault stop n1` and `kvctl fault start n1` control the nodes of a demo",
    ),
    ("", "pause resume", "`kvctl fault pause n1` and `kvctl fault resume n1` control the nodes of a demo"),
    (
        "",
        "partition isolate heal",
        "`kvctl fault partition 'n1,n2|n3'` and `kvctl fault isolate n1` cut the links of a demo; `kvctl fault heal` restores them",
    ),
    (
        "node",
        "kill stop start restart",
        "`kvctl fault --help` lists the commands for the processes of a demo",
    ),
    ("fault", "restart", "run `kvctl fault stop n1`, then `kvctl fault start n1`"),
    (
        "node",
        "add join",
        "start kvserver with a new id and `joins = true`, and the node adds itself; `kvctl node list` then shows it",
    ),
    ("node", "rm delete", "`kvctl node remove n4` removes a node"),
    ("node", "cordon", "`kvctl node drain n1` prepares a node for maintenance"),
    ("node", "uncordon undrain", "`kvctl node resume n1` lets a drained node lead again"),
    ("member", "promote", "a standby becomes a voter automatically; `kvctl member list` shows its progress"),
    ("group", "create", "`kvctl group add` creates a group"),
    ("group", "remove rm delete", "`kvctl group leave g3` removes a group"),
    ("config", "get set", "`kvctl config query` shows the shard map; a node's settings are in its own file"),
    // Flags of every command
    (
        "*",
        "-w --write-out --json --format -format",
        "`kvctl -o json status` prints JSON, as other commands do",
    ),
    ("*", "-p --host --port", "`kvctl -e HOST:PORT status` selects a cluster"),
    (
        "*",
        "--user --password --token -token",
        "`kvctl --token-file FILE whoami` authenticates with a token; --cert and --key do so with a certificate",
    ),
    ("*", "--command-timeout --dial-timeout", "`kvctl --timeout 10s status` sets the timeout"),
    ("*", "-stale", "`kvctl --consistency stale get KEY` reads from any replica"),
    // Surplus arguments
    ("put", "*", "quote a value that contains spaces: `kvctl put KEY 'two words'`"),
    ("txn", "*", "a transaction on the command line needs -c and quotes: `kvctl txn -c 'put KEY VALUE'`"),
    ("get", "*", "`kvctl mget KEY KEY` reads several keys, and `kvctl scan PREFIX` reads keys by prefix"),
];

/// Returns the hint for an unexpected word. `command` is the part that was understood, such as `node`.
pub(super) fn find(command: &str, word: &str) -> Option<&'static str> {
    let word = word.split('=').next().unwrap_or(word);
    let is_word = |known: &str| known.eq_ignore_ascii_case(word) || (known == "*" && !word.starts_with('-'));
    let applies = |(commands, words, _): &&Hint| {
        commands.split(',').any(|known| known == "*" || known == command) && words.split(' ').any(is_word)
    };
    HINTS.iter().find(applies).map(|(_, _, text)| *text)
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::Cli;
    use crate::shell::words;

    #[test]
    fn every_hinted_command_parses() {
        let spans = HINTS.iter().flat_map(|(_, _, text)| text.split('`').skip(1).step_by(2));
        let lines: Vec<&str> = spans.filter(|span| span.starts_with("kvctl ")).collect();
        assert!(lines.len() > HINTS.len() / 2);
        for line in lines {
            if let Err(error) = Cli::try_parse_from(words::split(line).unwrap().concat()) {
                assert!(!error.use_stderr(), "{line}: {error}");
            }
        }
    }

    #[test]
    fn every_hint_is_shown_for_each_of_its_words() {
        for (commands, unexpected, text) in HINTS {
            for command in commands.split(',') {
                let valid = match command {
                    "*" => "status",
                    "put" => "put k v",
                    "get" => "get k",
                    "scan" => "scan k",
                    "txn" => "txn put",
                    command => command,
                };
                for word in unexpected.split(' ') {
                    let typed: Vec<String> =
                        format!("{valid} {word}").split_whitespace().map(str::to_owned).collect();
                    let parsed = Cli::try_parse_from([&["kvctl".to_owned()], &typed[..]].concat());
                    let report = crate::cli::help::text(parsed.expect_err(word), &typed);
                    assert!(report.contains(text), "{typed:?}: {report}");
                }
            }
        }
    }
}
