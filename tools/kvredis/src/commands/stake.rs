//! Says what a client loses if it doesn't learn the outcome of its commands, or sends them again.

use super::{Command, Run};

/// The risk of commands that commit together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stake {
    /// The reply may be the only copy of removed data.
    Removal,
    /// A second run would add or remove as much again.
    Repetition,
    /// A second run leaves the same data, but may get another reply.
    Reply,
    /// A second run does no harm.
    Nothing,
}

impl Stake {
    pub(crate) fn of<'a>(commands: impl Iterator<Item = &'a Command>) -> Stake {
        let mut stake = Stake::Nothing;
        let mut has_read = false;
        let mut has_overwritten = false;
        let mut has_accumulated = false;
        for command in commands {
            let name = command.spec.name;
            // As in `LRANGE` and then `LTRIM`, an earlier reply may have the data that this command destroys.
            let destroys_read_data = has_read && command.spec.may_write() && !keeps_data(name);
            stake = match (stake, Stake::of_command(command)) {
                _ if destroys_read_data && removes(name) => return Stake::Removal,
                (_, Stake::Removal) => return Stake::Removal,
                (Stake::Repetition, _) | (_, Stake::Nothing) => stake,
                (_, other) => other,
            };
            has_overwritten |= destroys_read_data;
            has_accumulated |= accumulates(name);
            has_read |= matches!(command.spec.run, Run::Read(_) | Run::ScanMembers(_) | Run::Eval { .. });
        }
        // A write after a read is seldom a pop. It isn't worth the risk that a resend to another gateway counts twice.
        if has_overwritten && !has_accumulated { Stake::Removal } else { stake }
    }

    fn of_command(command: &Command) -> Stake {
        let has_option = |option: &str| {
            let after = if command.spec.name == "set" { 2 } else { 1 };
            command.args.iter().skip(after).any(|arg| arg.eq_ignore_ascii_case(option.as_bytes()))
        };
        match command.spec.name {
            _ if !command.spec.may_write() => Stake::Nothing,
            "eval" | "evalsha" | "getdel" | "getset" | "xreadgroup" | "xclaim" | "xautoclaim" => {
                Stake::Removal
            }
            "lmove" | "blmove" => Stake::Removal,
            name if name.contains("pop") => Stake::Removal,
            "set" if has_option("get") => Stake::Removal,
            "zadd" if has_option("incr") => Stake::Repetition,
            "ltrim" | "zremrangebyrank" | "rename" | "renamenx" | "bitfield" => Stake::Repetition,
            name if accumulates(name) => Stake::Repetition,
            "set" if has_option("nx") => Stake::Reply,
            "set" | "setex" | "psetex" | "mset" | "hset" | "hmset" | "del" | "unlink" => Stake::Nothing,
            _ => Stake::Reply,
        }
    }
}

fn accumulates(name: &str) -> bool {
    matches!(name, "append" | "linsert" | "xadd")
        || ["incr", "decr", "push"].iter().any(|verb| name.contains(verb))
}

fn removes(name: &str) -> bool {
    ["del", "unlink", "rem", "trim"].iter().any(|verb| name.contains(verb))
}

fn keeps_data(name: &str) -> bool {
    accumulates(name) || name.contains("expire")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stake(commands: &str) -> Stake {
        let parse =
            |text: &str| Command::parse(text.split_whitespace().map(|it| it.to_owned().into()).collect());
        Stake::of(Vec::from_iter(commands.split(';').map(|text| parse(text).ok().unwrap())).iter())
    }

    #[test]
    fn the_gravest_risk_of_the_commands_counts() {
        let removals = "LPOP a|RPOPLPUSH a b|LMOVE a b LEFT LEFT|SPOP a|ZMPOP 1 a MIN|GETDEL a|SET a 1 GET|EVAL x 0|\
            XAUTOCLAIM a g c 0 0|INCR n; RPOP a|LRANGE a 0 9; LTRIM a 10 -1|GET a; SET a 0|SMEMBERS a; DEL a|\
            LRANGE a 0 9; LTRIM a 10 -1; INCR n";
        let repetitions = "INCR a|HINCRBY a f 1|RPUSH a 1|ZADD a INCR 1 m|LTRIM a 1 -1|TTL a; INCR a; EXPIRE a 9|GET a; SET a 1; INCR n";
        for (expected, cases) in [
            (Stake::Removal, removals),
            (Stake::Repetition, repetitions),
            (Stake::Reply, "SET a 1 NX|ZREM a m|SET a 1; SADD b m"),
            (Stake::Nothing, "GET a|SET a get|DEL a; GET b|EVAL_RO x 0"),
        ] {
            for commands in cases.split('|') {
                assert_eq!(stake(commands), expected, "{commands}");
            }
        }
    }
}
