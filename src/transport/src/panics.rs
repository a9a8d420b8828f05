//! Tells a panic in a request from one in the process's own work.
//!
//! A caller repeats a failed request at other nodes. If its panic ended the process, one request could end them all.

tokio::task_local! {
    static CONTAINED: ();
}

/// Marks work for one caller, whose panic ends only that work. Tasks that it spawns are not marked.
pub fn contained<F: Future>(work: F) -> impl Future<Output = F::Output> {
    CONTAINED.scope((), work)
}

/// Returns whether this thread is polling [`contained`] work. For a panic hook.
pub fn is_contained() -> bool {
    CONTAINED.try_with(|()| ()).is_ok()
}
