//! Estimates the [work](paxos::rsm::work) of a write when it arrives.
//!
//! The state knows only the values that are applied. So this module remembers what unanswered writes will add to them.
//! For example, a put of 4 MB is in flight when 1,000 appends to its key arrive. Each of them counts as 4 MB.
//!
//! A new leader doesn't know the writes of the previous one. Its first batches may therefore take longer.

use std::collections::BTreeMap;

use paxos::rsm::work::{Effect, LARGE_VALUE_BYTES, ValueUse};

/// The values that unanswered writes may make large, by the hash of their key.
#[derive(Default)]
pub(super) struct GrowingValues(BTreeMap<u64, Growing>);

#[derive(Default)]
struct Growing {
    /// Number of writes that replace the value by a large one.
    puts: usize,
    /// Size of the largest of these values since `puts` was last 0, in bytes.
    put_bytes: u64,
    appended_bytes: u64,
}

impl GrowingValues {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Size of the values that a write will use, in bytes.
    pub(super) fn work_bytes(&self, uses: &[ValueUse]) -> u64 {
        let of_use = |used: &ValueUse| match self.0.get(&used.key_hash) {
            // The write that enlarged the value has paid for its removal, with the size of its request.
            Some(growing) if !matches!(used.effect, Effect::Replaces(_)) => {
                used.stored_bytes.max(growing.put_bytes) + growing.appended_bytes
            }
            Some(_) | None => used.stored_bytes,
        };
        uses.iter().map(of_use).sum()
    }

    /// Registers a write. Returns the uses that [`GrowingValues::end`] needs.
    pub(super) fn begin(&mut self, uses: &[ValueUse]) -> Vec<ValueUse> {
        let mut registered = Vec::new();
        for used in uses {
            match used.effect {
                Effect::Appends(bytes @ 1..) => {
                    self.0.entry(used.key_hash).or_default().appended_bytes += bytes;
                }
                Effect::Replaces(bytes @ LARGE_VALUE_BYTES..) => {
                    let growing = self.0.entry(used.key_hash).or_default();
                    growing.puts += 1;
                    growing.put_bytes = growing.put_bytes.max(bytes);
                }
                _ => continue,
            }
            registered.push(*used);
        }
        registered
    }

    /// Forgets a write.
    pub(super) fn end(&mut self, registered: &[ValueUse]) {
        for used in registered {
            let growing = self.0.get_mut(&used.key_hash).expect("each write ends once");
            match used.effect {
                Effect::Appends(bytes) => growing.appended_bytes -= bytes,
                _ => growing.puts -= 1,
            }
            if growing.puts == 0 {
                growing.put_bytes = 0;
                if growing.appended_bytes == 0 {
                    self.0.remove(&used.key_hash);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: u64 = 4 << 20;

    fn on(key: &str, effect: Effect) -> [ValueUse; 1] {
        [ValueUse::new(key.as_bytes(), 10, effect)]
    }

    #[test]
    fn a_write_counts_with_the_unanswered_writes_to_its_key() {
        let mut values = GrowingValues::default();
        let put = values.begin(&on("log", Effect::Replaces(LARGE)));
        let append = values.begin(&on("log", Effect::Appends(5)));
        assert_eq!(values.work_bytes(&on("log", Effect::Appends(5))), LARGE + 5);
        assert_eq!(values.work_bytes(&on("log", Effect::Keeps)), LARGE + 5);
        assert_eq!(values.work_bytes(&on("log", Effect::Replaces(1))), 10);
        assert_eq!(values.work_bytes(&on("other", Effect::Appends(5))), 10);
        values.end(&put);
        assert_eq!(values.work_bytes(&on("log", Effect::Keeps)), 15);
        values.end(&append);
        assert!(values.is_empty());
    }

    #[test]
    fn small_puts_and_empty_appends_arent_remembered() {
        let mut values = GrowingValues::default();
        for effect in [Effect::Replaces(LARGE_VALUE_BYTES - 1), Effect::Appends(0), Effect::Keeps] {
            assert_eq!(values.begin(&on("key", effect)), []);
        }
        assert!(values.is_empty());
    }
}
