//! Prints help and usage errors of the command line parser, with hints for users of other stores.

mod hints;

use std::borrow::Cow;

use clap::CommandFactory as _;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::cli::{Cli, headings};
use crate::failure::{Exit, Failure};
use crate::output::{self, quoted};
use crate::settings::duration;

/// Prints the requested help or the usage error, and returns the exit code. `words` are the arguments.
pub(crate) fn print(error: clap::Error, words: &[String]) -> u8 {
    if words.is_empty() {
        output::message_raw(&headings::overview(&Cli::command(), "kvctl "));
        return Exit::Usage as u8;
    }
    if !error.use_stderr() {
        // A closed pipe is not a failure.
        let _ = error.print();
        return Exit::Done as u8;
    }
    output::message_raw(&text(error, words));
    Exit::Usage as u8
}

/// Returns the text of a usage error.
pub(crate) fn text(mut error: clap::Error, words: &[String]) -> String {
    let root = Cli::command();
    let unexpected = unexpected_word(&error, words);
    let understood = words.iter().take_while(|word| !is_unknown_command(&error, word));
    let (path, command) = command_in(&root, understood);
    if let Some(hint) = wait_hint(command, words) {
        return Failure::usage("--wait takes no value here").hint(hint).report();
    }
    if let Some(time) = unexpected.and(detached_wait_time(command, words)) {
        return Failure::usage("the time of --wait needs an equals sign")
            .hint(format!("use --wait={time}"))
            .report();
    }
    if let Some(word) = unexpected {
        if let Some(hint) = hints::find(&path, word) {
            let message = if error.kind() == ErrorKind::InvalidSubcommand {
                format!("there is no command `{}`", format!("{path} {word}").trim_start())
            } else {
                format!("unexpected argument {}", quoted(shortened(word).as_bytes()))
            };
            return Failure::usage(message).hint(hint).report();
        }
        correct_tips(&mut error, command, word, words);
    }
    let text = error.render().to_string().replacen("error: ", "error[USAGE]: ", 1);
    let mut text = without_values(text, &error);
    if error.kind() == ErrorKind::MissingRequiredArgument && matches!(path.as_str(), "put" | "append") {
        text.push_str(&format!("\nhint: - as the value reads stdin: `date | kvctl {path} KEY -`\n"));
    }
    text
}

fn is_unknown_command(error: &clap::Error, word: &str) -> bool {
    matches!(error.get(ContextKind::InvalidSubcommand), Some(ContextValue::String(unknown)) if unknown == word)
}

/// Returns the word that the parser didn't expect, as it was typed.
fn unexpected_word<'a>(error: &clap::Error, words: &'a [String]) -> Option<&'a str> {
    let mut words = words.iter().map(String::as_str);
    match (error.kind(), error.get(ContextKind::InvalidArg)) {
        // A surplus argument of `txn` is reported as a subcommand that conflicts with the file.
        (ErrorKind::InvalidSubcommand | ErrorKind::ArgumentConflict, _) => {
            words.find(|word| is_unknown_command(error, word))
        }
        // The parser reports `-recurse` as `-r`, and `--lease=1` as `--lease`.
        (ErrorKind::UnknownArgument, Some(ContextValue::String(reported))) => {
            let exact = words.clone().find(|word| word == reported);
            exact.or_else(|| words.find(|word| word.starts_with(reported.as_str())))
        }
        _ => None,
    }
}

/// Returns the command that these words select, with its path, such as `node drain`.
fn command_in<'a, 'b>(
    root: &'a clap::Command,
    words: impl Iterator<Item = &'b String>,
) -> (String, &'a clap::Command) {
    let mut path = Vec::new();
    let mut command = root;
    for word in words {
        if let Some(subcommand) = command.find_subcommand(word) {
            path.push(subcommand.get_name());
            command = subcommand;
        }
    }
    (path.join(" "), command)
}

/// Explains `--wait 30s` for the commands that have `--wait-timeout`.
fn wait_hint(command: &clap::Command, words: &[String]) -> Option<String> {
    command.get_arguments().find(|flag| flag.get_long() == Some("wait-timeout"))?;
    let separate = words.windows(2).filter(|pair| pair[0] == "--wait").map(|pair| pair[1].as_str());
    let mut values = separate.chain(words.iter().filter_map(|word| word.strip_prefix("--wait=")));
    let time = values.find(|value| duration(value).is_ok())?;
    Some(format!("use --wait --wait-timeout {}", time.trim()))
}

/// Returns the time in `--wait 30s`, for a command that takes `--wait=30s`.
fn detached_wait_time<'a>(command: &clap::Command, words: &'a [String]) -> Option<&'a str> {
    command.get_arguments().find(|flag| flag.get_long() == Some("wait") && flag.is_require_equals_set())?;
    let own = words.split(|word| word == "--").next()?;
    own.windows(2).find(|pair| pair[0] == "--wait" && duration(&pair[1]).is_ok()).map(|pair| pair[1].as_str())
}

