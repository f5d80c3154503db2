//! The storage of calls, and the ids by which answers find them.
//!
//! The id of an attempt has 64 bits. From the top, they are the flag for probes, the index of the call's slot, the
//! generation of the slot, and the number of the attempt. So an answer finds its call without a search.
//!
//! # Example
//!
//! A get in slot 5, generation 2, misses its deadline. When its caller collects the error, the slot advances to
//! generation 3, and a put takes it. The late answer to the get still names generation 2, so the put doesn't receive it.

/// Number of bits for the number of an attempt. The numbers wrap around, so two attempts of a call can only be confused
/// if the older one stays unanswered during 4,096 others.
const ATTEMPT_BITS: u32 = 12;
/// Number of bits for the generation of a slot. It gets the most, because a busy client reuses the same slots all the
/// time, and a late answer must not meet its own generation again.
const GENERATION_BITS: u32 = 28;
/// Number of bits for the index of a slot. Waiting calls take slots too, so this allows far more calls than are in flight.
const INDEX_BITS: u32 = 23;
const _: () = assert!(ATTEMPT_BITS + GENERATION_BITS + INDEX_BITS < u64::BITS, "the top bit marks probes");
const GENERATION_MASK: u32 = (1 << GENERATION_BITS) - 1;
/// Mask for the bits of an attempt's number that are sent.
pub(super) const ATTEMPT_MASK: u32 = (1 << ATTEMPT_BITS) - 1;
/// Maximum number of calls, including waiting ones. Each needs an index that fits into its id.
const CALLS_MAX: usize = 1 << INDEX_BITS;

/// Identifies a call. It contains the generation of a slot in a [`Slab`], so a late answer to a finished call
/// finds nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Key {
    index: u32,
    generation: u32,
}

impl Key {
    /// The id of an attempt on the wire. The top bit is 0; it marks probes.
    pub(super) fn wire(self, attempt: u32) -> u64 {
        let place = u64::from(self.index) << GENERATION_BITS | u64::from(self.generation);
        place << ATTEMPT_BITS | u64::from(attempt & ATTEMPT_MASK)
    }

    /// Splits an id from the wire into the key of the call and the number of the attempt.
    pub(super) fn from_wire(id: u64) -> (Key, u32) {
        let low = |value: u64, bits: u32| u32::try_from(value & ((1 << bits) - 1)).unwrap_or(0);
        let place = id >> ATTEMPT_BITS;
        let index = low(place >> GENERATION_BITS, INDEX_BITS);
        (Key { index, generation: low(place, GENERATION_BITS) }, low(id, ATTEMPT_BITS))
    }
}

/// Values in reusable slots, each with its generation.
#[derive(Debug)]
pub(super) struct Slab<T> {
    slots: Vec<(u32, Option<T>)>,
    free: Vec<u32>,
}

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Slab { slots: Vec::new(), free: Vec::new() }
    }
}

impl<T> Slab<T> {
    /// Stores a value, unless there are already [`CALLS_MAX`] values.
    pub(super) fn insert(&mut self, value: T) -> Option<Key> {
        let index = match self.free.pop() {
            Some(index) => index,
            None if self.slots.len() >= CALLS_MAX => return None,
            None => {
                self.slots.push((0, None));
                u32::try_from(self.slots.len() - 1).ok()?
            }
        };
        let (generation, slot) = &mut self.slots[index as usize];
        debug_assert!(slot.is_none(), "a free slot holds no value");
        *slot = Some(value);
        Some(Key { index, generation: *generation })
    }

    /// The value, unless it was removed.
    pub(super) fn get(&self, key: Key) -> Option<&T> {
        let (generation, value) = self.slots.get(key.index as usize)?;
        if *generation == key.generation { value.as_ref() } else { None }
    }

    /// Like [`Slab::get`], to change the value.
    pub(super) fn get_mut(&mut self, key: Key) -> Option<&mut T> {
        let (generation, value) = self.slots.get_mut(key.index as usize)?;
        if *generation == key.generation { value.as_mut() } else { None }
    }

    /// Removes the value and invalidates the key.
    pub(super) fn remove(&mut self, key: Key) -> Option<T> {
        let (generation, value) = self.slots.get_mut(key.index as usize)?;
        if *generation != key.generation {
            return None;
        }
        let value = value.take()?;
        *generation = (*generation + 1) & GENERATION_MASK;
        self.free.push(key.index);
        Some(value)
    }

    /// Number of values.
    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All values.
    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.slots.iter().filter_map(|(_, value)| value.as_ref())
    }

    /// All values with their keys.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (Key, &mut T)> {
        (0..).zip(&mut self.slots).filter_map(|(index, (generation, value))| {
            let key = Key { index, generation: *generation };
            value.as_mut().map(|value| (key, value))
        })
    }

    /// The keys of the values for which `fits` returns true.
    pub(super) fn keys(&self, fits: impl Fn(&T) -> bool) -> Vec<Key> {
        let mut keys = Vec::new();
        for (index, (generation, value)) in (0..).zip(&self.slots) {
            if value.as_ref().is_some_and(&fits) {
                keys.push(Key { index, generation: *generation });
            }
        }
        keys
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_key_of_the_past_finds_nothing() {
        let mut slab = Slab::default();
        let old = slab.insert('a').unwrap();
        assert_eq!(slab.remove(old), Some('a'));
        let new = slab.insert('b').unwrap();
        assert_eq!(old.index, new.index);
        assert_eq!(slab.get_mut(old), None);
        assert_eq!(slab.remove(old), None);
        assert_eq!(slab.get_mut(new), Some(&mut 'b'));
        assert_eq!(slab.len(), 1);
    }

    proptest! {
        #[test]
        fn a_wire_id_names_call_and_try(
            index in 0_u32..1 << INDEX_BITS, generation in 0..=GENERATION_MASK, attempt in 0..=ATTEMPT_MASK
        ) {
            let key = Key { index, generation };
            let id = key.wire(attempt);
            prop_assert_eq!(id >> 63, 0);
            prop_assert_eq!(Key::from_wire(id), (key, attempt));
        }
    }
}
