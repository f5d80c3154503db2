//! Splits a line of the shell into commands and words, with the usual quotes of shells.

use crate::failure::Failure;

/// Returns the commands of a line, separated by `;`, each as a list of words. Text in `'…'` is taken
/// literally, `"…"` and `\` work as in other shells, and `#` at the beginning of a word starts a comment.
pub(crate) fn split(line: &str) -> Result<Vec<Vec<String>>, Failure> {
    let texts = |words: Vec<Word>| words.into_iter().map(|word| word.text).collect();
    Ok(split_words(line)?.into_iter().map(texts).collect())
}

/// A word, and whether a part of it was in quotes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Word {
    pub(crate) text: String,
    pub(crate) is_quoted: bool,
}

/// Like [`split`], but also returns which words were quoted.
pub(crate) fn split_words(line: &str) -> Result<Vec<Vec<Word>>, Failure> {
    let mut commands = vec![Vec::new()];
    // `None` between words. A word may be empty (`""`).
    let mut word: Option<Word> = None;
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match c {
            '\'' | '"' => {
                let word = word.get_or_insert_default();
                word.is_quoted = true;
                read_quoted(&mut chars, c, &mut word.text)?;
            }
            '\\' => word.get_or_insert_default().text.extend(chars.next()),
            '#' if word.is_none() => break,
            ';' => {
                end_word(&mut commands, &mut word);
                commands.push(Vec::new());
            }
            c if c.is_whitespace() => end_word(&mut commands, &mut word),
            c => word.get_or_insert_default().text.push(c),
        }
    }
    end_word(&mut commands, &mut word);
    commands.retain(|words| !words.is_empty());
    Ok(commands)
}

fn read_quoted(chars: &mut std::str::Chars, quote: char, word: &mut String) -> Result<(), Failure> {
    loop {
        match chars.next() {
            None => return Err(Failure::usage(format!("a {quote} isn't closed"))),
            Some(c) if c == quote => return Ok(()),
            Some('\\') if quote == '"' => match chars.next() {
                Some(c @ ('"' | '\\')) => word.push(c),
                other => {
                    word.push('\\');
                    word.extend(other);
                }
            },
            Some(c) => word.push(c),
        }
    }
}

fn end_word(commands: &mut [Vec<Word>], word: &mut Option<Word>) {
    if let (Some(words), Some(word)) = (commands.last_mut(), word.take()) {
        words.push(word);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(line: &str, expected: &[&[&str]]) {
        assert_eq!(split(line).unwrap(), expected, "{line}");
    }

    #[test]
    fn words_and_commands() {
        check("", &[]);
        check("  ;; # nothing", &[]);
        check("put a b", &[&["put", "a", "b"]]);
        check(" get a;get b ; ", &[&["get", "a"], &["get", "b"]]);
        check("put a#b c # why", &[&["put", "a#b", "c"]]);
    }

    #[test]
    fn quotes_keep_what_they_hold() {
        check("put 'a b;c' \"d \\\"e\\\" \\n\"", &[&["put", "a b;c", "d \"e\" \\n"]]);
        check("put k ''", &[&["put", "k", ""]]);
        check(r"put a\ b\;c d'e'f", &[&["put", "a b;c", "def"]]);
        assert_eq!(split("get 'a").unwrap_err().exit(), crate::failure::Exit::Usage);
    }
}
