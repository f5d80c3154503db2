//! The last minute, in buckets of half a second.

use std::collections::VecDeque;

use crate::event::Load;
use crate::nodes::Moment;
use crate::picture::{Milestone, Minute, MinuteMark};
use crate::states::MinuteMarkKind;
use crate::words;

/// Length of a bucket, in µs.
const BUCKET_US: u64 = 500_000;
/// Number of buckets that are shown.
const BUCKETS: u64 = 120;
/// Maximum number of marks.
const MARKS_MAX: usize = 40;
/// Number of steps in which a latency doubles. It decides how exact percentiles are: within a tenth.
const STEPS: u64 = 8;
/// Longer latencies count as this one.
const LONGEST_US: u64 = 1 << 40;

/// The measurements of the last minute, and what happened.
#[derive(Clone, Debug, Default)]
pub(super) struct LastMinute {
    /// The buckets without gaps. The last one may still change.
    buckets: VecDeque<Bucket>,
    /// Number of the first bucket since the beginning.
    first: u64,
    marks: VecDeque<Mark>,
    /// The time at which the clients last went on after a time in which the console itself didn't run.
    interrupted: Option<u64>,
    missing: u64,
    twice: u64,
}

#[derive(Clone, Debug, Default)]
struct Bucket {
    writes: f64,
    /// The part of the bucket that was measured, in µs.
    measured_us: u64,
    errors: u64,
    longest_us: u64,
    /// Number of writes by latency.
    latencies: Vec<u32>,
}

#[derive(Clone, Debug)]
struct Mark {
    /// Number of the event that reported it.
    n: u64,
    t: u64,
    group: Option<u32>,
    text: String,
    kind: MinuteMarkKind,
}

/// The index of a latency in [`Bucket::latencies`].
fn index(us: u64) -> usize {
    let us = us.clamp(STEPS, LONGEST_US);
    let log = u64::from(us.ilog2());
    let within = (us >> (log - u64::from(STEPS.ilog2()))) - STEPS;
    (log * STEPS + within) as usize
}

/// The highest latency with this index.
fn highest(index: usize) -> u64 {
    let log = index as u64 / STEPS;
    let within = index as u64 % STEPS;
    ((STEPS + within + 1) << (log - u64::from(STEPS.ilog2()))) - 1
}

impl LastMinute {
    /// The bucket of a time, unless it is older than a minute.
    fn bucket(&mut self, t: u64) -> Option<&mut Bucket> {
        let number = t / BUCKET_US;
        if self.buckets.is_empty() || number >= self.first + 2 * BUCKETS + self.buckets.len() as u64 {
            self.buckets.clear();
            self.first = number;
        }
        while self.first + (self.buckets.len() as u64) <= number {
            self.buckets.push_back(Bucket::default());
        }
        while self.buckets.len() as u64 > BUCKETS + 1 {
            self.buckets.pop_front();
            self.first += 1;
        }
        self.buckets.get_mut(usize::try_from(number.checked_sub(self.first)?).ok()?)
    }

    /// Takes the measurements of a period that ends now. Without `proves`, somebody has changed the data of the
    /// clients, so missing and repeated writes don't count.
    pub(super) fn load(&mut self, t: u64, load: &Load, proves: bool) {
        let period = load.period_us.clamp(1, BUCKET_US * BUCKETS);
        let mut from = t.saturating_sub(period);
        while from < t {
            let end = (from / BUCKET_US + 1).saturating_mul(BUCKET_US).min(t);
            if let Some(bucket) = self.bucket(from) {
                bucket.writes += load.writes as f64 * (end - from) as f64 / period as f64;
                bucket.measured_us += end - from;
            }
            from = end;
        }
        let longest_us = if self.waited(t, load.longest_us) { load.longest_us } else { 0 };
        if let Some(bucket) = self.bucket(t.saturating_sub(1)) {
            bucket.errors = bucket.errors.saturating_add(load.errors);
            bucket.longest_us = bucket.longest_us.max(longest_us);
        }
        if proves {
            self.missing = self.missing.saturating_add(load.missing);
            self.twice = self.twice.saturating_add(load.twice);
        }
    }

    /// Notes that the console itself didn't run until now.
    pub(super) fn interrupted(&mut self, t: u64) {
        self.interrupted = Some(t);
    }

    /// Whether the cluster was the reason for a latency, and not the console.
    fn waited(&self, t: u64, took_us: u64) -> bool {
        self.interrupted.is_none_or(|at| t.saturating_sub(took_us) >= at)
    }

