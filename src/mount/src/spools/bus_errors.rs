//! Lets the process survive a store into a mapped file whose disk has failed, or has no room for the copy of a block.
//!
//! The kernel answers such a store with `SIGBUS`. The process would die with the only copy of its unsent changes. So the handler
//! replaces the mapping by plain memory, and the store goes on there.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering, compiler_fence};

use rustix::mm::{MapFlags, ProtFlags};

/// A mapping, and the flag that tells all threads of its failure.
#[derive(Clone, Copy)]
struct Target {
    start: *mut u8,
    length: usize,
    has_failed: *const AtomicBool,
}

thread_local! {
    /// Set while this thread stores. The handler takes it.
    static TARGET: Cell<Option<Target>> = const { Cell::new(None) };
}

/// The handler before this one, which reports the overflow of a stack.
static FORMER: OnceLock<libc::sigaction> = OnceLock::new();

extern "C" fn handle(_: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: the kernel passes a valid record with `SA_SIGINFO`.
    let address = unsafe { (*info).si_addr() }.addr();
    let is_hit = |of: &Target| address.wrapping_sub(of.start.addr()) < of.length;
    if let Some(Target { start, length, has_failed }) = TARGET.take().filter(is_hit) {
        let (access, flags) =
            (ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE | MapFlags::FIXED);
        // SAFETY: `store` borrows the flag, and its caller allows the replacement. The flag comes first, so that no thread
        // takes a store into the new memory for one into the file.
        let replaced = unsafe {
            (*has_failed).store(true, Ordering::SeqCst);
            rustix::mm::mmap_anonymous(start.cast(), length, access, flags)
        };
        if replaced.is_ok() {
            return;
        }
    }
    // The instruction is repeated, and then reaches that handler.
    // SAFETY: the action is one that the kernel has returned.
    FORMER.get().inspect(|former| {
        _ = unsafe { libc::sigaction(libc::SIGBUS, *former, std::ptr::null_mut()) }
    });
}

/// Must precede the first [`store`].
pub fn install_handler() {
    // SAFETY: zeros are a valid action. The handler only makes system calls, and uses memory that needs no lock.
    FORMER.get_or_init(|| unsafe {
        let [mut own, mut former] = [std::mem::zeroed::<libc::sigaction>(); 2];
        own.sa_sigaction = handle as *const () as usize;
        own.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        libc::sigaction(libc::SIGBUS, &raw const own, &raw mut former);
        former
    });
}

/// Copies bytes into a mapping. If the kernel refuses that, sets `has_failed` and returns `false`.
///
/// # Safety
///
/// The bytes must lie within the mapping, and nothing may rely on what that contains.
pub unsafe fn store(
    (start, length): (*mut u8, usize),
    offset: usize,
    bytes: &[u8],
    has_failed: &AtomicBool,
) -> bool {
    TARGET.set(Some(Target { start, length, has_failed }));
    compiler_fence(Ordering::SeqCst);
    // SAFETY: the caller ensures it.
    unsafe { start.add(offset).copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) };
    compiler_fence(Ordering::SeqCst);
    TARGET.take().is_some()
}
