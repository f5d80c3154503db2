//! Requests and transactions in the words of scripts, such as
//! `if 0/a = 5, 1/b absent then incr 0/a -5, incr 1/b 5 else get 0/a`, and the answers to them.

use kvstore::command::{Op, Refusal, Reply, ShardId};
use kvstore::txn::{
    Attempt, Compare, Condition, Decision, Expiry, PreparedVote, Relation, Txn, TxnAnswer, TxnCommand,
    TxnDuty, TxnOp, TxnReply, TxnResult,
};

use crate::shard::text::{self, full_key, lossy};
use crate::words::number;

const RELATIONS: [(&str, Relation); 4] =
    [("=", Relation::Equal), ("!=", Relation::NotEqual), ("<", Relation::Less), (">", Relation::Greater)];

/// Parses a transaction. The word `nothing` is an empty branch.
pub(crate) fn parse(words: &[&str], shards: u16) -> Result<Txn, String> {
    let all = words.join(" ");
    let (compares, rest) = match all.strip_prefix("if ") {
        Some(rest) => rest.split_once(" then ").ok_or_else(|| "an if needs a then".to_string())?,
        None => ("", all.as_str()),
    };
    let (then, otherwise) = rest.split_once(" else ").unwrap_or((rest, "nothing"));
    let parts = |text: &str| -> Vec<String> {
        text.split(',').map(|part| part.trim().to_string()).filter(|part| !part.is_empty()).collect()
    };
    let ops = |text: &str| -> Result<Vec<TxnOp>, String> {
        let ops = parts(text).iter().map(|part| parse_ops(part, shards)).collect::<Result<Vec<_>, _>>()?;
        Ok(ops.concat())
    };
    let compares = parts(compares).iter().map(|part| compare(part, shards)).collect::<Result<_, _>>()?;
    let txn = Txn { compares, then: ops(then)?, otherwise: ops(otherwise)? };
    if txn.first_key().is_none() { Err("a transaction names a key".to_string()) } else { Ok(txn) }
}

fn compare(text: &str, shards: u16) -> Result<Compare, String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let relation = |word: &str| {
        let found = RELATIONS.iter().find(|(sign, _)| *sign == word);
        found.map(|(_, relation)| *relation).ok_or_else(|| format!("{word} is no relation"))
    };
    let (key, condition) = match words[..] {
        [key, "present"] => (key, Condition::Present(true)),
        [key, "absent"] => (key, Condition::Present(false)),
        [key, word, version] if version.starts_with('v') && version.len() > 1 => {
            (key, Condition::Version(relation(word)?, number(&version[1..])?))
        }
        [key, "lives", time, ref branch @ ..] if matches!(branch, [] | ["otherwise"]) => {
            let ttl_ms = if time == "forever" { None } else { Some(number(time)?) };
            (key, Condition::ThenExpires { held: branch.is_empty(), ttl_ms })
        }
        [key, "number", word, value] => (key, Condition::Number(relation(word)?, number(value)?)),
        [key, word, value] => (key, Condition::Value(relation(word)?, value.as_bytes().to_vec())),
        _ => return Err(format!("no compare: {text}")),
    };
    Ok(Compare { key: text::key(key, shards)?, condition })
}

/// Parses an operation. `swap` is two operations, `nothing` is none. In a `cas`, `-` stands for an absent
/// key.
fn parse_ops(part: &str, shards: u16) -> Result<Vec<TxnOp>, String> {
    let words: Vec<&str> = part.split_whitespace().collect();
    let key = |word: &str| text::key(word, shards);
    let value = |word: &str| word.as_bytes().to_vec();
    Ok(match words[..] {
        ["nothing"] => Vec::new(),
        ["get", k] => vec![TxnOp::Get { key: key(k)? }],
        ["put", k, v] => vec![TxnOp::Put { key: key(k)?, value: value(v) }],
        ["append", k, v] => vec![TxnOp::Append { key: key(k)?, value: value(v) }],
        ["delete", k] => vec![TxnOp::Delete { key: key(k)? }],
        ["incr", k, by] => vec![TxnOp::Incr { key: key(k)?, by: number(by)? }],
        ["cas", k, old, new] => {
            let expected = (old != "-").then(|| value(old));
            vec![TxnOp::Cas { key: key(k)?, expected, value: value(new) }]
        }
        ["copy", k, from] => vec![TxnOp::Copy { key: key(k)?, from: key(from)? }],
        ["swap", a, b] => {
            let a = key(a)?;
            let b = key(b)?;
            vec![TxnOp::Copy { key: a.clone(), from: b.clone() }, TxnOp::Copy { key: b, from: a }]
        }
        _ => return Err(format!("no operation: {part}")),
    })
}

