//! `watch`: prints the changes of keys as they happen, or runs a command for each of them.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bulk::records::escape;
use client::{ErrorKind, Watch, WatchCursor, WatchEvent, WatchFrom, WatchKind, WatchOptions, WatchedKeys};
use cmdline::durable;
use connections::context::Context;
use connections::shutdown::ShutdownSignals;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::unix::pipe;
use tokio::time::{MissedTickBehavior, interval, sleep};

use crate::commands::values::Key;
use crate::commands::wildcard;
use crate::failure::{Exit, Failure};
use crate::files;
use crate::output::{self, Format, json_bytes, message, quoted};
use crate::supervisor::{self, Ended, Job};

/// Begins the text of a cursor.
const CURSOR_MARK: &str = "w1.";
/// Interval at which the position is printed or saved, if it has changed.
const CURSOR_EVERY: Duration = Duration::from_secs(1);
/// Interval at which the watch checks whether its output still has a reader.
const READER_EVERY: Duration = Duration::from_millis(200);
/// Pause after a temporary error.
const RETRY: Duration = Duration::from_millis(200);
/// Size from which collected lines are written, in bytes.
const WRITE_BYTES: usize = 64 << 10;
/// The hint for a file whose cursor can't be used.
const FILE_HINT: &str = "write the word start into the file to begin with all keys that exist, or remove the file to skip the changes since its last use";
/// Maximum size of a previous value in the environment of a command, in bytes.
const ENVIRONMENT_BYTES_MAX: usize = 64 << 10;

pub(crate) const HELP: &str = "\
Examples:
  kvctl watch users/                         prints each change with this prefix
  kvctl watch --exact config -- ./reload.sh  runs a command for each change
  kvctl watch jobs/ --from @jobs.cursor -- ./handle.sh
  kvctl watch --exact ready --count 1        waits for one change

As text, a line is KIND TAB KEY TAB VALUE, with \\t \\n \\r \\\\ for those
bytes. KIND is put, deleted or expired. If changes are missing because the watch
was away for too long, or with `--from start`, the lines from resync to synced
list all keys that exist.

COMMAND gets the value on stdin, SYNOD_KIND, SYNOD_KEY, SYNOD_KEY_B64 and
SYNOD_VERSION, and SYNOD_PREVIOUS with --previous. It runs for one change after
the other. If it fails, the watch ends with its exit code.";

/// Arguments of `watch`.
#[derive(clap::Args, Debug)]
pub(crate) struct WatchArgs {
    /// Watch the keys that begin with PREFIX [default: all keys]
    #[arg(default_value = "", hide_default_value = true, allow_negative_numbers = true)]
    prefix: Key,
    /// The same as PREFIX
    #[arg(long = "prefix", value_name = "PREFIX", num_args = 0..=1, conflicts_with = "exact")]
    prefix_flag: Option<Option<Key>>,
    /// End after N changes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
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
    let Key(prefix) = match &args.prefix_flag {
        Some(Some(_)) if !args.prefix.0.is_empty() => {
            return Err(Failure::usage("a watch has only one prefix"));
        }
        Some(Some(prefix)) => prefix.clone(),
        // As in etcdctl, the flag may follow the prefix.
        Some(None) | None => args.prefix.clone(),
    };
    if let Some(program) = args.command.first() {
        supervisor::check(program, context.settings.output)?;
    }
    wildcard::warn(&prefix);
    let keys = if args.exact { WatchedKeys::Key(prefix) } else { WatchedKeys::Prefix(prefix) };
    let (from, file) = begin(&args.from)?;
    let options = WatchOptions { from, previous: args.previous };
    let mut watch = tokio::select! {
        biased;
        () = signals.any() => return Err(Failure::silent(Exit::Interrupted)),
        watch = open(&keys, &options, context) => watch.map_err(|failure| match &file {
            // The cursor belongs to other keys.
            Some(path) if failure.exit() == Exit::Usage && matches!(options.from, WatchFrom::Cursor(_)) => {
                failure.at(files::shown(path)).hint(FILE_HINT)
            }
            _ => failure,
        })?,
    };
    if !context.is_json() && output::progress_is_seen() {
        message("watching, until Ctrl-C");
    }
    let mut cursor_store = CursorStore { file, is_json: context.is_json(), saved: None, is_handling: false };
    cursor_store.save(&watch)?;
    let done = follow(args, context, &mut watch, &mut cursor_store, &mut signals).await;
    if !cursor_store.is_handling {
        cursor_store.save(&watch)?;
    }
    done
}

