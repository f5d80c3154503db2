//! A fair queue. Lane 0 goes first. The others take turns by deficit round robin, so each gets the same number of bytes
//! (M. Shreedhar and G. Varghese, "Efficient Fair Queuing Using Deficit Round Robin", SIGCOMM 1995).

use std::collections::{BTreeMap, VecDeque};

/// Number of bytes that a lane earns in each of its turns. A batch of a MiB has hundreds of turns, so the lanes share
/// each batch evenly.
const QUANTUM_BYTES: usize = 4 << 10;

/// Items in lanes. Each lane keeps its order.
pub(super) struct Lanes<T> {
    /// Lane 0. An item of another lane moves here when it is the next one.
    first: VecDeque<T>,
    /// The other lanes that have items.
    lanes: BTreeMap<u16, Lane<T>>,
    /// Their order. It is the turn of the first one.
    turns: VecDeque<u16>,
    len: usize,
}

struct Lane<T> {
    /// Each with its size.
    items: VecDeque<(T, usize)>,
    bytes: usize,
    /// Number of bytes that the lane may still send in its turn.
    deficit: usize,
}

impl<T> Default for Lanes<T> {
    fn default() -> Self {
        Lanes { first: VecDeque::new(), lanes: BTreeMap::new(), turns: VecDeque::new(), len: 0 }
    }
}

impl<T> Lanes<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn push(&mut self, id: u16, item: T, bytes: usize) {
        self.len += 1;
        if id == 0 {
            return self.first.push_back(item);
        }
        let lane = self.lanes.entry(id).or_insert_with(|| {
            self.turns.push_back(id);
            Lane { items: VecDeque::new(), bytes: 0, deficit: QUANTUM_BYTES }
        });
        lane.items.push_back((item, bytes));
        lane.bytes += bytes;
    }

    /// The next item. It remains the next one until it is taken.
    pub(super) fn front(&mut self) -> Option<&T> {
        if self.first.is_empty() {
            self.promote_next();
        }
        self.first.front()
    }

    /// Moves the item whose turn it is, if there is one, to the end of lane 0.
    pub(super) fn promote_next(&mut self) {
        while let Some(&id) = self.turns.front()
            && let Some(lane) = self.lanes.get_mut(&id)
        {
            if let Some((item, bytes)) = lane.items.pop_front_if(|(_, bytes)| *bytes <= lane.deficit) {
                lane.deficit -= bytes;
                self.first.push_back(item);
                return self.shorten(id, bytes);
            }
            lane.deficit += QUANTUM_BYTES;
            self.turns.rotate_left(1);
        }
    }

    pub(super) fn pop_front(&mut self) -> Option<T> {
        self.front()?;
        self.len -= 1;
        self.first.pop_front()
    }

    /// Takes the newest item of a lane other than 0.
    pub(super) fn pop_newest(&mut self, id: u16) -> Option<T> {
        let (item, bytes) = self.lanes.get_mut(&id)?.items.pop_back()?;
        self.len -= 1;
        self.shorten(id, bytes);
        Some(item)
    }

    /// Takes the items that `fits` selects. The others keep their places.
    pub(super) fn take_if(&mut self, mut fits: impl FnMut(&T) -> bool) -> Vec<T> {
        let mut first = Vec::from(std::mem::take(&mut self.first));
        let mut taken: Vec<T> = first.extract_if(.., |item| fits(item)).collect();
        self.first = first.into();
        for lane in self.lanes.values_mut() {
            let mut items = Vec::from(std::mem::take(&mut lane.items));
            for (item, bytes) in items.extract_if(.., |(item, _)| fits(item)) {
                lane.bytes -= bytes;
                taken.push(item);
            }
            lane.items = items.into();
        }
        self.lanes.retain(|_, lane| !lane.items.is_empty());
        self.turns.retain(|id| self.lanes.contains_key(id));
        self.len -= taken.len();
        taken
    }

    /// The lanes other than 0 that have items.
    pub(super) fn ids(&self) -> impl Iterator<Item = u16> {
        self.lanes.keys().copied()
    }

    /// The number of items and of bytes in a lane. Lane 0 always counts as empty.
    pub(super) fn size(&self, id: u16) -> (usize, usize) {
        self.lanes.get(&id).map_or((0, 0), |lane| (lane.items.len(), lane.bytes))
    }

    /// All items, in the order in which they would leave.
    pub(super) fn into_items(mut self) -> impl Iterator<Item = T> {
        std::iter::from_fn(move || self.pop_front())
    }

    fn shorten(&mut self, id: u16, bytes: usize) {
        let Some(lane) = self.lanes.get_mut(&id) else { return };
        lane.bytes -= bytes;
        if lane.items.is_empty() {
            self.lanes.remove(&id);
            self.turns.retain(|other| *other != id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lanes_get_equal_bytes_after_lane_0() {
        let mut lanes = Lanes::default();
        for (lane, items, bytes) in
            [(1, "ABC", 2 * QUANTUM_BYTES), (2, "abcdefgh", QUANTUM_BYTES / 2), (0, "01", 1)]
        {
            for item in items.chars() {
                lanes.push(lane, item, bytes);
            }
        }
        assert_eq!(lanes.into_items().collect::<String>(), "01abAcdefBghC");
    }

    #[test]
    fn items_can_be_taken_from_all_lanes() {
        let mut lanes = Lanes::default();
        for (lane, item) in [(0, 'A'), (0, 'b'), (1, 'C'), (2, 'D'), (2, 'e')] {
            lanes.push(lane, item, 10);
        }
        assert_eq!(lanes.take_if(char::is_ascii_uppercase), ['A', 'C', 'D']);
        assert_eq!((lanes.len(), lanes.size(1), lanes.size(2)), (2, (0, 0), (1, 10)));
        assert_eq!(lanes.into_items().collect::<String>(), "be");
    }

    #[test]
    fn the_next_item_stays_the_next_one() {
        let mut lanes = Lanes::default();
        lanes.push(1, 'a', 10);
        assert_eq!(lanes.front(), Some(&'a'));
        lanes.push(0, '0', 10);
        assert_eq!(lanes.pop_newest(1), None);
        assert_eq!(lanes.into_items().collect::<String>(), "a0");
    }
}
