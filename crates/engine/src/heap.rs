//! Limits an instance's heap, and notes when it refuses an allocation.
//!
//! QuickJS has a limit of its own, but reports it only with an exception, which a module can catch.

use std::cell::Cell;
use std::ptr;
use std::rc::Rc;

use rquickjs::allocator::{Allocator, RustAllocator};

/// What an instance may allocate beyond its limit once it has failed, to build and describe the error.
const RESERVE_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub(crate) struct Heap {
    used: Cell<usize>,
    limit: Cell<Option<usize>>,
    has_refused: Cell<bool>,
}

impl Heap {
    pub(crate) fn allocator(self: &Rc<Self>) -> Counting {
        Counting(Rc::clone(self))
    }

    pub(crate) fn begin(&self, limit: usize) {
        self.limit.set(Some(limit));
        self.has_refused.set(false);
    }

    /// Forgets a refusal, but keeps the reserve open until the next [`Self::begin`].
    pub(crate) fn forget_refusal(&self) {
        self.has_refused.set(false);
    }

    pub(crate) fn has_refused(&self) -> bool {
        self.has_refused.get()
    }

    fn refuse(&self) -> *mut u8 {
        if !self.has_refused.replace(true) {
            let with_reserve = |limit: usize| limit.saturating_add(RESERVE_BYTES);
            self.limit.set(self.limit.get().map(with_reserve));
        }
        ptr::null_mut()
    }

    fn has_room(&self, bytes: usize) -> bool {
        let wanted = self.used.get().saturating_add(bytes);
        bytes == 0 || self.limit.get().is_none_or(|limit| wanted <= limit)
    }
}

/// Counts the blocks of [`RustAllocator`] in a [`Heap`].
#[derive(Debug)]
pub(crate) struct Counting(Rc<Heap>);

// SAFETY: every block comes from `RustAllocator` and goes back to it unchanged, and a refusal is a null pointer.
#[expect(
    unsafe_code,
    reason = "QuickJS takes an allocator only through this trait"
)]
unsafe impl Allocator for Counting {
    fn alloc(&mut self, size: usize) -> *mut u8 {
        if !self.0.has_room(size) {
            return self.0.refuse();
        }
        let block = RustAllocator.alloc(size);
        if block.is_null() {
            return self.0.refuse();
        }
        // SAFETY: the block has just been allocated.
        let size = unsafe { Self::usable_size(block) };
        self.0.used.update(|used| used + size);
        block
    }

    fn calloc(&mut self, count: usize, size: usize) -> *mut u8 {
        let size = count.saturating_mul(size);
        let block = self.alloc(size);
        if !block.is_null() {
            // SAFETY: the block has at least this size.
            unsafe { block.write_bytes(0, size) };
        }
        block
    }

    unsafe fn dealloc(&mut self, block: *mut u8) {
        // SAFETY: the caller passes a block of this allocator.
        unsafe {
            let size = Self::usable_size(block);
            self.0.used.update(|used| used - size);
            RustAllocator.dealloc(block);
        }
    }

    unsafe fn realloc(&mut self, block: *mut u8, new_size: usize) -> *mut u8 {
        if block.is_null() {
            return self.alloc(new_size);
        }
        // SAFETY: the caller passes a block of this allocator, and `moved` is one unless it is null.
        unsafe {
            let old_size = Self::usable_size(block);
            if !self.0.has_room(new_size.saturating_sub(old_size)) {
                return self.0.refuse();
            }
            let moved = RustAllocator.realloc(block, new_size);
            if moved.is_null() {
                return self.0.refuse();
            }
            let size = Self::usable_size(moved);
            self.0.used.update(|used| used - old_size + size);
            moved
        }
    }

    unsafe fn usable_size(block: *mut u8) -> usize {
        // SAFETY: the caller passes a block of this allocator.
        unsafe { RustAllocator::usable_size(block) }
    }
}
