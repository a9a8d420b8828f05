//! An allocator that gives each buffer of exactly 2 MiB a transparent huge page.
//!
//! A mount's data cache grows in such buffers. With small pages, their faults would slow down the first read of a file.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ptr::null_mut;
use std::sync::{Mutex, MutexGuard, PoisonError};

const HUGE_PAGE: usize = 2 << 20;

/// The system's allocator, except for buffers of the size of a huge page.
#[derive(Debug)]
pub struct HugePages;

/// Freed pages. Each begins with the address of the next. Unmapping gigabytes at once would delay a recall.
struct FreeList(*mut u8);

// SAFETY: the list owns its pages.
unsafe impl Send for FreeList {}

fn free_list() -> MutexGuard<'static, FreeList> {
    static FREE: Mutex<FreeList> = Mutex::new(FreeList(null_mut()));
    FREE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn take_free() -> Option<*mut u8> {
    let mut list = free_list();
    let page = Some(list.0).filter(|page| !page.is_null())?;
    // SAFETY: `dealloc` has written the address.
    list.0 = unsafe { page.cast::<*mut u8>().read() };
    Some(page)
}

/// Returns the freed pages to the kernel.
pub fn release() {
    while let Some(page) = take_free() {
        // SAFETY: nothing refers to a free page.
        unsafe { libc::munmap(page.cast(), HUGE_PAGE) };
    }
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
        let mut list = free_list();
        // SAFETY: the page is mapped, aligned and no longer used.
        unsafe { buffer.cast::<*mut u8>().write(list.0) };
        list.0 = buffer;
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
        release();
        assert_eq!(take_free(), None);
    }
}
