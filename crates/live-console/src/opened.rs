//! Recordings that were opened. The page steps through their events in both directions.

use std::collections::{BTreeMap, VecDeque};
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use cmdline::failure::{Exit, Failure};
use cmdline::files;
use cmdline::output::human_bytes;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::task::spawn_blocking;
use views::event::Event;
use views::picture::{Milestone, Picture, View};
use views::recording::BYTES_MAX;
use views::world::World;

/// Maximum number of open recordings. Another one replaces the oldest.
const WORLDS_MAX: usize = 4;
/// Number of states that are kept for each recording. Others are computed from the one before.
const STATES: usize = 64;
/// Maximum number of milestones of a recording. Later ones are left out.
const MILESTONES_MAX: usize = 200;
/// A recording opens at this time, when all nodes have been asked for their state, in µs.
const START_US: u64 = 600_000;

/// A recording with some of the states that its events lead to.
pub(super) struct Opened {
    /// The name of its file, if it was opened by the console itself.
    name: Option<String>,
    events: Vec<Event>,
    milestones: Vec<Milestone>,
    /// The states after 0, `step`, 2 × `step` … events.
    states: Vec<World>,
    step: usize,
    /// The state that was shown last, and the number of its events. The next one is usually close.
    last: Mutex<(usize, World)>,
}

impl Opened {
    /// Opens a file.
    pub(super) async fn file(path: &Path) -> Result<Opened, Failure> {
        let local = |error| Failure::usage(format!("{error}")).at(files::shown(path));
        let mut text = Vec::new();
        // The size of a file says nothing about a pipe or a device.
        let file = std::fs::File::open(path).map_err(local)?;
        file.take(BYTES_MAX as u64 + 1).read_to_end(&mut text).map_err(local)?;
        if text.len() > BYTES_MAX {
            let message =
                format!("is larger than {}, the limit for a recording", human_bytes(BYTES_MAX as u64));
            return Err(Failure::new(Exit::Limit, "TOO_LARGE", message).at(files::shown(path)));
        }
        let opened =
            Opened::read(text.into()).await.map_err(|why| Failure::usage(why).at(files::shown(path)))?;
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
        Ok(Opened { name, ..opened })
    }

    /// Reads a recording. An error says which line is wrong.
    pub(super) async fn read(text: Bytes) -> Result<Opened, String> {
        let read = spawn_blocking(move || {
            let (head, events) = views::recording::read(&text).map_err(|error| error.to_string())?;
            Ok(Opened::new(head.began_unix_us, events))
        });
        read.await.unwrap_or_else(|error| Err(error.to_string()))
    }

    fn new(began: u64, events: Vec<Event>) -> Opened {
        let step = events.len().div_ceil(STATES).max(1);
        let mut world = World::new(began);
        let mut states = Vec::new();
        let mut milestones = BTreeMap::new();
        for (index, event) in events.iter().enumerate() {
            if index % step == 0 {
                states.push(world.clone());
            }
            world.apply(event);
            // The world keeps only the newest ones, and corrects their texts for a while.
            let is_new = world.milestones().next_back().is_some_and(|newest| newest.n == event.n);
            if (is_new || index + 1 == events.len()) && milestones.len() < MILESTONES_MAX {
                milestones.extend(world.milestones().map(|milestone| (milestone.n, milestone)));
            }
        }
        let milestones = milestones.into_values().collect();
        let last = Mutex::new((events.len(), world));
        Opened { name: None, events, milestones, states, step, last }
    }

    /// Returns the picture after event number `at`, or after the last one.
    pub(super) async fn picture(self: Arc<Opened>, at: u64, view: View) -> Picture {
        spawn_blocking(move || self.picture_at(at, &view)).await.unwrap_or_default()
    }

    fn picture_at(&self, at: u64, view: &View) -> Picture {
        let count = self.count(at);
        let mut last = self.last.lock();
        let kept = count / self.step;
        if last.0 > count || last.0 < kept * self.step {
            // There is no state after the last event if their number is a multiple of `step`.
            let kept = kept.min(self.states.len().saturating_sub(1));
            if let Some(state) = self.states.get(kept) {
                *last = (kept * self.step, state.clone());
            }
        }
        let (from, world) = &mut *last;
        for event in &self.events[*from..count] {
            world.apply(event);
        }
        *from = count;
        world.picture(view, count.checked_sub(1).map_or(0, |index| self.events[index].t))
    }

    /// Returns the number of events up to event number `at`.
    fn count(&self, at: u64) -> usize {
        self.events.partition_point(|event| event.n <= at)
    }

    /// Returns the events after event number `after`.
    pub(super) fn events_after(&self, after: u64) -> &[Event] {
        &self.events[self.count(after)..]
    }
}

