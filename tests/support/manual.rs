//! Runs the commands on a page of the manual.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use rustix::process::{Pid, Signal, kill_process_group};

/// The text of all code blocks with a language.
pub fn blocks(page: &str, language: &str) -> String {
    page.split("```").filter_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).collect()
}

/// Runs a script in a directory. Its output must have the lines of the page's `text` blocks, in order.
///
/// # Panics
/// If a command fails, or a line is missing.
pub fn run(page: &str, script: &str, dir: &Path) {
    let log = fs::File::create(dir.join("output")).expect("the directory is writable");
    let mut shell = Command::new("timeout");
    shell.args(["600", "bash", "-ec", script]).current_dir(dir).process_group(0);
    shell.env("PATH", format!("{}:{}", crate::binaries().display(), env::var("PATH").unwrap_or_default()));
    shell.env("KVCTL_TIMEOUT", "60s").stdout(log.try_clone().expect("a free descriptor")).stderr(log);
    let mut shell = shell.spawn().expect("bash starts");
    let status = shell.wait().expect("bash is a child process");
    let _gone = kill_process_group(Pid::from_child(&shell), Signal::KILL);
    let output = fs::read_to_string(dir.join("output")).expect("the output is text");
    assert!(status.success(), "{output}");
    let mut lines = output.lines();
    for expected in blocks(page, "text").lines() {
        assert!(lines.any(|line| line.starts_with(expected.trim_end_matches('…'))), "{expected}\n{output}");
    }
}
