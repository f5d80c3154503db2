//! Writes data to stdout and messages to stderr. Neither panics when its reader is gone.

use std::fmt;
use std::io::{self, IsTerminal as _, Write as _};
use std::ops::{Deref, DerefMut};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use comfy_table::{Color, ContentArrangement, presets};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use serde_json::{Value, json};
pub use textfile::units::plural;

use crate::failure::Failure;

/// The format of results.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object with "v":1; stable, for scripts.
    Json,
    /// Only the bytes of the value (get); the same as text for other commands.
    Raw,
}

/// Writes bytes to stdout.
pub fn data(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes)?;
    Ok(stdout.flush()?)
}

/// Writes user data in text form to stdout. On a terminal, control characters are escaped: a stored value
/// could move the cursor, clear the screen or do worse.
pub fn text(bytes: &[u8]) -> Result<(), Failure> {
    if io::stdout().is_terminal() { data(visible(bytes).as_bytes()) } else { data(bytes) }
}

/// Escapes all control characters except line feeds and tabs, and all bytes that aren't UTF-8.
fn visible(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\n' | '\t' => text.push(c),
                c if c.is_control() && c.is_ascii() => text.push_str(&format!("\\x{:02x}", u32::from(c))),
                c if c.is_control() => text.extend(c.escape_unicode()),
                c => text.push(c),
            }
        }
        chunk.invalid().iter().for_each(|byte| text.push_str(&format!("\\x{byte:02x}")));
    }
    text
}

/// Writes a line to stdout.
pub fn line(text: impl AsRef<str>) -> Result<(), Failure> {
    data(format!("{}\n", text.as_ref()).as_bytes())
}

/// Writes a JSON object on one line to stdout, with `"v":1` as its first field.
pub fn object(value: impl Serialize) -> Result<(), Failure> {
    line(versioned(value))
}

/// Returns the text of a JSON object, with `"v":1` as its first field.
pub fn versioned(value: impl Serialize) -> String {
    let text = json!(value).to_string();
    match text.strip_prefix('{') {
        Some("}") => "{\"v\":1}".to_owned(),
        Some(fields) => format!("{{\"v\":1,{fields}"),
        None => format!("{{\"v\":1,\"value\":{text}}}"),
    }
}

/// Writes a failure to stderr as text or JSON, and returns its exit code.
pub fn failure(failure: &Failure, format: Format) -> u8 {
    match failure.json().filter(|_| format == Format::Json) {
        Some(json) => message(versioned(json)),
        None => message_raw(&failure.report()),
    }
    failure.exit_code()
}

/// Writes a message line to stderr.
pub fn message(text: impl AsRef<str>) {
    message_raw(&format!("{}\n", text.as_ref()));
}

/// Writes text to stderr without changes.
pub fn message_raw(text: &str) {
    // If this fails, there is nowhere to report it.
    let _ = io::stderr().write_all(text.as_bytes());
}

/// Writes in a background thread, because the reader of the output may block while signals must still be
/// handled. If the future is dropped, the thread continues, but it doesn't keep the process alive.
pub async fn write_in_background(
    write: impl FnOnce() -> Result<(), Failure> + Send + 'static,
) -> Result<(), Failure> {
    let (sender, written) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        // The caller may have stopped waiting.
        let _ = sender.send(write());
    });
    written.await.unwrap_or(Ok(()))
}

/// Writes a message line to stderr, but waits only briefly if its reader is slow.
pub async fn message_in_background(text: String) {
    let written = write_in_background(move || {
        message(text);
        Ok(())
    });
    let _late = tokio::time::timeout(Duration::from_millis(200), written).await;
}

/// Whether a user can type commands. This is false for a background job, because the terminal would stop it.
pub fn has_terminal() -> bool {
    let foreground = rustix::termios::tcgetpgrp(io::stdin());
    io::stdout().is_terminal() && foreground.is_ok_and(|group| Some(group) == crate::job_control::own_group())
}

/// Whether a user would see a progress bar.
pub fn progress_is_seen() -> bool {
    io::stderr().is_terminal()
}

/// Shows the time and a message while a command waits, if a user would see them.
pub fn spinner() -> ProgressBar {
    if !progress_is_seen() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new_spinner();
    if let Ok(style) = ProgressStyle::with_template("{elapsed}  {wide_msg}") {
        bar.set_style(style);
    }
    bar
}

/// Converts bytes to JSON: a string, or `{"b64":"…"}` if they aren't UTF-8.
pub fn json_bytes(bytes: &[u8]) -> Value {
    match std::str::from_utf8(bytes) {
        Ok(text) => Value::from(text),
        Err(_) => json!({ "b64": STANDARD.encode(bytes) }),
    }
}