/// Replaces the parser's tips, which are often far-fetched, by those that are likely to be right.
fn correct_tips(error: &mut clap::Error, command: &clap::Command, word: &str, words: &[String]) {
    error.remove(ContextKind::SuggestedSubcommand);
    if error.kind() == ErrorKind::InvalidSubcommand {
        let visible = command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set());
        let names: Vec<&str> = visible.map(clap::Command::get_name).collect();
        let same = command.find_subcommand(word.to_ascii_lowercase()).map(clap::Command::get_name);
        let similar = names.into_iter().filter(|name| same.map_or(is_typo_of(word, name), |it| it == *name));
        let similar: Vec<String> = similar.map(str::to_owned).collect();
        if !similar.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(similar));
        }
    }
    if let Some(ContextValue::String(flag)) = error.get(ContextKind::SuggestedArg) {
        let typed = word.split('=').next().unwrap_or(word);
        if !is_typo_of(typed.trim_start_matches('-'), flag.trim_start_matches('-')) {
            error.remove(ContextKind::SuggestedArg);
        }
    }
    if !is_missing_value(word, words) {
        error.remove(ContextKind::Suggested);
    }
}

/// Whether `typed` is probably a misspelling or an abbreviation of `name`.
fn is_typo_of(typed: &str, name: &str) -> bool {
    let typed = typed.to_ascii_lowercase();
    let edits_max = if typed.len() < 7 { 1 } else { 2 };
    let is_abbreviation = typed.len() >= 3 && name.starts_with(&typed);
    is_abbreviation
        || (typed.len().abs_diff(name.len()) <= edits_max && strsim::osa_distance(&typed, name) <= edits_max)
}

/// Whether a word that looks like a flag is a value that the command needs, so that `--` before it would help.
fn is_missing_value(word: &str, words: &[String]) -> bool {
    let parses_with = |replacement: &[&str]| {
        let (before, rest) = words.split_at(words.iter().position(|it| it == word).unwrap_or(words.len()));
        let line = ["kvctl"].into_iter().chain(before.iter().map(String::as_str));
        let line = line.chain(replacement.iter().copied()).chain(rest.iter().skip(1).map(String::as_str));
        Cli::command().try_get_matches_from(line).is_ok()
    };
    parses_with(&["--", word]) && !parses_with(&[])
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

    fn refused(words: &[&str]) -> clap::Error {
        Cli::try_parse_from([&["kvctl"], words].concat()).unwrap_err()
    }

    fn report(line: &str) -> String {
        let words: Vec<&str> = line.split(' ').collect();
        text(refused(&words), &line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn mistakes_get_the_right_hint() {
        for (line, part) in [
            ("DECR visits", "incr KEY -1"),
            ("-o json snapshot save f", "kvctl backup create"),
            ("compact 5", "automatically"),
            ("rename a b", "copy OLD NEW"),
            ("set a 1 EX 10", "--ttl 10s"),
            ("put a 1 --lease=1234", "--ttl 10s"),
            ("node add 4", "no command `node add`"),
            ("kill 1", "kvctl fault kill n1"),
            ("kv get a", "leave out `kv`"),
            ("delete -recurse a/", "del --prefix"),
            ("member list -w table", "-o json"),
            ("node drain n1 --wait 30s", "--wait --wait-timeout 30s"),
            ("group leave g3 --wait=1m", "--wait --wait-timeout 1m"),
            ("lock a --wait 10s -- true", "--wait=10s"),
            ("lock --wait 10s a -- true", "--wait=10s"),
            ("gett a", "'get'"),
            ("SET a 1", "'put'"),
            ("node lsit", "'list'"),
            ("scan --key-only", "'--keys-only'"),
            ("put k --v", "'-- --v'"),
        ] {
            assert!(report(line).contains(part), "{line}: {}", report(line));
        }
    }

    #[test]
    fn far_fetched_tips_are_left_out() {
        for line in ["replicaof a", "catalog", "node save", "member update", "del a --force", "get a --order"]
        {
            let report = report(line);
            assert!(!report.contains("tip:"), "{line}: {report}");
            assert!(!report.contains("hint:"), "{line}: {report}");
        }
    }

    #[test]
    fn an_error_shows_only_the_beginning_of_a_long_value() {
        let key = "-----BEGIN PRIVATE KEY-----\nMIIEvQIBADANBg\n-----END PRIVATE KEY-----";
        let error = refused(&["put", "tls/key", key]);
        let text = without_values(error.render().to_string(), &error);
        assert!(!text.contains("MIIE"), "{text}");
        assert!(text.contains("-----BEGIN P…"), "{text}");
        let error = refused(&["bench", "--value-bytes", "9999999999"]);
        assert!(without_values(error.render().to_string(), &error).contains("--value-bytes <N>"));
        let error = refused(&["get", "a", "--colour"]);
        assert!(without_values(error.render().to_string(), &error).contains("--colour"));
    }
}