/// The open recordings, by name.
#[derive(Default)]
pub(super) struct Worlds {
    named: Mutex<Named>,
    /// Held while a recording is read, which takes much memory.
    reading: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Named {
    opened: VecDeque<(String, Arc<Opened>)>,
    /// Number of recordings that were opened so far.
    count: u64,
}

/// An open recording, as the page gets it.
#[derive(Debug, Serialize)]
pub(super) struct Summary {
    pub(super) world: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    events: usize,
    /// Time of the last event, in µs since the beginning.
    t: u64,
    /// Number of the event at which the page opens it.
    start: usize,
    milestones: Vec<Milestone>,
}

impl Summary {
    fn of((world, opened): &(String, Arc<Opened>)) -> Summary {
        let t = opened.events.last().map_or(0, |event| event.t);
        let start = opened.events.partition_point(|event| event.t <= START_US);
        let name = opened.name.clone();
        let milestones = opened.milestones.clone();
        Summary { world: world.clone(), name, events: opened.events.len(), t, start, milestones }
    }
}

impl Worlds {
    /// Reads a recording and adds it, one after the other.
    pub(super) async fn open(&self, text: Bytes) -> Result<Summary, String> {
        let _one_at_a_time = self.reading.lock().await;
        Ok(self.add(Opened::read(text).await?))
    }

    /// Adds a recording, and gives it a name.
    pub(super) fn add(&self, opened: Opened) -> Summary {
        let named = &mut *self.named.lock();
        named.count += 1;
        if named.opened.len() == WORLDS_MAX {
            named.opened.pop_front();
        }
        let new = (format!("f{}", named.count), Arc::new(opened));
        let summary = Summary::of(&new);
        named.opened.push_back(new);
        summary
    }

    pub(super) fn get(&self, name: &str) -> Option<Arc<Opened>> {
        let named = self.named.lock();
        named.opened.iter().find(|(known, _)| known == name).map(|(_, opened)| Arc::clone(opened))
    }

    /// Returns all open recordings, the newest last.
    pub(super) fn list(&self) -> Vec<Summary> {
        self.named.lock().opened.iter().map(Summary::of).collect()
    }
}

#[cfg(test)]
mod tests {
    use views::event::What;

    use super::*;

    fn opened(count: u64) -> Opened {
        let event = |n| {
            let what = What::Chosen { s: n, text: String::new() };
            Event { n, t: n * 1000, at: "n1".to_owned(), g: Some(1), what, cause: None }
        };
        Opened::new(5, (1..=count).map(event).collect())
    }

    #[test]
    fn any_event_can_be_shown_after_any_other() {
        for count in [0, 1, 64, 1000] {
            let opened = opened(count);
            let mut expected = vec![World::new(5).picture(&View::default(), 0)];
            let mut world = World::new(5);
            for event in &opened.events {
                world.apply(event);
                expected.push(world.picture(&View::default(), event.t));
            }
            for at in [0, count / 2, count, 1, 0, count / 3, count / 3 + 1, count + 9, 16, 15] {
                let wanted = &expected[usize::try_from(at.min(count)).unwrap()];
                assert_eq!(&opened.picture_at(at, &View::default()), wanted, "{at} of {count}");
            }
        }
    }

    #[test]
    fn a_recording_opens_near_its_beginning_and_has_marks_for_its_faults() {
        let mut events = opened(2000).events;
        for (n, text) in [(900, "20 % lost"), (1500, "links healed")] {
            events[n - 1].what = What::Fault { text: text.to_owned() };
        }
        let summary = Worlds::default().add(Opened::new(5, events));
        let marks: Vec<_> = summary.milestones.iter().map(|mark| (mark.n, mark.text.as_str())).collect();
        assert_eq!((summary.start, marks), (600, vec![(900, "20 % lost"), (1500, "links healed")]));
    }

    #[test]
    fn the_oldest_recording_is_evicted() {
        let worlds = Worlds::default();
        let added: Vec<String> = (0..=WORLDS_MAX).map(|_| worlds.add(opened(3)).world).collect();
        assert!(worlds.get(&added[0]).is_none());
        let last = worlds.list().pop().unwrap();
        assert_eq!((last.world.as_str(), last.events, last.t), ("f5", 3, 3000));
        assert_eq!(worlds.get("f5").unwrap().events_after(2).len(), 1);
        assert_eq!(worlds.get("f5").unwrap().events_after(9).len(), 0);
    }

    #[tokio::test]
    async fn an_error_names_the_line() {
        let head = r#"{"v":1,"run":"8f2c","world":"live","began_unix_us":5}"#;
        let wrong = format!("{head}\nnonsense\n{head}\n");
        let why = Opened::read(wrong.into()).await.map(drop).unwrap_err();
        assert!(why.contains("line 2"), "{why}");
    }
}
