//! Orders the jobs that share keys, and merges them into batches. It only avoids conflicts; no guarantee depends on it.

use std::collections::{HashMap, HashSet};
use std::mem;

use crate::limits::{BATCH_BYTES_MAX, TXN_KEYS_MAX};

/// Maximum number of jobs in a batch.
const BATCH_JOBS_MAX: usize = 256;

pub(super) struct Batch<T> {
    pub(super) jobs: Vec<T>,
    /// Hashes of the keys of each job.
    pub(super) keys: Vec<u64>,
    bytes: usize,
    runs_alone: bool,
}

impl<T> Batch<T> {
    pub(super) fn new(job: T, keys: Vec<u64>, bytes: usize, runs_alone: bool) -> Batch<T> {
        Batch { jobs: vec![job], keys, bytes, runs_alone }
    }

    fn has_room_for(&self, other: &Batch<T>) -> bool {
        !self.runs_alone
            && !other.runs_alone
            && self.jobs.len() < BATCH_JOBS_MAX
            && self.keys.len() + other.keys.len() <= TXN_KEYS_MAX
            && self.bytes + other.bytes <= BATCH_BYTES_MAX
    }

    fn append(&mut self, other: Batch<T>) {
        self.jobs.extend(other.jobs);
        self.keys.extend(other.keys);
        self.bytes += other.bytes;
    }
}

pub(super) struct Queue<T> {
    /// The keys of the running batches.
    held: HashSet<u64>,
    /// The keys of `waiting`. A later job doesn't take them, so no job starves.
    wanted: HashSet<u64>,
    waiting: Vec<Batch<T>>,
}

impl<T> Queue<T> {
    pub(super) fn new() -> Queue<T> {
        Queue { held: HashSet::new(), wanted: HashSet::new(), waiting: Vec::new() }
    }

    pub(super) fn is_busy(&self, keys: &[u64]) -> bool {
        keys.iter().any(|key| self.held.contains(key) || self.wanted.contains(key))
    }

    /// Returns the job if it can start at once.
    pub(super) fn push(&mut self, job: Batch<T>) -> Option<Batch<T>> {
        if self.is_busy(&job.keys) {
            self.wait(job);
            return None;
        }
        self.held.extend(&job.keys);
        Some(job)
    }

    /// Moves waiting jobs into a running batch that holds all their keys, in their order. Returns whether there were any.
    pub(super) fn absorb(&mut self, batch: &mut Batch<T>, accepts: impl Fn(&T) -> bool) -> bool {
        if !batch.keys.iter().any(|key| self.wanted.contains(key)) {
            return false;
        }
        let before = batch.jobs.len();
        let own: HashSet<u64> = batch.keys.iter().copied().collect();
        self.wanted.clear();
        for job in mem::take(&mut self.waiting) {
            let is_next = job.keys.iter().all(|key| own.contains(key) && !self.wanted.contains(key));
            if is_next && batch.has_room_for(&job) && job.jobs.iter().all(&accepts) {
                batch.append(job);
            } else {
                self.wait(job);
            }
        }
        batch.jobs.len() > before
    }

    /// Ends a batch, and returns those that can start now.
    pub(super) fn release(&mut self, keys: &[u64]) -> Vec<Batch<T>> {
        for key in keys {
            self.held.remove(key);
        }
        let mut ready: Vec<Batch<T>> = Vec::new();
        if !self.is_busy(keys) {
            return ready;
        }
        self.wanted.clear();
        // The index in `ready` of the batch that takes a key.
        let mut takers: HashMap<u64, usize> = HashMap::new();
        for job in mem::take(&mut self.waiting) {
            let mut rivals = job.keys.iter().filter_map(|key| takers.get(key).copied());
            let index = rivals.next().unwrap_or(ready.len());
            let fits = rivals.all(|other| other == index)
                && ready.get(index).is_none_or(|batch| batch.has_room_for(&job));
            if !fits || self.is_busy(&job.keys) {
                self.wait(job);
                continue;
            }
            takers.extend(job.keys.iter().map(|key| (*key, index)));
            match ready.get_mut(index) {
                Some(batch) => batch.append(job),
                None => ready.push(job),
            }
        }
        self.held.extend(takers.keys());
        ready
    }

    fn wait(&mut self, job: Batch<T>) {
        self.wanted.extend(&job.keys);
        self.waiting.push(job);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(queue: &mut Queue<char>, job: char, keys: &[u64]) -> bool {
        queue.push(Batch::new(job, keys.to_vec(), 0, job.is_uppercase())).is_some()
    }

    fn release(queue: &mut Queue<char>, keys: &[u64]) -> Vec<String> {
        queue.release(keys).into_iter().map(|batch| String::from_iter(batch.jobs)).collect()
    }

    #[test]
    fn jobs_on_a_hot_key_share_a_batch_unless_one_runs_alone() {
        let mut queue = Queue::new();
        assert_eq!(
            ['a', 'b', 'c', 'D', 'e'].map(|job| push(&mut queue, job, &[1])),
            [true, false, false, false, false]
        );
        assert!(push(&mut queue, 'x', &[2]));
        for batch in ["bc", "D", "e"] {
            assert_eq!(release(&mut queue, &[1]), [batch]);
        }
        assert!(release(&mut queue, &[1]).is_empty());
        assert!(!queue.is_busy(&[1]));
    }

    #[test]
    fn a_running_batch_absorbs_jobs_until_one_needs_another_key() {
        let mut queue = Queue::new();
        let mut batch = queue.push(Batch::new('a', vec![1], 0, false)).unwrap();
        assert!(!push(&mut queue, 'b', &[1]));
        assert!(!push(&mut queue, 'c', &[1, 2]));
        assert!(!push(&mut queue, 'd', &[1]));
        assert!(queue.absorb(&mut batch, |_| true));
        assert_eq!(batch.jobs, ['a', 'b']);
        assert_eq!(release(&mut queue, &[1]), ["cd"]);
    }

    #[test]
    fn a_job_on_two_hot_keys_is_not_overtaken() {
        let mut queue = Queue::new();
        assert!(push(&mut queue, 'a', &[1]));
        assert!(push(&mut queue, 'b', &[2]));
        assert!(!push(&mut queue, 'c', &[1, 2]));
        assert!(release(&mut queue, &[1]).is_empty());
        assert!(!push(&mut queue, 'd', &[1]));
        assert_eq!(release(&mut queue, &[2]), ["cd"]);
    }
}
