//! The memory of a leaf: a block of bytes that clones share.
//!
//! Blocks have the size classes of the allocator, so little memory is lost between them. The process counts all its
//! blocks. That number differs between replicas, so `apply` must never use it (P5).

use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};

use triomphe::{Arc, HeaderSlice};

/// Size of the reference count and the [`Counted`] in front of a block, in bytes.
pub(super) const HEADER_BYTES: usize = 16;
/// Blocks up to this size have room to grow, in bytes.
pub(super) const PAGE_BYTES: usize = 4 << 10;
/// Minimum distance between two size classes, in bytes.
const STEP_BYTES: usize = 512;

static ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];
static ALLOCATED: AtomicUsize = AtomicUsize::new(0);

/// Memory of all blocks of this process, in bytes.
pub(crate) fn allocated_in_process() -> u64 {
    ALLOCATED.load(Ordering::Relaxed) as u64
}

/// Bytes that are copied on write.
#[derive(Clone)]
pub(super) struct Block(Arc<HeaderSlice<Counted, [u8]>>);

/// A block's part of [`ALLOCATED`].
struct Counted(usize);

impl Drop for Counted {
    fn drop(&mut self) {
        ALLOCATED.fetch_sub(self.0, Ordering::Relaxed);
    }
}

impl Block {
    /// A zeroed block with room for this many bytes.
    pub(super) fn new(bytes: usize) -> Block {
        match ZEROS.get(..size_class(bytes) - HEADER_BYTES) {
            Some(zeros) => Block::copy_of(zeros),
            None => Block::copy_of(&vec![0; bytes]),
        }
    }

    fn copy_of(bytes: &[u8]) -> Block {
        let size = size_class(bytes.len());
        ALLOCATED.fetch_add(size, Ordering::Relaxed);
        Block(Arc::from_header_and_slice(Counted(size), bytes))
    }

    /// The memory that the block takes, in bytes.
    pub(super) fn allocated_bytes(&self) -> usize {
        size_class(self.len())
    }

    /// Whether a smaller block would hold this many bytes, and could still grow a little.
    pub(super) fn is_too_large_for(&self, bytes: usize) -> bool {
        let fits_page = |bytes| bytes + HEADER_BYTES <= PAGE_BYTES;
        size_class(bytes + bytes / 8) < self.allocated_bytes() || fits_page(bytes) && !fits_page(self.len())
    }

    pub(super) fn is_shared(&self) -> bool {
        !self.0.is_unique()
    }

    /// The bytes for writing. Copies them if they are shared.
    pub(super) fn make_mut(&mut self) -> &mut [u8] {
        if self.is_shared() {
            *self = Block::copy_of(self);
        }
        &mut Arc::get_mut(&mut self.0).expect("no clone shares the block").slice
    }
}

impl Deref for Block {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.0.slice
    }
}

/// The size of the allocation for a block of this length. Allocators have four classes between two powers of two.
fn size_class(bytes: usize) -> usize {
    let size = bytes + HEADER_BYTES;
    let step = (size.next_power_of_two() / 8).max(STEP_BYTES);
    (size + step - 1) & !(step - 1)
}
