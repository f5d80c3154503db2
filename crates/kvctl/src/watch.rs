//! `watch`: prints the changes of keys as they happen, or runs a command for each of them.

use std::ffi::{OsStr, OsString};
use std::io::Write as _;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use client::{ErrorKind, Watch, WatchCursor, WatchEvent, WatchFrom, WatchKind, WatchOptions, WatchedKeys};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::time::{MissedTickBehavior, interval};

use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::files;
use crate::output::{self, Format, json_bytes, message, quoted};
use crate::process::exit_code;
use crate::records::escape;
use crate::shutdown::ShutdownSignals;
use crate::values::Key;

/// Begins the text of a cursor.
const CURSOR_MARK: &str = "w1.";
/// How often the position is printed or saved, if it has changed.
const CURSOR_EVERY: Duration = Duration::from_secs(1);
/// Size from which collected lines are written, in bytes.
const WRITE_BYTES: usize = 64 << 10;
/// Maximum size of a previous value in the environment of a command, in bytes.
const ENVIRONMENT_BYTES_MAX: usize = 64 << 10;

pub(crate) const HELP: &str = "\
Examples:
  kvctl watch users/                         prints each change of a key that begins so
  kvctl watch --exact config -- ./reload.sh  runs a command for each change, with the value on stdin
  kvctl watch jobs/ --from @jobs.cursor -- ./handle.sh

As text, a line is KIND TAB KEY TAB VALUE, with \\t \\n \\r \\\\ for those bytes. KIND is put, deleted or expired. If changes
are missing because the watch was away for too long, or with `--from start`, the lines from resync to synced list all
keys that exist.

COMMAND gets SYNOD_KIND, SYNOD_KEY, SYNOD_KEY_B64 and SYNOD_VERSION, and SYNOD_PREVIOUS with --previous. It runs for one
change after the other. If it fails, the watch ends with its exit code.";

