//! The nodes of a tree, and their stored form.

use std::mem;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};

use redis_layout::encoding::{put_bytes, put_number, take_bytes, take_number};

/// Maximum size of a node that can be split. Tests use small nodes to get deep trees.
pub(super) const NODE_BYTES_MAX: usize = if cfg!(test) { 256 } else { 4096 };
/// Number of bytes that each item or child adds to the size of its node.
const ENTRY_BYTES: usize = 16;
/// Maximum number of items below a child. It keeps the sums in damaged data from overflowing.
const LEN_MAX: u64 = 1 << 40;

/// The items of a list have no keys, and those of a set no values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Item {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
}

impl Item {
    pub(super) fn size(&self) -> usize {
        ENTRY_BYTES + self.key.len() + self.value.len()
    }
}

#[derive(Clone)]
pub(super) struct Child {
    /// A key above all keys of the previous child, and not above any of this one. Meaningless for a first child.
    pub(super) bound: Bytes,
    /// Number of items below it.
    pub(super) len: usize,
    pub(super) height: u8,
    /// The number of its page. A new node has none yet.
    pub(super) page: Option<u64>,
    /// A number that each write of the page changes.
    pub(super) stamp: u64,
    /// The node, if it differs from its page.
    pub(super) changed: Option<Arc<Node>>,
}

impl Child {
    pub(super) fn new(bound: Bytes, node: Node) -> Child {
        Child {
            bound,
            len: node.len(),
            height: node.height(),
            page: None,
            stamp: 0,
            changed: Some(Arc::new(node)),
        }
    }
}

#[derive(Clone)]
pub(super) enum Node {
    Leaf(Vec<Item>),
    Branch(Vec<Child>),
}

impl Default for Node {
    fn default() -> Node {
        Node::Leaf(Vec::new())
    }
}

impl Node {
    pub(super) fn len(&self) -> usize {
        match self {
            Node::Leaf(items) => items.len(),
            Node::Branch(children) => children.iter().map(|child| child.len).sum(),
        }
    }

    pub(super) fn height(&self) -> u8 {
        match self {
            Node::Leaf(_) => 0,
            Node::Branch(children) => children.first().map_or(0, |child| child.height) + 1,
        }
    }

    pub(super) fn size(&self) -> usize {
        match self {
            Node::Leaf(items) => items.iter().map(Item::size).sum(),
            Node::Branch(children) => children.iter().map(|child| ENTRY_BYTES + child.bound.len()).sum(),
        }
    }

    /// The memory that the node needs besides its encoding.
    pub(super) fn overhead(&self) -> usize {
        match self {
            Node::Leaf(items) => items.capacity() * size_of::<Item>(),
            Node::Branch(children) => children.capacity() * size_of::<Child>(),
        }
    }

    /// The item of a leaf that has room for no other.
    pub(super) fn large_item(&self) -> Option<&Item> {
        match self {
            Node::Leaf(items) if items.len() == 1 => {
                items.first().filter(|item| item.size() > NODE_BYTES_MAX)
            }
            _ => None,
        }
    }

    /// Splits a node that is too large, and returns its new right siblings. A large item gets a leaf of its own.
    pub(super) fn split(&mut self) -> Vec<Child> {
        let size = self.size();
        let (bound, mut right) = match self {
            Node::Leaf(items) if size > NODE_BYTES_MAX && items.len() >= 2 => {
                let mut bytes = 0;
                let left = items.iter().take_while(|item| {
                    bytes += item.size();
                    bytes <= size / 2
                });
                let middle = left.count().max(1);
                (separator(&items[middle - 1].key, &items[middle].key), Node::Leaf(items.split_off(middle)))
            }
            Node::Branch(children) if size > NODE_BYTES_MAX && children.len() >= 4 => {
                let mut right = children.split_off(children.len() / 2);
                (mem::take(&mut right[0].bound), Node::Branch(right))
            }
            _ => return Vec::new(),
        };
        let further = right.split();
        self.split().into_iter().chain([Child::new(bound, right)]).chain(further).collect()
    }

    /// Takes over the contents of the right sibling.
    pub(super) fn append(&mut self, bound: Bytes, right: Node) {
        match (self, right) {
            (Node::Leaf(items), Node::Leaf(more)) => items.extend(more),
            (Node::Branch(children), Node::Branch(mut more)) => {
                more[0].bound = bound;
                children.extend(more);
            }
            _ => unreachable!("siblings have the same height"),
        }
    }

    /// `save` stores a changed child, and returns the number and the stamp of its page.
    pub(super) fn encode(&self, out: &mut Vec<u8>, save: &mut impl FnMut(Option<u64>, &Node) -> (u64, u64)) {
        out.reserve(ENTRY_BYTES + self.size());
        out.put_u8(self.height());
        match self {
            Node::Leaf(items) => {
                put_number(out, items.len() as u64);
                for item in items {
                    put_bytes(out, &item.key);
                    put_bytes(out, &item.value);
                }
            }
            Node::Branch(children) => {
                put_number(out, children.len() as u64);
                for child in children {
                    let (page, stamp) = match &child.changed {
                        Some(node) => save(child.page, node),
                        None => (child.page.expect("an unchanged child has a page"), child.stamp),
                    };
                    put_bytes(out, &child.bound);
                    put_number(out, child.len as u64);
                    put_number(out, page);
                    out.put_u64(stamp);
                }
            }
        }
    }

    pub(super) fn decode(input: &mut Bytes) -> Option<Node> {
        let height = input.try_get_u8().ok().filter(|height| *height < 64)?;
        // No node has more entries, whatever size a release chooses.
        let count = usize::from(u16::try_from(take_number(input)?).ok()?);
        let Some(height) = height.checked_sub(1) else {
            let mut items = Vec::with_capacity(count.min(input.len()));
            for _ in 0..count {
                items.push(Item { key: take_bytes(input)?, value: take_bytes(input)? });
            }
            return Some(Node::Leaf(items));
        };
        let mut children = Vec::with_capacity(count.min(input.len()));
        for _ in 0..count {
            children.push(Child {
                bound: take_bytes(input)?,
                len: take_number(input).filter(|len| (1..LEN_MAX).contains(len))?.try_into().ok()?,
                page: Some(take_number(input)?),
                stamp: input.try_get_u64().ok()?,
                height,
                changed: None,
            });
        }
        (count > 0).then_some(Node::Branch(children))
    }
}

/// The shortest prefix of `right` that is above `left`.
pub(crate) fn separator(left: &[u8], right: &[u8]) -> Bytes {
    let common = left.iter().zip(right).take_while(|(left, right)| left == right).count();
    Bytes::copy_from_slice(&right[..right.len().min(common + 1)])
}
