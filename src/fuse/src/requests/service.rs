//! Executes requests, each with its own task, a deadline, a reply in every case, and metrics.
//!
//! [`crate::requests::filesystem`] decodes the requests and passes them to this module. The thread that has
//! read a request starts it at once. If it need not wait (a `flush` without locks, a `release`), it
//! is answered without waking another thread. A request to a minister is sent before the task
//! starts.
//!
//! # Invariants
//!
//! Every request is answered exactly once. One that panics or is dropped drops its reply, which
//! answers `EIO`. One that takes too long ends with `ETIMEDOUT`, unless the mount is hard and its certificate is valid. A wait for a lock has no
//! deadline: it ends with the lock or with a signal.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use fuser::{
    Errno, FileHandle, INodeNo, ReplyAttr, ReplyCopyFileRange, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek,
    ReplyOpen, ReplyStatfs, ReplyStatx, ReplyWrite, ReplyXattr, Request,
};
use ministry_client::{Client, hold_points, trace};
use ministry_types::operations::Entry;
use ministry_types::{Attributes, FileKind, FsError, InodeId, limits};
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::adapter::Adapter;
use crate::adapter::locks::Asked;
use crate::callers::interrupts::{self, Interruptible};
use crate::callers::path_walks::Walk;
use crate::callers::requester::{Requester, Trust};
use crate::kernel::capabilities::Tuning;
use crate::kernel::convert::{self, GENERATION};
use crate::kernel::delays::Delays;
use crate::kernel::failure::Failure;
use crate::kernel::profile::Call;
use crate::requests::abandoned::{self, Abandoned};
use crate::requests::gate::Gate;
use crate::requests::listings::Listing;
use crate::requests::observer::{Observer, UnderWay};

/// The timeout of all replies but those to `lookup` and `stat`: see [`crate::state::kernel_cache`].
pub(crate) const TIME_TO_LIVE: Duration = Duration::ZERO;

/// Second limit above the client's own deadline: no program waits longer.
const REQUEST_TIMEOUT: Duration = limits::OPERATION_TIMEOUT.saturating_add(Duration::from_secs(5));
/// The same for requests that may sync, which the client continues while the disks make progress.
const SYNC_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const TIMEOUT_STEP: Duration = Duration::from_secs(5);
/// After this time, the log says that the mount waits.
const STALLED_AFTER: Duration = Duration::from_secs(10);

fn timeout_of(operation: &str) -> Duration {
    match operation {
        "fsync" | "syncfs" | "write" | "fallocate" | "copy_file_range" | "rename" => SYNC_TIMEOUT,
        _ => REQUEST_TIMEOUT,
    }
}

/// Writes are not among these, because they need a file that is open for writing.
fn changes_its_inode(operation: &str) -> bool {
    matches!(
        operation,
        "setattr"
            | "setxattr"
            | "removexattr"
            | "create"
            | "tmpfile"
            | "mknod"
            | "mkdir"
            | "symlink"
            | "unlink"
            | "rmdir"
            | "rename"
    )
}

/// Returns whether an operation must not overtake an earlier change of its inode.
fn is_ordered(operation: &str) -> bool {
    changes_its_inode(operation)
        || matches!(operation, "write" | "fallocate" | "link" | "flush" | "release")
}

/// What ends the wait of a request.
struct Limits {
    call: Call,
    request: Interruptible,
    /// `None`: there is none.
    time: Option<Duration>,
    /// An earlier request of its thread was abandoned.
    has_given_up: bool,
    client: Client,
}

/// The failure of the requests of a mount whose certificate is revoked or has expired.
const REFUSED: Failure = Failure::Fs(FsError::PermissionDenied);

