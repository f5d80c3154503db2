//! `import`: writes the records of a file, each exactly once. Many records are in flight at once, but records
//! with the same key are written in file order.
//!
//! Records are written in a session, with sequences in file order. `progress` stores the session and the
//! sequence reached. After a run was killed, the next run continues with the same sequences, and the shards
//! recognize the records that they already have. A run that ends normally, or by a failure or Ctrl-C, waits for
//! the records in flight and saves exactly which records are done. The next run then begins a new session.
//!
//! The input passes through `source` (bytes), `detect` (its format), `pieces` (lines, JSON values or rows),
//! `parser` (records) and `reader` (their positions).

mod consul;
mod csv;
mod detect;
mod document;
mod etcd;
mod foreign;
mod format;
pub(crate) mod header;
mod notes;
mod options;
mod parser;
mod pieces;
mod progress;
mod reader;
mod redis;
mod source;
mod speed;
mod table;
#[cfg(test)]
mod tests;
mod tracker;
mod wrong_file;

use std::collections::HashSet;
use std::future::poll_fn;
use std::path::PathBuf;
use std::task::Poll;
use std::time::Duration;

use client::{Client, ClientOptions, ErrorKind};
use indicatif::{ProgressBar, ProgressStyle};
use kvstore::limits::SESSION_WINDOW;
use paxos::ids::{ClientId, Sequence};
use tokio::task::JoinSet;

use crate::context::Context;
use crate::failure::{Exit, Failure};
use crate::files;
use crate::output::{self, message, plural};
use crate::shutdown::ShutdownSignals;
use options::ReadOptions;
use progress::{Job, Progress};
use reader::{Entry, Reader, Records};
use source::Input;
use speed::ImportSpeed;
use tracker::Tracker;

pub(crate) const HELP: &str = r#"Examples:
  kvctl import users.jsonl
  kvctl import sheet.csv
  kvctl export | kvctl -e other:7101 import -
  etcdctl get '' --prefix -w json | kvctl import -
  consul kv export | kvctl import -
  redis-cli --scan | while IFS= read -r k; do
    redis-cli --csv eval 'return {KEYS[1], redis.call("get",KEYS[1])}' 1 "$k"
  done | kvctl import --format redis -

If two records have the same key, the later one wins. A CSV file needs two columns, or a header that
names the columns `key` and `value`. The Redis example copies strings, without their times to live.

After an interruption or a malformed line, run the same command again. It continues where it stopped
and applies each record once. The progress is in FILE.kvctl-import, which is removed at the end.
After kill -9, continue within an hour, before the cluster forgets the session."#;

/// Interval between updates of the progress file.
const SAVE_EVERY: Duration = Duration::from_millis(200);
/// Maximum number of bytes of the records in flight. A single record is always allowed.
const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;
/// Maximum number of records from the first that isn't done to the last in flight. A shard remembers more
/// sequences than that per session, so a record never waits for room there and takes its sequence at once.
const BEGUN_MAX: usize = 1000;
const _: () = assert!((BEGUN_MAX as u64) < SESSION_WINDOW);
/// Idle time after which a session ends. It is much shorter than the time after which an idle client
/// acknowledges by itself.
const SETTLE_AFTER: Duration = Duration::from_millis(300);

/// Arguments of `import`.
#[derive(clap::Args, Debug)]
pub(crate) struct ImportArgs {
    /// File to import, or - for stdin
    file: PathBuf,
    #[command(flatten)]
    reading: ReadOptions,
    /// Maximum number of records in flight
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u16).range(1..=1000))]
    in_flight: u16,
    /// File that stores the progress [default: FILE.kvctl-import; none for stdin and pipes]
    #[arg(long, value_name = "PATH")]
    progress: Option<PathBuf>,
}

impl ImportArgs {
    fn progress_path(&self, input: &Input) -> Result<Option<PathBuf>, Failure> {
        let (None, Some(file)) = (&self.progress, input.path()) else { return Ok(self.progress.clone()) };
        let path = file.with_added_extension("kvctl-import");
        // The user didn't choose this name, so somebody else may have put the link there.
        if path.is_symlink() {
            let failure = Failure::usage("is a symbolic link").at(files::shown(&path));
            return Err(failure.hint("remove it, or name the progress file with --progress"));
        }
        Ok(Some(path))
    }
}

pub(crate) async fn run(args: &ImportArgs, context: &Context) -> Result<(), Failure> {
    let mut interrupts =
        ShutdownSignals::interrupts().map_err(|e| Failure::local("cannot listen for signals", &e))?;
    let input = Input::open(&args.file)?;
    if matches!(input, Input::Stdin) && !context.stdin_is_free {
        return Err(Failure::usage("the shell is reading stdin").hint("name a file"));
    }
    let (progress, records) = tokio::select! {
        prepared = prepare(args, &input, context) => prepared?,
        () = interrupts.any() => return Err(Failure::silent(Exit::Interrupted)),
    };
    if progress.place.records > 0 {
        message(format!("continuing after {}", plural(progress.place.records, "record")));
    }
    let mut import = Import {
        context,
        session: None,
        tracker: Tracker::new(progress.place, progress.also_done.clone()),
        progress,
        in_flight_max: usize::from(args.in_flight),
        in_flight: JoinSet::new(),
        bytes: 0,
        busy_keys: HashSet::new(),
        failure: None,
        broken_line: None,
        pace: ImportSpeed::default(),
        bar: progress_bar(&input),
    };
    let ended = import.work(Reader::start(records), interrupts).await;
    import.bar.finish_and_clear();
    import.pace.print(context)?;
    ended
}