/// Arguments of `watch`.
#[derive(clap::Args, Debug)]
pub(crate) struct WatchArgs {
    /// Watch the keys that begin with PREFIX [default: all keys]
    #[arg(default_value = "", hide_default_value = true, allow_negative_numbers = true)]
    prefix: Key,
    /// Watch only the key PREFIX, not those that begin with it
    #[arg(long, requires = "prefix")]
    exact: bool,
    /// Also show the value before each change
    #[arg(long)]
    previous: bool,
    /// Where to begin: now, start (with all keys that exist), a cursor that -o json printed, or @FILE, which keeps the
    /// cursor of this watch
    #[arg(long, value_name = "CURSOR", default_value = "now", value_parser = clap::value_parser!(OsString))]
    from: OsString,
    /// Program to run for each change, and its arguments
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub(crate) async fn run(args: &WatchArgs, context: &Context) -> Result<(), Failure> {
    let mut signals =
        ShutdownSignals::new().map_err(|error| Failure::local("cannot listen for signals", &error))?;
    let Key(prefix) = args.prefix.clone();
    let keys = if args.exact { WatchedKeys::Key(prefix) } else { WatchedKeys::Prefix(prefix) };
    let (from, file) = begin(&args.from)?;
    let options = WatchOptions { from, previous: args.previous };
    let watch = async { Ok::<_, Failure>(context.client().await?.watch(keys, options).await?) };
    let mut watch = tokio::select! {
        biased;
        () = signals.any() => return Err(Failure::silent(Exit::Interrupted)),
        watch = watch => watch?,
    };
    if !context.is_json() && output::progress_is_seen() {
        message("watching, until Ctrl-C");
    }
    let mut place = Place { file, is_json: context.is_json(), told: None, is_handling: false };
    place.tell(&watch)?;
    let done = follow(args, context, &mut watch, &mut place, &mut signals).await;
    if !place.is_handling {
        place.tell(&watch)?;
    }
    done
}

/// Reads where to begin, and the file that keeps the position.
fn begin(from: &OsStr) -> Result<(WatchFrom, Option<PathBuf>), Failure> {
    let cursor = |text: &str, place: String| {
        let bytes = text.trim().strip_prefix(CURSOR_MARK).and_then(|text| URL_SAFE_NO_PAD.decode(text).ok());
        let cursor = bytes.and_then(|bytes| WatchCursor::from_bytes(&bytes));
        cursor.map(WatchFrom::Cursor).ok_or_else(|| {
            Failure::usage("isn't the cursor of a watch")
                .at(place)
                .hint("--from now begins with the next change")
        })
    };
    match from.as_bytes() {
        b"now" => Ok((WatchFrom::Now, None)),
        b"start" => Ok((WatchFrom::Start, None)),
        [b'@', path @ ..] => {
            let path = PathBuf::from(OsString::from_vec(path.to_vec()));
            let from = match path.exists() {
                false => WatchFrom::Now,
                true => match files::text(&path)?.trim() {
                    "" => WatchFrom::Now,
                    text => cursor(text, files::shown(&path))?,
                },
            };
            Ok((from, Some(path)))
        }
        text => Ok((cursor(&String::from_utf8_lossy(text), quoted(text))?, None)),
    }
}

/// Handles events until a signal arrives, a command fails, or stdout is closed.
async fn follow(
    args: &WatchArgs,
    context: &Context,
    watch: &mut Watch,
    place: &mut Place,
    signals: &mut ShutdownSignals,
) -> Result<(), Failure> {
    let mut tick = interval(CURSOR_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_silent = false;
    loop {
        let event = tokio::select! {
            biased;
            () = signals.any() => return Err(Failure::silent(Exit::Interrupted)),
            _ = tick.tick() => {
                place.tell(watch)?;
                continue;
            }
            event = watch.next() => event,
        };
        let event = match event {
            Ok(event) => event,
            Err(error) if error.kind == ErrorKind::Unavailable => {
                if !std::mem::replace(&mut is_silent, true) {
                    message(format!("{error}; waiting for the cluster"));
                }
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        (is_silent, place.is_handling) = (false, true);
        if !args.command.is_empty() {
            Failure::of_command(run_command(&args.command, event).await?)?;
            place.is_handling = false;
            place.tell(watch)?;
            continue;
        }
        let (shown, failed) =
            with_ready_events(&event, watch, |event| shown(event, context.settings.output, args.previous))
                .await;
        let is_json = context.is_json();
        let written =
            output::beside(move || if is_json { output::data(&shown) } else { output::text(&shown) });
        tokio::select! {
            biased;
            () = signals.any() => return Err(Failure::silent(Exit::Interrupted)),
            written = written => written?,
        }
        place.is_handling = false;
        if let Some(error) = failed.filter(|error| error.kind != ErrorKind::Unavailable) {
            return Err(error.into());
        }
    }
}

/// Returns the lines of an event and of those that have arrived with it, and the error that followed them, if any. Each
/// write waits for another thread, so one write per line would fall behind busy writers.
async fn with_ready_events(
    first: &WatchEvent,
    watch: &mut Watch,
    line: impl Fn(&WatchEvent) -> Vec<u8>,
) -> (Vec<u8>, Option<client::Error>) {
    let mut lines = line(first);
    while lines.len() < WRITE_BYTES {
        tokio::select! {
            biased;
            event = watch.next() => match event {
                Ok(event) => lines.extend(line(&event)),
                Err(error) => return (lines, Some(error)),
            },
            () = std::future::ready(()) => break,
        }
    }
    (lines, None)
}

/// Says where the watch stands: in a file, or as JSON.
struct Place {
    file: Option<PathBuf>,
    is_json: bool,
    told: Option<WatchCursor>,
    /// Whether the last event hasn't been handled yet. It then comes again if the watch goes on later.
    is_handling: bool,
}

impl Place {
    /// Writes the position, if it has changed.
    fn tell(&mut self, watch: &Watch) -> Result<(), Failure> {
        let Some(cursor) = watch.cursor().filter(|cursor| self.told.as_ref() != Some(cursor)) else {
            return Ok(());
        };
        let text = cursor_text(&cursor);
        if let Some(path) = &self.file {
            replace(path, &text).map_err(|error| Failure::local(files::shown(path), &error))?;
        }
        if self.is_json {
            output::object(json!({ "kind": "cursor", "cursor": text }))?;
        }
        self.told = Some(cursor);
        Ok(())
    }
}

/// Formats a cursor for `--from`.
pub(crate) fn cursor_text(cursor: &WatchCursor) -> String {
    format!("{CURSOR_MARK}{}", URL_SAFE_NO_PAD.encode(cursor.to_bytes()))
}

/// Replaces a file, so that it always has a whole cursor.
pub(crate) fn replace(path: &Path, text: &str) -> std::io::Result<()> {
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    writeln!(file, "{text}")?;
    file.persist(path)?;
    Ok(())
}

fn word(kind: WatchKind) -> &'static str {
    match kind {
        WatchKind::Put => "put",
        WatchKind::Deleted => "deleted",
        WatchKind::Expired => "expired",
        WatchKind::Resync => "resync",
        WatchKind::Exists => "exists",
        WatchKind::Synced => "synced",
        _ => "other",
    }
}

/// Returns the line for an event.
fn shown(event: &WatchEvent, format: Format, with_previous: bool) -> Vec<u8> {
    let WatchEvent { kind, key, value, version, previous } = event;
    let has_value = matches!(kind, WatchKind::Put | WatchKind::Exists);
    let has_key = !matches!(kind, WatchKind::Resync | WatchKind::Synced);
    if format == Format::Json {
        let mut object = json!({ "kind": word(*kind) });
        if has_key {
            object["key"] = json_bytes(key);
            object["version"] = (*version).into();
        }
        if has_value {
            object["value"] = json_bytes(value);
        }
        if let Some(previous) = previous {
            object["previous"] = json!({ "value": json_bytes(&previous.value), "version": previous.version });
        }
        return format!("{}\n", output::versioned(object)).into_bytes();
    }
    let mut line = word(*kind).as_bytes().to_vec();
    let mut column = |bytes: &[u8]| {
        line.push(b'\t');
        escape(bytes, &mut line);
    };
    if has_key {
        column(key);
        column(value);
        if with_previous {
            column(previous.as_ref().map_or(&[], |previous| &previous.value));
        }
    }
    line.push(b'\n');
    line
}

/// Runs the command for an event, and returns its exit code.
async fn run_command(command: &[OsString], event: WatchEvent) -> Result<u8, Failure> {
    let failed = |error: &std::io::Error| Failure::local("cannot run the command", error);
    let [program, arguments @ ..] = command else { return Ok(0) };
    let WatchEvent { kind, key, value, version, previous } = event;
    let mut command = Command::new(program);
    command.args(arguments).env("SYNOD_KIND", word(kind)).env("SYNOD_VERSION", version.to_string());
    command.env("SYNOD_KEY_B64", STANDARD.encode(&key));
    // The environment can't contain zero bytes.
    let mut set = |name: &str, bytes: Vec<u8>| match bytes.contains(&0) || bytes.len() > ENVIRONMENT_BYTES_MAX
    {
        true => drop(command.env_remove(name)),
        false => drop(command.env(name, OsString::from_vec(bytes))),
    };
    set("SYNOD_KEY", key);
    if let Some(previous) = previous {
        set("SYNOD_PREVIOUS", previous.value);
    }
    let mut child = command.stdin(Stdio::piped()).spawn().map_err(|error| failed(&error))?;
    if let Some(mut stdin) = child.stdin.take() {
        // The command needn't read the value.
        let _unread = stdin.write_all(&value).await;
    }
    child.wait().await.map(exit_code).map_err(|error| failed(&error))
}

#[cfg(test)]
mod tests {
    use client::Versioned;

    use super::*;

    fn event(kind: WatchKind) -> WatchEvent {
        let previous = Some(Versioned { value: b"old".to_vec(), version: 3 });
        WatchEvent { kind, key: b"a\tb".to_vec(), value: b"1\n".to_vec(), version: 7, previous }
    }

    #[test]
    fn an_event_is_a_line() {
        let line =
            |event: &WatchEvent, format, previous| String::from_utf8(shown(event, format, previous)).unwrap();
        assert_eq!(line(&event(WatchKind::Put), Format::Text, false), "put\ta\\tb\t1\\n\n");
        assert_eq!(line(&event(WatchKind::Put), Format::Text, true), "put\ta\\tb\t1\\n\told\n");
        assert_eq!(line(&event(WatchKind::Resync), Format::Text, true), "resync\n");
        assert_eq!(
            line(&event(WatchKind::Deleted), Format::Json, true),
            "{\"v\":1,\"key\":\"a\\tb\",\"kind\":\"deleted\",\"previous\":{\"value\":\"old\",\"version\":3},\"version\":7}\n"
        );
    }

    #[test]
    fn a_watch_begins_where_it_is_told() {
        let from = |text: &str| begin(OsStr::new(text)).map_err(|failure| failure.report());
        assert_eq!(from("now"), Ok((WatchFrom::Now, None)));
        assert_eq!(from("start"), Ok((WatchFrom::Start, None)));
        assert!(from("w1.AAAA").unwrap_err().contains("isn't the cursor of a watch"));
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("cursor");
        let argument = format!("@{}", path.display());
        assert_eq!(from(&argument), Ok((WatchFrom::Now, Some(path.clone()))));
        replace(&path, "yesterday").unwrap();
        assert!(from(&argument).unwrap_err().contains("cursor: isn't the cursor of a watch"));
    }
}