impl Limits {
    /// Completes with the failure of a request that has waited too long, or whose process has died.
    async fn reached(&self, under_way: &mut UnderWay) -> Failure {
        let Call { operation, thread, .. } = self.call;
        let mut killed = pin!(async {
            tokio::select! {
                biased;
                () = self.request.killed(thread) => {}
                () = interrupts::dying(thread, self.has_given_up), if operation == "flush" => {}
            }
        });
        // In steps, so that a pause of this process costs only one.
        let mut waited = Duration::ZERO;
        while self.time.is_none_or(|limit| waited < limit) {
            if timeout(TIMEOUT_STEP, &mut killed).await.is_ok() {
                return Failure::Fs(FsError::Interrupted);
            }
            if self.client.is_refused() {
                return REFUSED;
            }
            waited += TIMEOUT_STEP;
            if waited >= STALLED_AFTER {
                under_way.stall();
            }
        }
        Failure::Fs(FsError::TimedOut)
    }
}

/// Answers a request with an error.
pub(crate) trait Refuse: Send + 'static {
    fn refuse(self, errno: Errno);
}

macro_rules! refuse {
    ($($reply:ty),*) => {
        $(impl Refuse for $reply {
            fn refuse(self, errno: Errno) {
                self.error(errno);
            }
        })*
    };
}

refuse!(
    ReplyAttr,
    ReplyCopyFileRange,
    ReplyCreate,
    ReplyData,
    ReplyDirectory,
    ReplyDirectoryPlus,
    ReplyEmpty,
    ReplyEntry,
    ReplyIoctl,
    ReplyLock,
    ReplyLseek,
    ReplyOpen,
    ReplyStatfs,
    ReplyStatx,
    ReplyWrite,
    ReplyXattr
);

/// Sends the reply to a request. Returns its failure.
fn reply_with<R: Refuse, T>(
    reply: R,
    result: Result<T, Failure>,
    answer: impl FnOnce(R, T),
) -> Option<Failure> {
    match result {
        Ok(value) => {
            answer(reply, value);
            None
        }
        Err(failure) => {
            reply.refuse(failure.errno());
            Some(failure)
        }
    }
}

/// Runs `work` until it has to wait. The caller must poll it again, to be woken from then on. A
/// panic ends the request, as it would in a task, but not the mount.
fn begin<T>(
    runtime: &Handle,
    work: Pin<&mut impl Future<Output = Result<T, Failure>>>,
) -> Poll<Result<T, Failure>> {
    let _timers_and_tasks = runtime.enter();
    let mut nobody = Context::from_waker(Waker::noop());
    let begun = catch_unwind(AssertUnwindSafe(|| work.poll(&mut nobody)));
    begun.unwrap_or(Poll::Ready(Err(Failure::Fs(FsError::Damaged))))
}

/// The file system that fuser serves.
#[derive(Debug)]
pub(crate) struct MinistryFilesystem {
    pub(crate) adapter: Arc<Adapter>,
    runtime: Handle,
    observer: Arc<Observer>,
    pub(crate) tuning: Tuning,
    /// Whether the kernel says if a new access control list ends a set-group-ID bit.
    pub(crate) kernel_judges_set_gid: bool,
    pub(crate) gate: Arc<Gate>,
    delays: Option<Delays>,
    is_hard: bool,
    abandoned: Arc<Abandoned>,
}

impl MinistryFilesystem {
    pub(crate) fn new(
        adapter: Arc<Adapter>,
        runtime: Handle,
        observer: Arc<Observer>,
        tuning: Tuning,
        delays: Option<Delays>,
        is_hard: bool,
    ) -> Self {
        let gate = Arc::new(Gate::new(tuning.threads, Arc::clone(&adapter.arrivals)));
        MinistryFilesystem {
            adapter,
            runtime,
            observer,
            tuning,
            kernel_judges_set_gid: false,
            gate,
            delays,
            is_hard,
            abandoned: Arc::default(),
        }
    }

    /// Must come before a request has any effect.
    pub(crate) fn arrive(&self, req: &Request) {
        if let Some(delays) = &self.delays {
            delays.hold(req.request_id().0);
        }
    }

    /// Returns the inode for a number of the kernel.
    pub(crate) fn inode(&self, number: INodeNo) -> InodeId {
        self.adapter.view.inode(number)
    }

