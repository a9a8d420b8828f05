//! Keeps the resident memory of a server process close to what it uses.
//!
//! The allocator of glibc has up to eight arenas per core, and each one keeps the memory of its busiest moment. Buffers
//! of file data pass through many threads, so all arenas grow. Nodes and mounts call [`limit_unused_memory`] before
//! they start other threads.

/// Limits the number of arenas, and starts a thread that returns free pages to the kernel.
///
/// # Errors
///
/// Fails if the thread cannot be started.
pub fn limit_unused_memory() -> std::io::Result<()> {
    #[cfg(target_env = "gnu")]
    {
        const TRIM_INTERVAL: std::time::Duration = std::time::Duration::from_secs(5);
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
        // SAFETY: the call has no pointers. One arena belongs to the main thread, which only waits.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, cores as libc::c_int + 1) };
        std::thread::Builder::new().name("malloc-trim".to_owned()).spawn(|| {
            loop {
                std::thread::sleep(TRIM_INTERVAL);
                release_unused_memory();
            }
        })?;
    }
    Ok(())
}

/// Returns free pages to the kernel now.
pub fn release_unused_memory() {
    crate::huge_pages::release();
    #[cfg(target_env = "gnu")]
    // SAFETY: the call is thread-safe and releases only free pages.
    unsafe {
        libc::malloc_trim(0)
    };
}