/// Begins the watch. Waits while the cluster is unavailable, but not if no node can be reached at all.
async fn open(keys: &WatchedKeys, options: &WatchOptions, context: &Context) -> Result<Watch, Failure> {
    let client = context.client().await?;
    let mut outage = Outage::default();
    loop {
        match client.watch(keys.clone(), options.clone()).await {
            Ok(watch) => return Ok(watch),
            Err(error) => outage.wait_out(error).await?,
        }
    }
}

/// A series of temporary errors. Only the first one is printed.
#[derive(Default)]
struct Outage {
    is_printed: bool,
}

impl Outage {
    /// Pauses after a temporary error, and returns any other.
    async fn wait_out(&mut self, error: client::Error) -> Result<(), Failure> {
        if !is_temporary(&error) {
            return Err(error.into());
        }
        if !std::mem::replace(&mut self.is_printed, true) {
            message(format!("{error}; waiting for the cluster"));
        }
        sleep(RETRY).await;
        Ok(())
    }
}

/// Whether waiting helps. It doesn't for a watch that is too slow for its keys.
fn is_temporary(error: &client::Error) -> bool {
    error.is_throttled() || error.is_temporary() && error.kind != ErrorKind::Busy
}

/// Parses the start of the watch, and the file that keeps its cursor.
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
            if path.as_os_str().is_empty() {
                return Err(Failure::usage("the file name after @ is missing: is a variable unset?"));
            }
            if !path.try_exists().map_err(|error| Failure::local(files::shown(&path), &error))? {
                return Ok((WatchFrom::Now, Some(path)));
            }
            let from = match files::text(&path).map_err(|failure| failure.hint(FILE_HINT))?.trim() {
                "" => {
                    message(format!(
                        "{} has no position yet; beginning with the next change",
                        files::shown(&path)
                    ));
                    WatchFrom::Now
                }
                "start" => WatchFrom::Start,
                text => cursor(text, files::shown(&path)).map_err(|failure| failure.hint(FILE_HINT))?,
            };
            Ok((from, Some(path)))
        }
        text => Ok((cursor(&String::from_utf8_lossy(text), quoted(text))?, None)),
    }
}

/// Handles events until a signal arrives, a command fails, stdout is closed, or the count is reached.
async fn follow(
    args: &WatchArgs,
    context: &Context,
    watch: &mut Watch,
    cursor_store: &mut CursorStore,
    signals: &mut ShutdownSignals,
) -> Result<(), Failure> {
    let mut tick = interval(CURSOR_EVERY);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut reader_tick = interval(READER_EVERY);
    reader_tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // A command may have other effects than its output.
    let needs_reader = args.command.is_empty() && supervisor::is_pipe(io::stdout().as_fd());
    let mut outage = Outage::default();
    let mut left = args.count.unwrap_or(u64::MAX);
    while left > 0 {
        let event = tokio::select! {
            biased;
            () = signals.any() => return Err(Failure::silent(Exit::Interrupted)),
            _ = tick.tick() => {
                cursor_store.save(watch)?;
                continue;
            }
            _ = reader_tick.tick(), if needs_reader => {
                if is_reader_gone() {
                    return Ok(());
                }
                continue;
            }
            event = watch.next() => event,
        };
        let event = match event {
            Ok(event) => event,
            Err(error) => {
                outage.wait_out(error).await?;
                continue;
            }
        };
        outage = Outage::default();
        cursor_store.is_handling = true;
        left -= counted(&event);
        if !args.command.is_empty() {
            let ended = run_command(&args.command, event, context.settings.output, signals).await?;
            ended.interrupt_caller();
            Failure::of_command(ended.code)?;
            cursor_store.is_handling = false;
            cursor_store.save(watch)?;
            if ended.is_interrupted {
                return Err(Failure::silent(Exit::Interrupted));
            }
            continue;
        }
        let line = |event: &WatchEvent| shown(event, context.settings.output, args.previous);
        let (shown, failed) = with_ready_events(&event, watch, &mut left, line).await;
        let is_json = context.is_json();
        let written =
            output::write_in_background(
                move || if is_json { output::data(&shown) } else { output::text(&shown) },
            );
        tokio::select! {
            biased;
            () = signals.any() => return Err(Failure::silent(Exit::Interrupted)),
            written = written => written?,
        }
        cursor_store.is_handling = false;
        if let Some(error) = failed.filter(|error| !is_temporary(error)) {
            return Err(error.into());
        }
    }
    Ok(())
}

/// The number that an event adds to `--count`. The marks around a resync aren't changes.
fn counted(event: &WatchEvent) -> u64 {
    u64::from(!matches!(event.kind, WatchKind::Resync | WatchKind::Synced))
}

