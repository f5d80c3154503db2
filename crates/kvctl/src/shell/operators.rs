//! Explains that the shell has no pipes and redirections. Their signs are ordinary characters of keys and values.

use super::words::Word;
use crate::cli::Command;
use crate::failure::Failure;
use crate::output::{message, quoted};

const SIGNS: [&str; 9] = ["|", "||", "&&", "&", "<", ">", ">>", "2>", "2>&1"];
const NO_PIPES: &str = "this shell has no pipes or redirections";

/// Refuses a command with an operator of other shells, or warns if it has a harmless meaning here. `command` is `None`
/// if the words are no valid command.
pub(super) fn check(words: &[Word], command: Option<&Command>) -> Result<(), Failure> {
    let is_operator = |word: &&Word| {
        word.is_plain() && (SIGNS.contains(&word.text.as_str()) || word.text.starts_with(['|', '>']))
    };
    let joined = words.first().filter(|verb| verb.text.contains(['|', '>']));
    let Some(word) = joined.or(words.iter().find(is_operator)) else { return Ok(()) };
    let sign = quoted(word.text.as_bytes());
    // `del a > log` would also delete the key `log`.
    let deletes_more =
        matches!(command, Some(Command::Del(_))) && words[1] != *word && words.last() != Some(word);
    if command.is_none() || deletes_more {
        return Err(Failure::usage(NO_PIPES).hint(format!(
            "run kvctl in your own shell for that; if {sign} is a key or value, put it in quotes"
        )));
    }
    message(format!("warning: {NO_PIPES}, so {sign} is an argument"));
    Ok(())
}
