//! The tasks of a storekeeper, which all end with it.

use futures::future::BoxFuture;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Starts and stops tasks. Clones refer to the same tasks.
#[derive(Clone, Default)]
pub(super) struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
}

impl Tasks {
    /// Spawns a task that ends with the storekeeper.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        // Boxed, because a request's future is large, and each layer around it would copy it.
        self.spawn_boxed(Box::pin(task));
    }

    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
        let stop = self.stop.clone();
        self.tracker.spawn(async move {
            tokio::select! {
                () = task => {}
                () = stop.cancelled() => {}
            }
        });
    }

    /// Tells all tasks to end.
    pub(super) fn cancel(&self) {
        self.stop.cancel();
    }

    /// Waits until the tasks are told to end.
    pub(super) async fn cancelled(&self) {
        self.stop.cancelled().await;
    }

    /// Ends all tasks and waits for them.
    pub(super) async fn stop(&self) {
        self.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}