/// Whether the other end of stdout is closed. A write would tell, but the next change may never come.
fn is_reader_gone() -> bool {
    let stdout = io::stdout();
    let mut polled = [PollFd::new(&stdout, PollFlags::OUT)];
    poll(&mut polled, Some(&Timespec::default())).is_ok()
        && polled[0].revents().intersects(PollFlags::ERR | PollFlags::HUP)
}

/// Returns the lines of an event and of those that have arrived with it, and the error that followed them, if any. Each
/// write waits for another thread, so one write per line would fall behind busy writers.
async fn with_ready_events(
    first: &WatchEvent,
    watch: &mut Watch,
    left: &mut u64,
    line: impl Fn(&WatchEvent) -> Vec<u8>,
) -> (Vec<u8>, Option<client::Error>) {
    let mut lines = line(first);
    while lines.len() < WRITE_BYTES && *left > 0 {
        tokio::select! {
            biased;
            event = watch.next() => match event {
                Ok(event) => {
                    *left -= counted(&event);
                    lines.extend(line(&event));
                }
                Err(error) => return (lines, Some(error)),
            },
            () = std::future::ready(()) => break,
        }
    }
    (lines, None)
}

/// Saves the cursor of the watch in a file, or prints it as JSON.
struct CursorStore {
    file: Option<PathBuf>,
    is_json: bool,
    saved: Option<WatchCursor>,
    /// Whether the last event hasn't been handled yet. It then comes again if the watch goes on later.
    is_handling: bool,
}

impl CursorStore {
    /// Writes the position, if it has changed.
    fn save(&mut self, watch: &Watch) -> Result<(), Failure> {
        // A resync has no positions. If it is interrupted, the next watch must repeat it.
        let current = watch.cursor();
        let is_printed = self.is_json && current.is_some();
        let cursor = current.unwrap_or_else(WatchCursor::start);
        if self.saved.as_ref() == Some(&cursor) {
            return Ok(());
        }
        let text = cursor_text(&cursor);
        if let Some(path) = &self.file {
            // The position must not get ahead of the changes that were printed to a file.
            durable::sync_stdout()?;
            replace(path, &text).map_err(|error| Failure::local(files::shown(path), &error))?;
        }
        if is_printed {
            output::object(json!({ "kind": "cursor", "cursor": text }))?;
        }
        self.saved = Some(cursor);
        Ok(())
    }
}

/// Formats a cursor for `--from`.
pub(crate) fn cursor_text(cursor: &WatchCursor) -> String {
    format!("{CURSOR_MARK}{}", URL_SAFE_NO_PAD.encode(cursor.to_bytes()))
}

/// Replaces a file, so that it has a whole cursor even after a power cut.
pub(crate) fn replace(path: &Path, text: &str) -> io::Result<()> {
    durable::replace(path, format!("{text}\n").as_bytes())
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

/// Runs the command for an event.
async fn run_command(
    command: &[OsString],
    event: WatchEvent,
    format: Format,
    signals: &mut ShutdownSignals,
) -> Result<Ended, Failure> {
    let WatchEvent { kind, key, value, version, previous } = event;
    // The environment can't contain zero bytes.
    let if_fits = |bytes: Vec<u8>| {
        (!bytes.contains(&0) && bytes.len() <= ENVIRONMENT_BYTES_MAX).then(|| OsString::from_vec(bytes))
    };
    let environment = [
        ("SYNOD_KIND", Some(word(kind).into())),
        ("SYNOD_VERSION", Some(version.to_string().into())),
        ("SYNOD_KEY_B64", Some(STANDARD.encode(&key).into())),
        ("SYNOD_KEY", if_fits(key)),
        ("SYNOD_PREVIOUS", previous.and_then(|previous| if_fits(previous.value))),
    ];
    let stdin = pipe_with(value).map_err(|error| Failure::local("cannot create a pipe", &error))?;
    let job = Job { command, environment: &environment, stdin: stdin.as_fd(), claim: None, format };
    supervisor::run(&job, signals).await
}

/// Returns a pipe from which these bytes can be read.
fn pipe_with(bytes: Vec<u8>) -> io::Result<OwnedFd> {
    let (reader, writer) = io::pipe()?;
    let mut writer = pipe::Sender::from_owned_fd(writer.into())?;
    tokio::spawn(async move {
        // The command needn't read the value.
        let _unread = writer.write_all(&bytes).await;
    });
    Ok(reader.into())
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
    fn a_watch_begins_at_the_given_position() {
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
        std::fs::write(&path, "\r\n").unwrap();
        assert_eq!(from(&argument), Ok((WatchFrom::Now, Some(path.clone()))));
        replace(&path, "start").unwrap();
        assert_eq!(from(&argument), Ok((WatchFrom::Start, Some(path.clone()))));
        assert!(from("@").unwrap_err().contains("is a variable unset?"));
    }
}