/// Parses a request on a single key.
pub(crate) fn parse_single(words: &[&str], shards: u16) -> Result<Op, String> {
    let text = words.join(" ");
    match parse_ops(&text, shards)?.pop() {
        Some(TxnOp::Put { key, value }) => Ok(Op::Put { key, value }),
        Some(TxnOp::Append { key, value }) => Ok(Op::Append { key, value }),
        Some(TxnOp::Delete { key }) => Ok(Op::Delete { key }),
        Some(TxnOp::Incr { key, by }) => Ok(Op::Incr { key, by }),
        Some(TxnOp::Cas { key, expected, value }) => Ok(Op::Cas { key, expected, value }),
        Some(TxnOp::Get { .. } | TxnOp::Copy { .. }) | None => Err(format!("no request: {text}")),
    }
}

/// Returns a request on a single key as an operation of a transaction.
pub(crate) fn single(op: &Op) -> Option<TxnOp> {
    match op.clone() {
        Op::Put { key, value } | Op::PutFor { key, value, .. } => Some(TxnOp::Put { key, value }),
        Op::Append { key, value } => Some(TxnOp::Append { key, value }),
        Op::Delete { key } => Some(TxnOp::Delete { key }),
        Op::Incr { key, by } => Some(TxnOp::Incr { key, by }),
        Op::Cas { key, expected, value } => Some(TxnOp::Cas { key, expected, value }),
        Op::Claim { key, value, .. } => Some(TxnOp::Cas { key, expected: None, value }),
        Op::Ack | Op::Txn(_) | Op::TxnSince(..) | Op::Expire { .. } => None,
    }
}

/// `put 0/a x`.
pub fn request(op: &Op, shards: u16) -> String {
    match op {
        Op::Txn(txn) | Op::TxnSince(_, txn) => format!("txn {}", transaction(txn, shards)),
        Op::PutFor { key, value, ttl_ms } => {
            format!("put {} {} for {ttl_ms}", full_key(key, shards), lossy(value))
        }
        Op::Claim { key, value, ttl_ms } => {
            format!("claim {} {} for {ttl_ms}", full_key(key, shards), lossy(value))
        }
        Op::Expire { key, ttl_ms } => {
            let when = ttl_ms.map_or("never".to_string(), |ttl_ms| format!("in {ttl_ms}"));
            format!("expire {} {when}", full_key(key, shards))
        }
        op => single(op).map_or("ack".to_string(), |op| operation(&op, shards)),
    }
}

fn operation(op: &TxnOp, shards: u16) -> String {
    let key = |key: &[u8]| full_key(key, shards);
    match op {
        TxnOp::Get { key: k } => format!("get {}", key(k)),
        TxnOp::Put { key: k, value } => format!("put {} {}", key(k), lossy(value)),
        TxnOp::Append { key: k, value } => format!("append {} {}", key(k), lossy(value)),
        TxnOp::Delete { key: k } => format!("delete {}", key(k)),
        TxnOp::Incr { key: k, by } => format!("incr {} {by}", key(k)),
        TxnOp::Cas { key: k, expected, value } => {
            let old = expected.as_deref().map_or("-".to_string(), lossy);
            format!("cas {} {old} {}", key(k), lossy(value))
        }
        TxnOp::Copy { key: k, from } => format!("copy {} {}", key(k), key(from)),
    }
}