    /// Takes the latency of a write.
    pub(super) fn answered(&mut self, t: u64, took_us: u64) {
        if !self.waited(t, took_us) {
            return;
        }
        let Some(bucket) = self.bucket(t) else { return };
        bucket.longest_us = bucket.longest_us.max(took_us);
        let index = index(took_us);
        if bucket.latencies.len() <= index {
            bucket.latencies.resize(index + 1, 0);
        }
        bucket.latencies[index] += 1;
    }

    /// Adds a mark. `group` is the group that it concerns, if it is a single one.
    pub(super) fn mark(&mut self, at: Moment, group: Option<u32>, text: String, kind: MinuteMarkKind) {
        self.marks.push_back(Mark { n: at.n, t: at.t, group, text, kind });
        if self.marks.len() > MARKS_MAX {
            self.marks.pop_front();
        }
    }

    /// Replaces the text of the mark at this time.
    pub(super) fn correct(&mut self, t: u64, before: &str, text: String) {
        if let Some(mark) = self.marks.iter_mut().find(|mark| mark.t == t && mark.text == before) {
            mark.text = text;
        }
    }

    /// The marks, oldest first.
    pub(super) fn milestones(&self) -> impl DoubleEndedIterator<Item = Milestone> {
        self.marks.iter().map(|Mark { n, group, text, kind, .. }| {
            let text = group.map_or_else(|| text.clone(), |id| format!("{text} {}", words::group(id)));
            Milestone { n: *n, text, kind: *kind }
        })
    }

    /// The longest latency since a time, in µs. Zero if no write was answered.
    pub(super) fn longest_since(&self, t: u64) -> u64 {
        let buckets = (self.first..).zip(&self.buckets).filter(|(number, _)| *number >= t / BUCKET_US);
        buckets.map(|(_, bucket)| bucket.longest_us).max().unwrap_or(0)
    }

    /// Shows the minute before `t`, with the marks that concern all groups or this one. The slowest writes are
    /// known elsewhere.
    pub(super) fn picture(&self, t: u64, group: u32) -> Minute {
        // The bucket that isn't over yet would show too little.
        let end = t / BUCKET_US;
        let shown = |number: u64| {
            let index = usize::try_from(number.checked_sub(self.first)?).ok()?;
            self.buckets.get(index)
        };
        let rate = |bucket: &Bucket| {
            (bucket.measured_us > 0).then(|| round(bucket.writes * 1e6 / bucket.measured_us as f64))
        };
        // In the first minute, there are no earlier buckets.
        let missing = BUCKETS.saturating_sub(end);
        let numbers = end.saturating_sub(BUCKETS)..end;
        let writes = (0..missing).map(|_| None).chain(numbers.clone().map(|number| rate(shown(number)?)));
        let recent = (end.saturating_sub(4)..=end).filter_map(shown);
        let (written, measured) =
            recent.fold((0.0, 0), |(w, m), bucket| (w + bucket.writes, m + bucket.measured_us));
        let buckets: Vec<&Bucket> = numbers.chain([end]).filter_map(shown).collect();
        let marks = self.marks.iter().filter(|mark| {
            mark.t.saturating_add(BUCKET_US * BUCKETS) > t && mark.group.is_none_or(|of| of == group)
        });
        Minute {
            writes: writes.collect(),
            marks: marks
                .map(|mark| MinuteMark {
                    ago_ms: t.saturating_sub(mark.t) / 1000,
                    text: mark.text.clone(),
                    kind: mark.kind,
                })
                .collect(),
            slowest: Vec::new(),
            rate: if measured > 0 { round(written * 1e6 / measured as f64) } else { 0.0 },
            p99_us: percentile(&buckets),
            longest_us: buckets.iter().map(|bucket| bucket.longest_us).max().unwrap_or(0),
            errors: buckets.iter().map(|bucket| bucket.errors).sum(),
            missing: self.missing,
            twice: self.twice,
        }
    }
}

/// Rounds a rate to one decimal.
fn round(rate: f64) -> f64 {
    (rate * 10.0).round() / 10.0
}

/// The 99th percentile of all latencies, in µs.
fn percentile(buckets: &[&Bucket]) -> u64 {
    let size = buckets.iter().map(|bucket| bucket.latencies.len()).max().unwrap_or(0);
    let mut counts = vec![0u64; size];
    for (index, count) in buckets.iter().flat_map(|bucket| bucket.latencies.iter().enumerate()) {
        counts[index] += u64::from(*count);
    }
    let all: u64 = counts.iter().sum();
    let mut slower = 0;
    for (index, count) in counts.iter().enumerate().rev() {
        slower += count;
        if slower > all / 100 {
            let longest = buckets.iter().map(|bucket| bucket.longest_us).max().unwrap_or(0);
            return highest(index).min(longest);
        }
    }
    0
}

#[cfg(test)]
mod tests;
