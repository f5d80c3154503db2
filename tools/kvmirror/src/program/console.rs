//! The real surroundings of a mirror: the clock, the configuration, and the output of progress and results.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use client::ClientOptions;
use cmdline::failure::Failure;
use cmdline::output::{self, Format, human_duration, plural};
use indicatif::{ProgressBar, ProgressStyle};
use kvmirror::{Environment, Error, Event};
use kvstore::mirror::{Action, RoleChange, Side};
use parking_lot::Mutex;
use serde_json::Value;

use crate::config::Config;
use crate::failure;
use crate::metrics::Metrics;

/// Minimum length of a pass that gets a progress bar.
const BAR_AFTER: Duration = Duration::from_secs(1);
/// Interval between lines of progress without a terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between messages of the same kind.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct Console {
    pub(crate) config: Config,
    pub(crate) metrics: Arc<Metrics>,
    format: Format,
    /// Whether messages are the lines of a log.
    is_log: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    pass: Option<Pass>,
    /// The subject and the time of the last message that may repeat.
    last: Option<(String, Instant)>,
    is_switching: bool,
    has_changed: bool,
}

/// The progress of a pass over all keys.
struct Pass {
    keys: u64,
    read: u64,
    shown: Instant,
    bar: Option<ProgressBar>,
}

impl Console {
    pub(crate) fn new(config: Config, format: Format, is_log: bool) -> Console {
        Console { config, metrics: Arc::default(), format, is_log, state: Mutex::default() }
    }

    /// Writes a message for people.
    pub(crate) fn say(&self, text: &str) {
        self.state.lock().pass = None;
        self.write(text);
    }

    /// Writes the result of a command.
    pub(crate) fn result(&self, text: &str, json: Value) -> Result<(), Failure> {
        self.state.lock().pass = None;
        if self.format == Format::Json { output::object(json) } else { output::line(text) }
    }

    /// Whether this process may have changed a role.
    pub(crate) fn has_changed(&self) -> bool {
        self.state.lock().has_changed
    }

    /// Whether an interruption leaves a command half done.
    pub(crate) fn is_unfinished(&self) -> bool {
        self.has_changed() && !self.is_log
    }

    /// Whether this process may have stopped the primary.
    pub(crate) fn is_switching(&self) -> bool {
        self.state.lock().is_switching
    }

    fn write(&self, text: &str) {
        if self.is_log {
            tracing::info!("{text}");
        } else if self.format != Format::Json {
            output::message(text);
        }
    }

    fn on_read(&self, pass: &mut Pass) {
        let read = pass.read.min(pass.keys);
        if output::progress_is_seen() && pass.shown.elapsed() >= BAR_AFTER {
            let style =
                ProgressStyle::with_template("{wide_bar} {human_pos} of {human_len} keys, {eta} left");
            let new = || {
                ProgressBar::new(pass.keys).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
            };
            pass.bar.get_or_insert_with(new).set_position(read);
        } else if pass.shown.elapsed() >= PROGRESS_INTERVAL {
            pass.shown = Instant::now();
            self.write(&format!("read {read} of {} keys", pass.keys));
        }
    }

    fn on_error(&self, error: &Error) {
        if matches!(error, Error::Displaced) {
            return self.write("waiting: another kvmirror process is at work");
        }
        let hint = failure::hint(error, &self.config.name).unwrap_or_else(|| "trying again".to_owned());
        if self.is_log {
            tracing::warn!("{error}; {hint}")
        } else {
            self.write(&format!("{error}; trying again"))
        }
    }
}

impl State {
    /// Whether a message about this subject would say something new.
    fn is_news(&mut self, subject: String) -> bool {
        let is_news =
            self.last.as_ref().is_none_or(|(last, at)| *last != subject || at.elapsed() >= REPEAT_INTERVAL);
        if is_news {
            self.last = Some((subject, Instant::now()));
        }
        is_news
    }
}

impl Environment for Console {
    fn allows_less_protection(&self) -> bool {
        self.config.allows_less_protection
    }

    fn options(&self, side: Side) -> ClientOptions {
        self.config.options(side)
    }

    fn now_ms(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_millis() as u64)
    }

    fn notify(&self, event: Event<'_>) {
        self.metrics.record(&event);
        let state = &mut *self.state.lock();
        if !matches!(event, Event::Read(_)) {
            state.pass = None;
        }
        match event {
            Event::Changing(side, action) => {
                state.has_changed = true;
                state.is_switching |=
                    matches!(action, Action::Change(_, RoleChange::Pause(_) | RoleChange::Demote(_)));
                self.write(&format!("{}ing {side}", action.verb().trim_end_matches('e')));
            }
            Event::Reading(keys) => {
                state.pass = Some(Pass { keys, read: 0, shown: Instant::now(), bar: None })
            }
            Event::Read(records) => {
                if let Some(pass) = &mut state.pass {
                    pass.read += records;
                    self.on_read(pass);
                }
            }
            Event::Round { from, totals, took } => {
                state.is_switching = false;
                if state.is_news(from.to_string()) {
                    let keys = plural(totals.keys, "key");
                    let sent = output::human_bytes(totals.bytes);
                    self.write(&format!(
                        "{from} -> {}: {keys}; sent {sent} in {}",
                        from.other(),
                        human_duration(took)
                    ));
                }
            }
            Event::Retrying(error) if state.is_news(error.to_string()) => self.on_error(error),
            Event::Retrying(_) | Event::Synced(_) => {}
        }
    }
}