fn transaction(txn: &Txn, shards: u16) -> String {
    let branch = |ops: &[TxnOp]| {
        if ops.is_empty() {
            "nothing".to_string()
        } else {
            ops.iter().map(|op| operation(op, shards)).collect::<Vec<_>>().join(", ")
        }
    };
    let sign =
        |relation: &Relation| RELATIONS.iter().find(|(_, r)| r == relation).map_or("", |(sign, _)| *sign);
    let compare = |compare: &Compare| {
        let condition = match &compare.condition {
            Condition::Present(true) => "present".to_string(),
            Condition::Present(false) => "absent".to_string(),
            Condition::Value(relation, value) => format!("{} {}", sign(relation), lossy(value)),
            Condition::Version(relation, version) => format!("{} v{version}", sign(relation)),
            Condition::Number(relation, value) => format!("number {} {value}", sign(relation)),
            // Scripts have no words for these.
            Condition::Deadline(_) | Condition::ThenKeepsDeadline { .. } => "deadline".to_string(),
            Condition::Large => "large".to_string(),
            Condition::Range { count, .. } => {
                count.map_or("pin".to_string(), |count| format!("count {count}"))
            }
            Condition::ThenExpires { held, ttl_ms } => {
                let time = ttl_ms.map_or("forever".to_string(), |ttl_ms| ttl_ms.to_string());
                format!("lives {time}{}", if *held { "" } else { " otherwise" })
            }
        };
        format!("{} {condition}", full_key(&compare.key, shards))
    };
    if txn.compares.is_empty() {
        return branch(&txn.then);
    }
    let compares: Vec<String> = txn.compares.iter().map(compare).collect();
    format!("if {} then {} else {}", compares.join(", "), branch(&txn.then), branch(&txn.otherwise))
}

/// `written length=1 v3`, `ran then [5 v3, number=7]`.
pub fn reply(reply: &Reply) -> String {
    match reply {
        Reply::Written { length, version } => format!("written length={length} v{version}"),
        Reply::Deleted { existed } => format!("deleted existed={existed}"),
        Reply::Refused(Refusal::WrongGroup { owner }) => text::wrong_group(*owner),
        Reply::Refused(refusal) => format!("refused: {refusal}"),
        Reply::Txn(reply) => {
            let TxnReply { held, results } = &**reply;
            let results: Vec<String> = results.iter().map(result).collect();
            format!("ran {} [{}]", if *held { "then" } else { "else" }, results.join(", "))
        }
        Reply::TxnFailed { op, error } => format!("failed at operation {op}: {error}"),
        Reply::Number { value, version } => format!("number={value} v{version}"),
        other => format!("{other:?}"),
    }
}

fn result(result: &TxnResult) -> String {
    match result {
        TxnResult::Value(Some((value, version))) => format!("{} v{version}", lossy(value)),
        TxnResult::Value(None) => "absent".to_string(),
        TxnResult::Written { length } => format!("length={length}"),
        TxnResult::Deleted { existed } => format!("existed={existed}"),
        TxnResult::Number { value } => format!("number={value}"),
        TxnResult::Copied { existed } => format!("copied={existed}"),
    }
}

/// `c1 #3 try 0.7`: the request, and the number that shard 0 gave to the attempt.
pub(crate) fn attempt(attempt: &Attempt) -> String {
    let age = &attempt.age;
    format!("{} {} try {}.{}", text::client(age.client), age.sequence, attempt.home.0, attempt.number)
}

/// The word for a command: its name, or `Ask` for a vote that only asks for the decision.
pub(crate) fn command_word(command: &TxnCommand) -> String {
    match command {
        TxnCommand::Vote { grant, .. } if grant.found.is_empty() => "Ask".to_string(),
        command => text::variant(command),
    }
}

/// The participant that a command is about.
pub(crate) fn participant(command: &TxnCommand) -> Option<ShardId> {
    match command {
        TxnCommand::Prepare { shard, .. }
        | TxnCommand::Vote { shard, .. }
        | TxnCommand::Refuse { shard, .. }
        | TxnCommand::Decide { shard, .. }
        | TxnCommand::Acked { shard, .. } => Some(*shard),
        TxnCommand::Expire { .. } => None,
    }
}

/// `Prepare shard 1 c1 #3 try 0.7`.
fn about(word: &str, command: &TxnCommand) -> String {
    let shard = participant(command).map_or(String::new(), |shard| format!("{shard} "));
    format!("{word} {shard}{}", attempt(&command.attempt()))
}

