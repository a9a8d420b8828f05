//! Notices a panic in any task or thread of the node.
//!
//! Tokio ends only the task. The node would look healthy without, for example, its president or its log writer. If the
//! process ends instead, the other nodes take over and the service manager restarts it.

use ministry_transport::panics::is_contained;
use tokio::sync::mpsc;

/// Runs `work` until a panic happens outside of a request. Then returns its message, and leaves `work` undropped.
pub async fn until_panic<T>(work: &mut (impl Future<Output = T> + Unpin)) -> Result<T, String> {
    let (report, mut reports) = mpsc::channel(1);
    let print = std::panic::take_hook();
    // The hook does not log, because the panicking thread may hold the log's lock.
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        if !is_contained() {
            let _is_first = report.try_send(panic.to_string()).is_ok();
        }
    }));
    tokio::select! {
        biased;
        Some(panic) = reports.recv() => Err(panic),
        done = work => Ok(done),
    }
}

#[cfg(test)]
mod tests {
    use ministry_transport::panics::contained;
    use tokio::task::{JoinHandle, spawn, spawn_blocking, yield_now};

    use super::*;

    async fn outcome(start: fn() -> JoinHandle<()>) -> Result<(), String> {
        until_panic(&mut Box::pin(async {
            assert!(start().await.unwrap_err().is_panic());
            yield_now().await;
        }))
        .await
    }

    #[tokio::test]
    async fn a_panic_ends_the_node_unless_it_is_in_a_request() {
        assert_eq!(outcome(|| spawn(contained(async { panic!("a request") }))).await, Ok(()));
        assert!(
            outcome(|| spawn(async { panic!("a task") })).await.unwrap_err().ends_with("a task")
        );
        assert!(
            outcome(|| spawn_blocking(|| panic!("a thread")))
                .await
                .unwrap_err()
                .ends_with("a thread")
        );
    }
}
