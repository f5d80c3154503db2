//! The first attempt of a round that may write takes two shortcuts: it predicts values, and reads the others by lease.
//!
//! Its commit compares everything that the commands saw, so a wrong value only causes a conflict. A round that ends without
//! a commit, also with an error, confirms the values by a read with the user's consistency (P7).

use bytes::Bytes;
use client::Consistency;

use super::View;
use super::changes::{Change, Value};
use super::fetch::{Content, Fetched, Observed, Source, Stamp};
use crate::abort::Abort;
use crate::reader::Reader;
use crate::seeded::{self, Bug};

/// Maximum number of keys that a round predicts or teaches. One read costs little beside the work on more, and they would
/// push all other keys out of the cache.
const KEYS_MAX: usize = 1024;
/// Maximum size of a round's predicted values. Its commit repeats them.
const PREDICTED_BYTES_MAX: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Shortcuts {
    Off,
    /// The round takes none, but teaches the predictor.
    Learning,
    On,
}

impl View {
    pub(super) fn consistency(&self) -> Consistency {
        if self.shortcuts == Shortcuts::On { Consistency::Lease } else { self.user.consistency }
    }

    /// Predicts all of these keys, or none: a query for one takes the others along. Returns whether it has.
    pub(super) fn predict(&mut self, keys: &[Vec<u8>]) -> bool {
        if self.shortcuts != Shortcuts::On || !self.may_predict || self.fetched.len() + keys.len() > KEYS_MAX
        {
            return false;
        }
        let predictions: Option<Vec<_>> = keys.iter().map(|key| self.user.predictor.predict(key)).collect();
        let Some(predictions) = predictions else { return false };
        let bytes: usize = predictions.iter().flat_map(|it| &it.value).map(Bytes::len).sum();
        if self.fetched_bytes + bytes > PREDICTED_BYTES_MAX {
            return false;
        }
        self.fetched_bytes += bytes;
        self.is_atomic = false;
        for (key, prediction) in keys.iter().zip(predictions) {
            self.fetched_key_bytes += key.len();
            self.is_time_outdated |= self.time.is_some() && prediction.value.is_some();
            let fetched = Fetched {
                content: prediction
                    .value
                    .clone()
                    .map(Value::Stored)
                    .map_or(Content::Absent, Content::Present),
                ttl: None,
                date: None,
                stamp: Stamp::default(),
                source: Source::Predicted(prediction),
                observed: Observed::default(),
            };
            self.fetched.insert(key.clone(), fetched);
        }
        true
    }

    /// Whether a command has seen a prediction that nothing has confirmed yet.
    pub(crate) fn relies_on_predictions(&self) -> bool {
        self.observed().any(|(_, fetched)| fetched.is_predicted())
    }

    /// The predicted values that the commit compares, because their versions are unknown.
    pub(super) fn compared_values(&self) -> impl Iterator<Item = &Bytes> {
        self.observed().filter_map(|(_, fetched)| fetched.compared_value())
    }

    pub(super) fn teach_read(&self, key: &[u8], value: Option<&[u8]>) {
        if self.shortcuts != Shortcuts::Off && self.fetched.len() < KEYS_MAX {
            self.user.predictor.learn(key, value);
        }
    }

    /// `heads` are the stored forms of the changed collections.
    pub(super) fn teach_commit(&self, heads: &[(Vec<u8>, Bytes)]) {
        if self.shortcuts == Shortcuts::Off {
            return;
        }
        let predictor = &self.user.predictor;
        predictor.on_commit();
        for (_, fetched) in self.observed() {
            if let Source::Predicted(prediction) = &fetched.source {
                predictor.on_confirmed(prediction);
            }
        }
        for (key, change) in self.changes.by_key.iter().take(KEYS_MAX) {
            match change {
                Change::Put(Value::Stored(stored), _) => predictor.remember(key, Some(stored)),
                Change::Delete => predictor.remember(key, None),
                Change::Put(Value::Collection(_), _) | Change::Expire(_) => {}
            }
        }
        for (key, head) in heads.iter().take(KEYS_MAX) {
            predictor.remember(key, Some(head));
        }
    }

    /// Prepares a round without writes for the usual proof that its reads held at one moment.
    pub(crate) async fn confirm_reads(&mut self) -> Result<(), Abort> {
        if self.relies_on_predictions() {
            self.is_outdated = false;
            if !seeded::is_on(Bug::PredictionTrusted) {
                return self.confirm(self.observed().map(|(key, _)| key.clone()).collect()).await;
            }
        } else if self.consistency() != self.user.consistency && !seeded::is_on(Bug::LeaseTrusted) {
            self.is_outdated = true;
        }
        Ok(())
    }

    /// Fails with a conflict if a wrong value may have caused a refusal. Even one that no command saw counts for the limits.
    pub(crate) async fn confirm_refusal(&mut self) -> Result<(), Abort> {
        if self.shortcuts != Shortcuts::On || seeded::is_on(Bug::RefusalTrusted) {
            return Ok(());
        }
        self.confirm(self.fetched.keys().cloned().collect()).await
    }

    /// Reads fetched keys again, and fails with a conflict if one differs.
    async fn confirm(&mut self, keys: Vec<Vec<u8>>) -> Result<(), Abort> {
        let mut reader = Reader::new(&self.user, &keys).with_dates();
        reader.wants_values = keys.iter().any(|key| self.fetched[key].is_predicted());
        // A wrong path may lead to a key that the user may not read.
        let to_conflict = |abort| if let Abort::Refused(_) = abort { Abort::Conflict } else { abort };
        while let Some(part) = reader.next().await.map_err(to_conflict)? {
            for (at, (key, state)) in part.keys.iter().zip(&part.states).enumerate() {
                let fetched = self.fetched.get_mut(key).expect("only fetched keys are confirmed");
                if !fetched.matches(state.as_ref(), part.is_overdue(at)) {
                    return Err(Abort::Conflict);
                }
                fetched.stamp = Stamp::of(state.as_ref());
                fetched.source = Source::Read { revision: part.revisions.get(at).copied() };
            }
        }
        self.is_atomic = reader.is_atomic;
        Ok(())
    }
}
