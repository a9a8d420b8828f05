//! The calls that are under way. Each object has at most one.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tonic::Status;

/// Further calls are refused, and Kubernetes repeats them.
const CALLS_MAX: usize = 64;

pub type Reply<T> = Result<T, Status>;

#[derive(Default)]
pub struct Calls(Arc<Mutex<BTreeSet<String>>>);

struct Turn(Arc<Mutex<BTreeSet<String>>>, String);

impl Drop for Turn {
    fn drop(&mut self) {
        self.0.lock().remove(&self.1);
    }
}

impl Calls {
    /// Runs a call to its end, even if the caller gives up. So a long copy outlasts the timeouts of Kubernetes.
    pub async fn run<T: Send + 'static>(
        &self,
        call: &'static str,
        object: String,
        work: impl Future<Output = Result<T, Status>> + Send + 'static,
    ) -> Result<T, Status> {
        let turn = self.begin(object)?;
        let logged = async move {
            let result = work.await;
            match &result {
                Ok(_) => tracing::info!(call, object = ?turn.1, "done"),
                Err(error) => {
                    tracing::warn!(call, object = ?turn.1, code = ?error.code(), cause = ?error.message(), "failed")
                }
            }
            drop(turn);
            result
        };
        tokio::spawn(logged).await.map_err(internal)?
    }

    fn begin(&self, object: String) -> Result<Turn, Status> {
        let mut busy = self.0.lock();
        if busy.len() >= CALLS_MAX {
            Err(Status::unavailable("too many calls are under way"))
        } else if busy.insert(object.clone()) {
            Ok(Turn(Arc::clone(&self.0), object))
        } else {
            Err(Status::aborted(format!("another call for {object} is under way")))
        }
    }
}

pub fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

pub fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("{field} is missing"))
}

pub fn not_offered<T>() -> Reply<T> {
    Err(Status::unimplemented("the driver does not offer this call"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_call_that_was_given_up_keeps_its_object_until_it_ends() {
        let (calls, second) = (Calls::default(), Duration::from_secs(1));
        let call = |object: &str, seconds| {
            calls.run("test", object.into(), async move {
                sleep(seconds * second).await;
                Ok(())
            })
        };
        timeout(second, call("a", 9)).await.unwrap_err();
        assert_eq!(call("a", 0).await.unwrap_err().code(), tonic::Code::Aborted);
        call("b", 9).await.unwrap();
        call("a", 0).await.unwrap();
    }
}
