//! Keeps the members of a placement group equal. Uses only [`super::disk`].
//!
//! | modules | subject |
//! |---|---|
//! | [`view`], [`groups`], [`progress`] | which members are in sync, and which are on their way |
//! | [`range_locks`] | the order of requests for the same bytes |
//! | [`forwarding`], [`syncs`] | how changes and syncs reach the other members |
//! | [`unfinished`], [`missed`], [`history`] | changes that not all members have |
//! | [`dirty`] | what has changed here since all members were in sync |
//! | [`effects`] | changes that must not be applied again |
//! | [`announcements`] | how far the store has come, and which changes are complete |
//! | [`loans`], [`contacts`] | which members support this master, and which do not answer |

pub mod announcements;
pub mod contacts;
pub mod dirty;
pub mod effects;
pub mod forwarding;
pub mod groups;
pub mod history;
pub mod loans;
pub mod missed;
pub mod progress;
pub mod range_locks;
pub mod syncs;
pub mod unfinished;
pub mod view;

use std::sync::Arc;

use ministry_transport::data_stream::DataStreams;

use super::disk::local::Local;
use super::tasks::Tasks;
use contacts::Contacts;
use dirty::DirtyRegions;
use effects::Effects;
use forwarding::Backlogs;
use groups::Groups;
use loans::Loans;
use range_locks::RangeLocks;
use syncs::Syncs;
use unfinished::Changes;
use view::ClusterView;

/// The state of this node as a member of its placement groups.
pub(super) struct Replication {
    tasks: Tasks,
    pub view: ClusterView,
    pub local: Local,
    pub streams: Arc<DataStreams>,
    pub groups: Groups,
    pub changes: Arc<Changes>,
    pub dirty: DirtyRegions,
    pub effects: Effects,
    pub loans: Loans,
    pub contacts: Contacts,
    pub ranges: Arc<RangeLocks>,
    pub backlogs: Backlogs,
    syncs: Syncs,
}

impl Replication {
    pub(super) fn new(
        tasks: Tasks,
        view: ClusterView,
        local: Local,
        streams: Arc<DataStreams>,
    ) -> Arc<Replication> {
        Arc::new(Replication {
            tasks,
            view: view.clone(),
            dirty: DirtyRegions::new(view.clone(), &local),
            local,
            streams,
            changes: Arc::new(Changes::new(view.watch())),
            groups: Groups::new(view),
            effects: Effects::default(),
            loans: Loans::new(),
            contacts: Contacts::default(),
            ranges: RangeLocks::new(),
            backlogs: Backlogs::default(),
            syncs: Syncs::default(),
        })
    }
}
