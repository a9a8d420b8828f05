//! An allocator that gives each buffer of exactly 2 MiB a transparent huge page.
//!
//! A mount's data cache grows in such buffers. With small pages, their faults would slow down the first read of a file.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ptr::null_mut;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

const HUGE_PAGE: usize = 2 << 20;
/// Number of pages that are kept ready during a series of allocations.
const READY: usize = 4;

static TAKEN: Condvar = Condvar::new();

/// The system's allocator, except for buffers of the size of a huge page.
#[derive(Debug)]
pub struct HugePages;

/// Freed pages. Each begins with the address of the next. Unmapping gigabytes at once would delay a recall.
struct FreeList {
    first: *mut u8,
    length: usize,
    /// Allocations since the last [`release`].
    taken: usize,
}

// SAFETY: the list owns its pages.
unsafe impl Send for FreeList {}

fn free_list() -> MutexGuard<'static, FreeList> {
    static FREE: Mutex<FreeList> = Mutex::new(FreeList { first: null_mut(), length: 0, taken: 0 });
    FREE.lock().unwrap_or_else(PoisonError::into_inner)
}

impl FreeList {
    fn wanted(&self) -> usize {
        if self.taken > 1 { READY } else { 0 }
    }

    /// Takes a page if more than `kept` are here.
    fn pop(&mut self, kept: usize) -> Option<*mut u8> {
        let page = (self.length > kept).then_some(self.first)?;
        // SAFETY: `push` has written the address.
        self.first = unsafe { page.cast::<*mut u8>().read() };
        self.length -= 1;
        Some(page)
    }

    /// # Safety
    ///
    /// The page must come from [`map`], and have no other user.
    unsafe fn push(&mut self, page: *mut u8) {
        // SAFETY: the page is mapped and aligned.
        unsafe { page.cast::<*mut u8>().write(self.first) };
        self.first = page;
        self.length += 1;
    }
}

fn take_free() -> Option<*mut u8> {
    let mut list = free_list();
    list.taken += 1;
    TAKEN.notify_one();
    list.pop(0)
}

/// Returns the freed pages to the kernel. A few stay if allocations go on.
pub fn release() {
    let kept = free_list().wanted();
    free_list().taken = 0;
    for page in std::iter::from_fn(|| free_list().pop(kept)) {
        // SAFETY: nothing refers to a free page.
        unsafe { libc::munmap(page.cast(), HUGE_PAGE) };
    }
}

/// Starts a thread that takes the faults of new pages in advance. In a virtual machine, each can last milliseconds.
///
/// # Errors
///
/// Fails if the thread cannot be started.
pub fn prefault() -> std::io::Result<()> {
    let work = || loop {
        drop(TAKEN.wait_while(free_list(), |list| list.length >= list.wanted()));
        let page = map();
        if page.is_null() {
            free_list().taken = 0;
            continue;
        }
        // SAFETY: the page is new, and all offsets lie within it.
        unsafe {
            (0..HUGE_PAGE).step_by(4096).for_each(|at| page.add(at).write_volatile(0));
            free_list().push(page);
        }
    };
    std::thread::Builder::new().name("prefault".to_owned()).spawn::<_, ()>(work).map(drop)
}

fn map() -> *mut u8 {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    // SAFETY: all ranges lie within the new mapping.
    unsafe {
        let area = libc::mmap(null_mut(), 2 * HUGE_PAGE, access, flags, -1, 0);
        if area == libc::MAP_FAILED {
            return null_mut();
        }
        // The highest aligned part adjoins the previous page, so the kernel merges their mappings.
        let before = HUGE_PAGE - area.addr() % HUGE_PAGE;
        let page = area.byte_add(before);
        libc::munmap(area, before);
        if before < HUGE_PAGE {
            libc::munmap(page.byte_add(HUGE_PAGE), HUGE_PAGE - before);
        }
        // If this fails, the kernel uses small pages.
        libc::madvise(page, HUGE_PAGE, libc::MADV_HUGEPAGE);
        page.cast()
    }
}

fn is_huge(layout: Layout) -> bool {
    layout.size() == HUGE_PAGE && layout.align() <= HUGE_PAGE
}

// SAFETY: the layout alone decides where a buffer comes from and returns to. Nothing here allocates or panics.
unsafe impl GlobalAlloc for HugePages {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        if is_huge(layout) {
            take_free().unwrap_or_else(map)
        } else {
            unsafe { System.alloc(layout) }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        if is_huge(layout) { map() } else { unsafe { System.alloc_zeroed(layout) } }
    }

    #[inline]
    unsafe fn dealloc(&self, buffer: *mut u8, layout: Layout) {
        if !is_huge(layout) {
            // SAFETY: the buffer has come from there.
            return unsafe { System.dealloc(buffer, layout) };
        }
        // SAFETY: the layout shows that the buffer has come from `map`.
        unsafe { free_list().push(buffer) };
    }

    #[inline]
    unsafe fn realloc(&self, buffer: *mut u8, old: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the buffer has the old layout, and that the new one is valid.
        unsafe {
            let new = Layout::from_size_align_unchecked(size, old.align());
            if !is_huge(old) && !is_huge(new) {
                return System.realloc(buffer, old, size);
            }
            let moved = self.alloc(new);
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(buffer, size.min(old.size()));
                self.dealloc(buffer, old);
            }
            moved
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: HugePages = HugePages;

    #[test]
    fn a_buffer_keeps_its_bytes_through_a_huge_page_which_is_used_again() {
        let mut buffer = vec![7_u8; 100];
        buffer.reserve_exact(HUGE_PAGE - 100);
        let page = buffer.as_ptr();
        assert_eq!(page.addr() % HUGE_PAGE, 0);
        buffer.resize(HUGE_PAGE, 7);
        buffer.push(7);
        assert!(buffer == vec![7; HUGE_PAGE + 1]);
        let zeros = std::hint::black_box(vec![0_u8; HUGE_PAGE]);
        assert_eq!(zeros[..100], [0; 100]);
        let again = std::hint::black_box(Vec::<u8>::with_capacity(HUGE_PAGE));
        assert_eq!(again.as_ptr(), page);
        drop(again);
        prefault().unwrap();
        let is_ready = |_| {
            std::thread::sleep(std::time::Duration::from_millis(5));
            free_list().length == READY
        };
        assert!((0..4_000).any(is_ready));
        for left in [READY, 0] {
            release();
            assert_eq!(free_list().length, left);
        }
    }
}