/// Returns the progress of earlier runs against this cluster, and the records after its position.
async fn prepare(
    args: &ImportArgs,
    input: &Input,
    context: &Context,
) -> Result<(Progress, Records), Failure> {
    let begin = || Records::begin(input.text(), args.reading, &args.file);
    let mut records = begin().await?;
    let cluster = context.cluster().await?;
    let (format, selection) = (records.parser.format(), args.reading.selection());
    let job = Job { cluster, mark: input.mark(), format, selection };
    let (mut progress, mut mismatch) = Progress::open(args.progress_path(input)?, job)?;
    if !records.skip_to(progress.place).await {
        if input.path().is_none() {
            let done = plural(progress.place.records, "record");
            let why = format!("the input doesn't begin with the {done} of the progress file");
            return Err(Failure::usage(why).hint("remove the progress file to import all records"));
        }
        progress.start_over();
        records = begin().await?;
        mismatch = Some("its progress file belongs to other records");
    }
    if let Some(why) = mismatch {
        message(format!("{}: {why}; importing all records", files::shown(&args.file)));
    }
    Ok((progress, records))
}

/// An import in progress.
struct Import<'a> {
    context: &'a Context,
    /// `None` before the first record, and after an idle period.
    session: Option<Session>,
    progress: Progress,
    tracker: Tracker,
    in_flight_max: usize,
    in_flight: JoinSet<Sent>,
    /// Total size of the records in flight.
    bytes: usize,
    busy_keys: HashSet<Vec<u8>>,
    /// The first failure. No more records are sent after it.
    failure: Option<Failure>,
    /// The line that must be fixed before the next run.
    broken_line: Option<u64>,
    pace: ImportSpeed,
    bar: ProgressBar,
}

/// The session in which records are sent.
struct Session {
    id: ClientId,
    client: Client,
    /// Whether the session comes from a run that was killed, which may have sent records in it.
    was_begun_before: bool,
}

/// The result of sending a record.
struct Sent {
    number: u64,
    line: u64,
    key: Vec<u8>,
    bytes: usize,
    result: Result<(), client::Error>,
}