/// Quotes bytes for a message. Unprintable characters are escaped, and long values are cut off.
pub fn quoted(bytes: &[u8]) -> String {
    const SHOWN: usize = 60;
    let text = bytes[..bytes.len().min(SHOWN)].escape_ascii().to_string();
    let more = if bytes.len() > SHOWN { "…" } else { "" };
    match std::str::from_utf8(bytes) {
        Ok(whole) if whole.len() <= SHOWN && !whole.contains(char::is_control) => format!("\"{whole}\""),
        _ => format!("\"{text}{more}\""),
    }
}

/// Formats bytes in hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A table whose lines end with their text. Padding would wrap into blank rows if any row is wider than the terminal.
pub struct Table(comfy_table::Table);

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.trim_fmt())
    }
}

impl Deref for Table {
    type Target = comfy_table::Table;

    fn deref(&self) -> &comfy_table::Table {
        &self.0
    }
}

impl DerefMut for Table {
    fn deref_mut(&mut self) -> &mut comfy_table::Table {
        &mut self.0
    }
}

/// Creates an empty table in the style of all tables.
pub fn table<T: Into<comfy_table::Row>>(header: T) -> Table {
    let mut table = comfy_table::Table::new();
    if !is_colored() {
        table.force_no_tty();
    }
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    // Padding inside of a color's escape sequences couldn't be trimmed.
    table.style_text_only();
    table.set_header(header);
    Table(table)
}

/// Whether stdout supports colors and the user hasn't disabled them.
fn is_colored() -> bool {
    let set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    io::stdout().is_terminal()
        && !set("NO_COLOR")
        && std::env::var_os("TERM").is_none_or(|term| term != "dumb")
}

/// Colors a text for stdout, if colors are enabled.
pub fn painted(text: &str, color: Color) -> String {
    let code = match color {
        Color::Red => 31,
        Color::Green => 32,
        _ => 33,
    };
    if is_colored() { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
}

/// Formats a size, such as 1536 as `1.5 KiB`.
pub fn human_bytes(bytes: u64) -> String {
    let mut value = bytes as f64;
    let mut unit = "B";
    for larger in ["KiB", "MiB", "GiB", "TiB"] {
        if value < 1024.0 {
            break;
        }
        value /= 1024.0;
        unit = larger;
    }
    if unit == "B" { format!("{bytes} B") } else { format!("{value:.1} {unit}") }
}

/// Formats a duration, such as 3,725 s as `1h02m`.
pub fn human_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    match seconds {
        0..60 => format!("{:.1}s", duration.as_secs_f64()),
        60..3600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{}h{:02}m", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{}d{:02}h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_object_says_its_version_first() {
        assert_eq!(versioned(json!({"a": 1})), r#"{"v":1,"a":1}"#);
        assert_eq!(versioned(json!({})), r#"{"v":1}"#);
    }

    #[test]
    fn bytes_that_are_not_text_are_base64() {
        assert_eq!(json_bytes("é\n".as_bytes()), json!("é\n"));
        assert_eq!(json_bytes(&[0xff, 0]), json!({"b64": "/wA="}));
    }

    #[test]
    fn a_terminal_gets_no_control_characters() {
        assert_eq!(visible("é\t1\n".as_bytes()), "é\t1\n");
        assert_eq!(visible(b"\x1b[2J\r\x07\xff"), "\\x1b[2J\\x0d\\x07\\xff");
        assert_eq!(visible("\u{9b}2J".as_bytes()), "\\u{9b}2J");
    }

    #[test]
    fn the_lines_of_a_table_have_no_trailing_padding() {
        let mut table = table(["slot", "entry"]);
        table.add_row(["1", "a long entry"]);
        table.add_row(["2", ""]);
        assert_eq!(table.to_string(), " slot  entry\n 1     a long entry\n 2");
    }

    #[test]
    fn numbers_for_people() {
        assert_eq!([plural(0, "key"), plural(1, "key"), plural(2, "key")], ["0 keys", "1 key", "2 keys"]);
        assert_eq!(human_bytes(1023), "1023 B");
        assert_eq!(human_bytes(1536), "1.5 KiB");
        assert_eq!(human_bytes(64 << 20), "64.0 MiB");
        assert_eq!(human_duration(Duration::from_millis(1_250)), "1.2s");
        assert_eq!(human_duration(Duration::from_secs(3_725)), "1h02m");
    }

    #[test]
    fn quoted_bytes_stay_on_one_line() {
        assert_eq!(quoted(b"key"), "\"key\"");
        assert_eq!(quoted("é".as_bytes()), "\"é\"");
        assert_eq!(quoted(b"a\nb\xff"), "\"a\\nb\\xff\"");
        assert!(quoted(&[b'x'; 100]).ends_with("…\""));
    }
}