    /// Returns the process behind a request about an object.
    pub(crate) fn who(&self, req: &Request, inode: InodeId) -> Requester {
        self.also_at(Requester::trusted(req, self.adapter.trust), inode)
    }

    /// Adds a further object of its request.
    pub(crate) fn also_at(&self, who: Requester, inode: InodeId) -> Requester {
        match self.adapter.trust {
            Trust::Limited(_) => who.also_in(self.adapter.known_inodes.helpful_group(inode)),
            _ => who,
        }
    }

    /// Describes a request about an object, which [arrives](Self::arrive) with this.
    pub(crate) fn call(&self, operation: &'static str, req: &Request, number: INodeNo) -> Call {
        self.arrive(req);
        Call {
            operation,
            inode: self.inode(number),
            thread: req.pid(),
            user: Requester::of(req).uid(),
            request: req.request_id().0,
            changes: [is_ordered(operation).then(|| self.inode(number)), None],
        }
    }

    /// Executes a request with its deadline and answers it. Spawns a task if it has to wait.
    pub(crate) fn serve<R, T, F>(
        &self,
        call: Call,
        reply: R,
        work: impl FnOnce(Arc<Adapter>) -> F + Send + 'static,
        answer: impl FnOnce(R, T) + Send + 'static,
    ) where
        R: Refuse,
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        if self.adapter.snapshots.find(call.inode).is_some() && changes_its_inode(call.operation) {
            return reply.refuse(Errno::EROFS);
        } else if let Err(ended) = self.gate.check() {
            return reply.refuse(ended.errno());
        }
        // A path walk consists of these two.
        if !matches!(call.operation, "lookup" | "readlink") && !call.may_be_late() {
            self.end_walk(call);
            if call.thread == 0 {
                self.adapter.path_walks.unseen.used(call.inode);
            }
        }
        let mut under_way = self.observer.begin(call);
        let is_change = changes_its_inode(call.operation)
            || matches!(call.operation, "write" | "fallocate" | "link");
        let change =
            (self.adapter.timeouts.begin(call), is_change.then(|| self.adapter.change(call.inode)));
        self.adapter.shared.note_request(call.request);
        // Boxed, because a spawned future is moved, and may be large.
        let (earlier, adapter) = (self.abandoned.before(call.changes), Arc::clone(&self.adapter));
        let work = self.adapter.client.waiting(self.is_hard, async move {
            hold_points::pass(call.operation).await;
            if !earlier.is_empty() {
                abandoned::ended(earlier).await;
                Client::check_awaited()?;
            }
            work(adapter).await
        });
        let mut work = Box::pin(trace::scope(under_way.origin, work));
        match begin(&self.runtime, work.as_mut()) {
            Poll::Ready(result) => {
                let waits = trace::end(work.as_mut());
                drop((work, change));
                under_way.end(waits, reply_with(reply, self.gate.check().and(result), answer));
            }
            Poll::Pending => {
                let limits = self.limits(call);
                let (gate, abandoned) = (Arc::clone(&self.gate), Arc::clone(&self.abandoned));
                self.spawn(Box::pin(async move {
                    let ended = tokio::select! {
                        biased;
                        result = work.as_mut() => Ok(result),
                        failure = limits.reached(&mut under_way) => Err(failure),
                    };
                    drop(limits);
                    let result = match ended {
                        // No later change can reach a node, so there is no order to keep.
                        Err(REFUSED) => Err(REFUSED),
                        Err(failure) if call.changes != [None; 2] => match abandoned.add(call) {
                            Some(_unfinished) => {
                                reply.refuse(failure.errno());
                                match call.operation {
                                    "flush" | "release" => drop(work.as_mut().await),
                                    _ => drop(Client::abandoning(work.as_mut()).await),
                                }
                                return under_way.end(trace::end(work.as_mut()), Some(failure));
                            }
                            None => work.as_mut().await,
                        },
                        ended => ended.flatten(),
                    };
                    let waits = trace::end(work.as_mut());
                    drop((work, change));
                    under_way.end(waits, reply_with(reply, gate.check().and(result), answer));
                }));
            }
        }
        self.gate.pass();
    }

    /// Returns the path walk before a request.
    pub(crate) fn end_walk(&self, call: Call) -> Walk {
        let Adapter { path_walks, known_inodes, trust, view, .. } = &*self.adapter;
        let is_directory = || {
            call.inode == view.root
                || known_inodes
                    .as_removed(call.inode)
                    .is_some_and(|of| of.kind == FileKind::Directory)
        };
        match call.operation {
            "getattr" | "getxattr" if *trust != Trust::None && is_directory() => {
                path_walks.pass_directory(call.thread)
            }
            _ => path_walks.end(call.thread),
        }
    }

    fn limits(&self, call: Call) -> Limits {
        Limits {
            call,
            request: self.gate.interrupts.register(call.request),
            time: (!self.is_hard).then(|| timeout_of(call.operation)),
            has_given_up: self.abandoned.has_thread(call.thread),
            client: self.adapter.client.clone(),
        }
    }

    /// Takes a box, so that the code of a task is not compiled again for each operation.
    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let running = self.gate.enter();
        self.runtime.spawn(async move {
            task.await;
            drop(running);
        });
    }

    /// Runs a request that answers itself until it has to wait, and then in a task.
    fn start(&self, mut request: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let begun = begin(
            &self.runtime,
            pin!(async {
                request.as_mut().await;
                Ok(())
            }),
        );
        if begun.is_pending() {
            self.spawn(request);
        }
        self.adapter.arrivals.handled(|| ());
    }

    /// As [`MinistryFilesystem::serve`], for requests that return an object.
    pub(crate) fn serve_entry<F>(
        &self,
        call: Call,
        reply: ReplyEntry,
        work: impl FnOnce(Arc<Adapter>) -> F + Send + 'static,
    ) where
        F: Future<Output = Result<Attributes, FsError>> + Send + 'static,
    {
        let show = Arc::clone(&self.adapter);
        let work =
            move |adapter| async move { Ok(show.show_entry(call.user, &work(adapter).await?)?) };
        self.serve(call, reply, work, |reply, shown| {
            reply.entry(&TIME_TO_LIVE, &shown, GENERATION);
        });
    }

    /// As [`MinistryFilesystem::serve`], for requests without a result.
    pub(crate) fn serve_empty<F, E>(
        &self,
        call: Call,
        reply: ReplyEmpty,
        work: impl FnOnce(Arc<Adapter>) -> F + Send + 'static,
    ) where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<Failure>,
    {
        let work = |adapter| async move { work(adapter).await.map_err(Into::into) };
        self.serve(call, reply, work, |reply: ReplyEmpty, ()| reply.ok());
    }

    /// Executes a lock request. It has no deadline here, because a wait for a lock may take hours,
    /// and the client has a deadline for everything else.
    pub(crate) fn serve_lock(&self, req: &Request, asked: Asked, reply: ReplyEmpty) {
        self.arrive(req);
        // Nobody writes there, so no lock needs to exclude anyone.
        if self.adapter.snapshots.find(asked.inode).is_some() {
            return reply.ok();
        }
        let operation = if asked.sleeps { "setlkw" } else { "setlk" };
        let (adapter, gate) = (Arc::clone(&self.adapter), Arc::clone(&self.gate));
        let request = req.request_id().0;
        let waiting = self.gate.interrupts.register(request);
        let call = Call {
            request,
            operation,
            inode: asked.inode,
            thread: asked.thread,
            user: asked.caller.uid,
            changes: [Some(asked.inode), None],
        };
        let (under_way, is_hard) = (self.observer.begin(call), self.is_hard);
        // An abandoned close would also end the locks of a later process, to which the kernel can give the same owner.
        let (earlier, abandoned) =
            (self.abandoned.before(call.changes), Arc::clone(&self.abandoned));
        self.start(Box::pin(async move {
            let lock = async {
                tokio::select! {
                    biased;
                    () = abandoned::ended(earlier) => {}
                    () = waiting.interrupted.cancelled(), if asked.sleeps => return Err(FsError::Interrupted.into()),
                }
                gate.lock(&adapter, request, asked, &waiting).await
            };
            let mut work =
                pin!(trace::scope(under_way.origin, adapter.client.waiting(is_hard, lock)));
            let ended = tokio::select! {
                biased;
                result = work.as_mut() => Some(result),
                () = waiting.killed(call.thread) => None,
                () = adapter.client.until_refused() => Some(Err(REFUSED)),
            };
            let result = match ended {
                Some(result) => result,
                None => match abandoned.add(call) {
                    // A lock that is granted now ends with the close, which waits behind this.
                    Some(_unfinished) => {
                        let failure = Failure::from(FsError::Interrupted);
                        reply.refuse(failure.errno());
                        let _nobody_waits = work.as_mut().await;
                        return under_way.end(trace::end(work), Some(failure));
                    }
                    None => work.as_mut().await,
                },
            };
            let failure = reply_with(reply, result, |reply, ()| reply.ok());
            under_way.end(trace::end(work), failure);
        }));
    }

    /// Lists names into the buffer of the reply.
    pub(crate) fn serve_listing(
        &self,
        call: Call,
        number: FileHandle,
        offset: u64,
        mut reply: impl Listing + Refuse,
    ) {
        let (adapter, mut under_way) = (Arc::clone(&self.adapter), self.observer.begin(call));
        let (limits, is_hard) = (self.limits(call), self.is_hard);
        self.start(Box::pin(async move {
            let mut ticket = None;
            let put = |inode, cookie, name: &[u8], entry: Option<&Entry>| {
                if entry.is_some_and(|entry| reply.add_file(&adapter, call, &mut ticket, entry)) {
                    return false;
                }
                let kind = entry.map_or(FileKind::Directory, |entry| entry.kind);
                let (inode, kind) = (convert::inode_number(inode), convert::file_type(kind));
                reply.add_name(inode, cookie, kind, name)
            };
            let (result, waits) = {
                let mut work = pin!(trace::scope(
                    under_way.origin,
                    adapter.client.waiting(is_hard, adapter.list(number, offset, put))
                ));
                let result = tokio::select! {
                    biased;
                    result = work.as_mut() => result,
                    failure = limits.reached(&mut under_way) => Err(failure),
                };
                (result, trace::end(work))
            };
            under_way.end(waits, reply_with(reply, result, |reply, ()| reply.send()));
        }));
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::{Builder, Runtime};
    use tokio::sync::oneshot;
    use tokio::time::sleep;

    use super::*;

    fn runtime() -> Runtime {
        Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
    }

    type Begun = Poll<Result<u32, Failure>>;

    #[test]
    fn what_need_not_wait_is_done_on_the_thread_that_begins_it() {
        let runtime = runtime();
        let mut work = Box::pin(async { Ok(std::thread::current().id()) });
        let here = Poll::Ready(Ok(std::thread::current().id()));
        assert_eq!(begin(runtime.handle(), work.as_mut()), here);
    }

    #[test]
    fn what_waits_for_time_or_others_is_gone_on_with_in_a_task() {
        let runtime = runtime();
        let (send, receive) = oneshot::channel();
        let mut work = Box::pin(async {
            sleep(Duration::from_millis(1)).await;
            tokio::spawn(async { send.send(7).unwrap() }).await.unwrap();
            Ok(receive.await.unwrap())
        });
        let begun: Begun = begin(runtime.handle(), work.as_mut());
        assert_eq!(begun, Poll::Pending);
        assert_eq!(runtime.block_on(runtime.spawn(work)).unwrap(), Ok(7));
    }

    #[test]
    fn a_panic_ends_the_request_and_not_the_thread_that_reads_them() {
        let runtime = runtime();
        let mut work = Box::pin(async { panic!("on purpose") });
        let begun: Begun = begin(runtime.handle(), work.as_mut());
        assert_eq!(begun, Poll::Ready(Err(Failure::Fs(FsError::Damaged))));
    }
}