impl Import<'_> {
    async fn work(&mut self, mut reader: Reader, mut interrupts: ShutdownSignals) -> Result<(), Failure> {
        let mut next: Option<Entry> = None;
        let mut is_read = false;
        self.pace.begin();
        while !((is_read && next.is_none() || self.failure.is_some()) && self.in_flight.is_empty()) {
            if let Some(entry) = next.take_if(|entry| self.has_room(entry)) {
                self.send(entry).await?;
                continue;
            }
            tokio::select! {
                Some(sent) = self.in_flight.join_next() => match sent {
                    Ok(sent) => self.on_sent(sent)?,
                    Err(error) => self.fail(Failure::new(Exit::Unknown, "FAILED", error.to_string())),
                },
                read = reader.next(), if next.is_none() && !is_read && self.failure.is_none() => match read {
                    Some(Ok(entry)) => next = Some(entry),
                    Some(Err(stop)) => {
                        self.broken_line = stop.line;
                        self.fail(stop.failure);
                    }
                    None => is_read = true,
                },
                () = tokio::time::sleep(SETTLE_AFTER), if self.session.is_some() && self.in_flight.is_empty() => {
                    self.settle().await?;
                }
                () = interrupts.any() => {
                    if self.failure.as_ref().is_some_and(|failure| failure.exit() == Exit::Interrupted) {
                        // The second Ctrl-C doesn't wait. The progress file still contains the session.
                        return Err(Failure::silent(Exit::Interrupted));
                    }
                    self.failure = Some(Failure::silent(Exit::Interrupted));
                }
            }
        }
        self.end().await
    }

    fn has_room(&self, entry: &Entry) -> bool {
        let record = &entry.record;
        let bytes = record.key.len() + record.value.len();
        self.failure.is_none()
            && (self.in_flight.is_empty()
                || self.in_flight.len() < self.in_flight_max
                    && self.bytes + bytes <= IN_FLIGHT_BYTES_MAX
                    && self.tracker.begun() < BEGUN_MAX)
            && !self.busy_keys.contains(&record.key)
    }

    /// Sends a record, unless an earlier session has already written it.
    async fn send(&mut self, entry: Entry) -> Result<(), Failure> {
        if self.session.is_none() {
            self.begin_session().await?;
        }
        let (Some(session), Some(sequence)) = (&self.session, self.tracker.begin(entry.end)) else {
            return Ok(());
        };
        let Entry { record, line, end } = entry;
        let (key, value, ttl) = (record.key, record.value, record.ttl_ms.map(Duration::from_millis));
        let bytes = key.len() + value.len();
        self.bytes += bytes;
        self.busy_keys.insert(key.clone());
        let client = session.client.clone();
        let mut put = Box::pin(async move {
            let result = match ttl {
                Some(ttl) => client.put_for(&key, &value, ttl).await,
                None => client.put(&key, &value).await,
            };
            let result = result.map(|_| ());
            Sent { number: end.records - 1, line, key, bytes, result }
        });
        // A call takes its sequence when it is first polled, so it is polled here, in file order.
        match poll_fn(|task| Poll::Ready(put.as_mut().poll(task))).await {
            // The call was refused at once and took no sequence, so no more records may follow in this
            // session.
            Poll::Ready(sent) => self.on_sent(sent),
            Poll::Pending => {
                let next = session.client.session().1;
                assert_eq!(next, Sequence(sequence.0 + 1), "P9: sequences follow the file order");
                self.in_flight.spawn(put);
                Ok(())
            }
        }
    }

    /// Continues the session of a run that was killed, or begins a new one. The session is saved before
    /// anything is sent in it.
    async fn begin_session(&mut self) -> Result<(), Failure> {
        let saved = self.progress.session;
        let (id, sequence) = saved.unwrap_or_else(|| (ClientId(rand::random()), Sequence(1)));
        let options = ClientOptions { session: Some((id, sequence)), ..self.context.client_options()? };
        let client = Client::connect(options).await?;
        self.tracker.begin_session(sequence);
        self.session = Some(Session { id, client, was_begun_before: saved.is_some() });
        self.save()
    }

    fn on_sent(&mut self, sent: Sent) -> Result<(), Failure> {
        self.bytes -= sent.bytes;
        self.busy_keys.remove(&sent.key);
        let was_begun_before = self.session.as_ref().is_some_and(|session| session.was_begun_before);
        match sent.result {
            Ok(()) => {}
            // Only this import uses the session, so whatever its shard knows under this sequence is this
            // record.
            Err(error) if was_begun_before && is_known(error.kind) => {}
            Err(error) => {
                let is_throttled = error.is_throttled();
                let failure = Failure::from(error).at(format!("line {}", sent.line));
                let hint = "set --in-flight below the tenant's write rate, or raise --timeout or the rate";
                self.fail(if is_throttled { failure.hint(hint) } else { failure });
                return Ok(());
            }
        }
        self.pace.count();
        self.tracker.finish(sent.number);
        self.bar.set_position(self.tracker.place().offset);
        if self.progress.is_due(SAVE_EVERY) { self.begin_save() } else { Ok(()) }
    }

    fn fail(&mut self, failure: Failure) {
        // Later failures are consequences of the first, or the same failure.
        self.failure.get_or_insert(failure);
    }

    /// Ends the session while nothing is in flight. At this point the progress is exact, so the next run doesn't
    /// depend on what the shards remember. It must not continue the session: an idle client acknowledges
    /// sequences that no record has had yet, and a client that gave up a record acknowledges its sequence,
    /// too.
    async fn settle(&mut self) -> Result<(), Failure> {
        let ended = self.session.take();
        self.save()?;
        if let Some(session) = ended {
            session.client.close().await;
        }
        Ok(())
    }

    /// Ends the import, when nothing is in flight any more.
    async fn end(&mut self) -> Result<(), Failure> {
        self.settle().await?;
        let Some(failure) = self.failure.take() else {
            self.progress.remove();
            return Ok(());
        };
        if self.progress.place.records == 0 && self.progress.also_done.is_empty() {
            self.progress.remove();
        }
        if self.progress.is_kept() {
            let fixed = self.broken_line.map(|line| format!(", once line {line} is fixed"));
            message(format!("the same command continues from here{}", fixed.unwrap_or_default()));
        }
        Err(failure)
    }

    /// Saves the progress durably.
    fn save(&mut self) -> Result<(), Failure> {
        self.begin_save()?;
        self.progress.await_write()
    }

    fn begin_save(&mut self) -> Result<(), Failure> {
        self.progress.place = self.tracker.place();
        self.progress.session = self.session.as_ref().map(|session| (session.id, self.tracker.sequence()));
        self.progress.also_done = match self.session {
            // The shards remember what this session has written.
            Some(_) => self.tracker.done_before(),
            None => self.tracker.also_done(),
        };
        self.progress.begin_write()
    }
}

fn is_known(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::AlreadyAcknowledged | ErrorKind::SequenceReused)
}

fn progress_bar(input: &Input) -> ProgressBar {
    if !output::progress_is_seen() {
        return ProgressBar::hidden();
    }
    let (bar, template) = match input.mark() {
        Some(mark) => {
            (ProgressBar::new(mark.bytes), "{wide_bar} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left")
        }
        None => (ProgressBar::new_spinner(), "{spinner} {bytes}, {bytes_per_sec}"),
    };
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar
}
