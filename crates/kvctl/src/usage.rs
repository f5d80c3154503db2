//! Prints help and usage errors of the command line parser, with hints for users of other stores.

use std::borrow::Cow;

use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::failure::{Exit, Failure};
use crate::output;

/// Commands of etcdctl, redis-cli and consul, with their equivalents in `kvctl`.
const ELSEWHERE: [(&[&str], &str); 15] = [
    (&["decr", "decrby"], "`kvctl incr KEY -1` subtracts from a number"),
    (&["incrby"], "`kvctl incr KEY N` adds to a number"),
    (&["exists"], "`kvctl get KEY` ends with exit code 3 if the key is absent"),
    (&["mset"], "`kvctl mput KEY=VALUE KEY=VALUE` writes several keys"),
    (&["ls", "keys"], "`kvctl scan --keys-only PREFIX` lists keys"),
    (&["kv"], "leave out `kv`: `kvctl get KEY`, `kvctl put KEY VALUE`"),
    (&["endpoint", "ping"], "`kvctl health` tells whether the cluster works, `kvctl status` shows its nodes"),
    (
        &["members", "info", "dbsize", "alarm"],
        "`kvctl status` shows nodes and groups, and what is wrong with them",
    ),
    (
        &["snapshot", "save", "bgsave", "dump"],
        "`kvctl backup create FILE` saves the cluster; `kvctl export` prints its records",
    ),
    (&["restore"], "`kvctl import FILE` reads what `kvctl export` wrote"),
    (&["flushall", "flushdb"], "`kvctl del --prefix PREFIX` removes all keys that begin so"),
    (
        &["setnx"],
        "`kvctl cas --absent KEY VALUE` writes a key only if it is absent; `kvctl lock` takes a lock",
    ),
    (&["unlock"], "`kvctl lock NAME -- COMMAND` frees the lock when the command has ended"),
    (
        &["lease", "setex", "pttl"],
        "`kvctl put --ttl 10s KEY VALUE` writes a key that expires; `kvctl ttl KEY` shows when",
    ),
    (
        &["subscribe", "psubscribe", "monitor"],
        "`kvctl watch PREFIX` prints the changes of keys; `kvctl trace` follows the log of the groups",
    ),
];

/// Returns the equivalent of a command of another store.
fn elsewhere(word: &str) -> Option<&'static str> {
    let word = word.to_ascii_lowercase();
    ELSEWHERE.iter().find(|(words, _)| words.contains(&word.as_str())).map(|(_, hint)| *hint)
}

/// Prints the requested help or the usage error, and returns the exit code.
pub(crate) fn tell(error: &clap::Error) -> u8 {
    if !error.use_stderr() {
        // A closed pipe is not a failure.
        let _ = error.print();
        return Exit::Done as u8;
    }
    output::message_raw(&text(error));
    Exit::Usage as u8
}

/// Returns the text of a usage error.
pub(crate) fn text(error: &clap::Error) -> String {
    if let Some(failure) = foreign_command(error) {
        return failure.report();
    }
    let text = error.render().to_string().replacen("error: ", "error[USAGE]: ", 1);
    let mut text = without_values(text, error);
    if error.kind() == ErrorKind::MissingRequiredArgument && text.contains("<VALUE>") {
        text.push_str("\nhint: - as the value reads stdin: `date | kvctl put KEY -`\n");
    }
    text
}

fn foreign_command(error: &clap::Error) -> Option<Failure> {
    let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) else { return None };
    let of_member = error.get(ContextKind::Usage).is_some_and(|usage| usage.to_string().contains("member"));
    let hint = if of_member && word == "list" { elsewhere("members") } else { elsewhere(word) };
    hint.map(|hint| Failure::usage(format!("there is no command `{word}`")).hint(hint))
}

/// Shortens long values in an error. The parser repeats an argument that it doesn't understand up to three
/// times, and a value may be a secret. Its beginning is enough to find it.
fn without_values(mut text: String, error: &clap::Error) -> String {
    for kind in [ContextKind::InvalidArg, ContextKind::InvalidValue] {
        if let Some(ContextValue::String(value)) = error.get(kind)
            && let Cow::Owned(short) = shortened(value)
        {
            text = text.replace(value.as_str(), &short);
        }
    }
    text
}

fn shortened(value: &str) -> Cow<'_, str> {
    const SHOWN: usize = 12;
    // The names of arguments end with a part in <>.
    let is_short = value.chars().count() <= 3 * SHOWN && !value.contains(char::is_whitespace);
    if is_short || value.ends_with('>') {
        return Cow::Borrowed(value);
    }
    let start: String = value.chars().take(SHOWN).take_while(|c| !c.is_control()).collect();
    Cow::Owned(format!("{start}…"))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::cli::Cli;

    fn refused(words: &[&str]) -> clap::Error {
        Cli::try_parse_from([&["kvctl"], words].concat()).unwrap_err()
    }

    #[test]
    fn commands_of_other_stores_are_explained() {
        let hint = |words: &[&str]| foreign_command(&refused(words)).map(|failure| failure.report());
        for (words, part) in [
            (&["decr", "visits"][..], "incr KEY -1"),
            (&["DECR", "visits"], "incr KEY -1"),
            (&["endpoint", "health"], "kvctl health"),
            (&["snapshot", "save", "f"], "kvctl export"),
            (&["mset", "a", "1"], "kvctl mput"),
        ] {
            let hint = hint(words).unwrap_or_else(|| panic!("no hint for {words:?}"));
            assert!(hint.contains(part), "{words:?}: {hint}");
        }
        assert!(hint(&["gett", "a"]).is_none(), "the parser knows better");
    }

    #[test]
    fn an_error_shows_only_the_beginning_of_a_long_value() {
        let key = "-----BEGIN PRIVATE KEY-----\nMIIEvQIBADANBg\n-----END PRIVATE KEY-----";
        let error = refused(&["put", "tls/key", key]);
        let text = without_values(error.render().to_string(), &error);
        assert!(!text.contains("MIIE") && text.contains("-----BEGIN P…"), "{text}");
        let error = refused(&["bench", "--value-bytes", "9999999999"]);
        assert!(without_values(error.render().to_string(), &error).contains("--value-bytes <N>"));
        let error = refused(&["get", "a", "--colour"]);
        assert!(without_values(error.render().to_string(), &error).contains("--colour"));
    }
}