/// A command of one group to another.
pub(crate) fn command(command: &TxnCommand) -> String {
    let details = match command {
        TxnCommand::Prepare { keys, .. } => {
            let letter = |is: bool, letter| if is { letter } else { "" };
            let keys = keys.iter().map(|(key, access)| {
                format!("{} {}{}", text::name(key), letter(access.reads, "r"), letter(access.writes, "w"))
            });
            format!(" [{}]", keys.collect::<Vec<_>>().join(", "))
        }
        TxnCommand::Vote { grant, .. } => granted(grant),
        TxnCommand::Refuse { conflict, .. } => format!(": {conflict}"),
        TxnCommand::Decide { decision: is, .. } => decision(is),
        TxnCommand::Expire { .. } | TxnCommand::Acked { .. } => String::new(),
    };
    about(&command_word(command), command) + &details
}

/// The answer to a command.
pub(crate) fn answer(duty: &TxnDuty, answer: &TxnAnswer) -> String {
    let details = match answer {
        TxnAnswer::Granted(grant) => granted(grant),
        TxnAnswer::Refused(conflict) => format!(": {conflict}"),
        TxnAnswer::Decided(is) => decision(is),
        TxnAnswer::WrongGroup(owner) => format!(", {}", text::wrong_group(*owner)),
        TxnAnswer::Waiting | TxnAnswer::Undecided | TxnAnswer::Done | TxnAnswer::Later => String::new(),
    };
    about(&text::variant(answer), &duty.command) + &details
}

/// An answer that has no consequence.
pub(crate) fn answer_words(answer: &TxnAnswer) -> String {
    match answer {
        TxnAnswer::Waiting => "waits".to_string(),
        TxnAnswer::WrongGroup(owner) => text::wrong_group(*owner),
        other => text::variant(other).to_lowercase(),
    }
}

fn granted(grant: &PreparedVote) -> String {
    let found = grant.found.iter().map(|found| match found {
        // The highest bit says that the key expires.
        Some((value, version)) => format!("{} v{}", lossy(value), version & !(1 << 63)),
        None => "-".to_string(),
    });
    if grant.found.is_empty() {
        format!(" lock {}", grant.lock)
    } else {
        format!(" lock {} [{}]", grant.lock, found.collect::<Vec<_>>().join(", "))
    }
}

fn decision(decision: &Decision) -> String {
    let (lock, writes, expiries) = match decision {
        Decision::Commit { lock, writes } => (lock, writes, &[][..]),
        Decision::Install { lock, writes, expiries } => (lock, writes, &expiries[..]),
        Decision::Abort => return " abort".to_string(),
        Decision::Series { .. } => return decision.expand().iter().map(self::decision).collect(),
    };
    let write = |(key, value): &(Vec<u8>, Option<Vec<u8>>)| match value {
        Some(value) => format!("{}={}", text::name(key), lossy(value)),
        None => format!("{} gone", text::name(key)),
    };
    let expiry = |(key, expiry): &(Vec<u8>, Expiry)| match expiry {
        Expiry::Never => format!("{} expires never", text::name(key)),
        Expiry::Unchanged => format!("{} expires as before", text::name(key)),
        Expiry::In(ttl_ms) => format!("{} expires in {ttl_ms}", text::name(key)),
    };
    let changes: Vec<String> = writes.iter().map(write).chain(expiries.iter().map(expiry)).collect();
    format!(" commit lock {lock} [{}]", changes.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_read_as_they_are_written() {
        let same = [
            "get 0/a",
            "incr 0/a -5, incr 1/b 5",
            "if 0/a = 5, 1/b absent then put 0/a x else nothing",
            "if 0/a != v3, 0/b > x, 1/b present then append 1/b x, delete 0/a else cas 0/a - x, copy 0/b 1/b",
            "if 0/a number < 5 then put 0/a x else nothing",
            "if 0/a lives 50, 1/b lives forever otherwise then put 0/a x else get 1/b",
        ];
        for words in same {
            let read = parse(&words.split(' ').collect::<Vec<_>>(), 2);
            assert_eq!(read.map(|read| transaction(&read, 2)), Ok(words.to_string()));
        }
        for words in ["", "nothing", "dance 0/a", "if 0/a = 5 put 0/a x", "if 0/a then get 0/a", "incr 0/a x"]
        {
            assert!(parse(&words.split(' ').collect::<Vec<_>>(), 2).is_err(), "{words}");
        }
    }
}
