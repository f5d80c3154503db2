//! Stores the commands of the shell in a file, one per line.
//!
//! The format is that of `rustyline`. Its own functions aren't used, because they empty the file when the
//! disk is full or the file system has no locks.

use std::fs;
use std::io;
use std::path::Path;

use cmdline::durable;

const FIRST_LINE: &str = "#V2\n";

/// Returns the stored commands, or none if the file can't be read.
pub(super) fn load(path: &Path) -> Vec<String> {
    let bytes = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let unescape = |line: &str| {
        let parts: Vec<String> = line.split("\\\\").map(|part| part.replace("\\n", "\n")).collect();
        parts.join("\\")
    };
    text.strip_prefix(FIRST_LINE).unwrap_or(&text).lines().map(unescape).collect()
}

/// Replaces the stored commands. They may contain secrets, so only the owner can read them.
pub(super) fn save<'a>(path: &Path, commands: impl Iterator<Item = &'a String>) -> io::Result<()> {
    let mut text = FIRST_LINE.to_owned();
    for command in commands {
        text += &command.replace('\\', "\\\\").replace('\n', "\\n");
        text.push('\n');
    }
    if let Some(directory) = path.parent() {
        durable::create_private_dir(directory)?;
    }
    durable::replace(path, text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_come_back_as_they_were_typed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("synod/history");
        assert!(load(&path).is_empty());
        let commands = ["get a", "put a '\\n\\\n\\\\n'"].map(String::from);
        save(&path, commands.iter()).unwrap();
        assert_eq!(load(&path), commands);
    }
}
