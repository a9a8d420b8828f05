//! Finds damage in the log, the state and the snapshots of a node that does not run. Changes nothing.
//!
//! [`crate::rejoin`] refills a node with such damage, and [`crate::check`] reports it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use ministry_raft::{FileSpool, LogError, LogSpan, RocksLog, is_contradiction};
use ministry_roles_node::stored_state;
use ministry_storage::RocksKv;
use ministry_types::GroupId;

use crate::folder::last_failure;

/// Reads these stores of a data folder whole, and returns what is damaged. Errors of the operating system are no damage.
/// Blocks.
pub fn find(folder: &Path) -> Option<String> {
    let damaged = |store: &str, why: String| format!("the store '{store}' is damaged ({why})");
    let spans = match RocksLog::examine(&folder.join("log")) {
        Ok(spans) => spans,
        Err(LogError::Damaged(why)) => return Some(damaged("log", why)),
        Err(LogError::Shorter { .. }) => {
            return Some(damaged("log", "it ends before what was acknowledged".to_owned()));
        }
        Err(LogError::Disk { .. }) => BTreeMap::new(),
    };
    let examine =
        |store, find: fn(&Path) -> Option<String>| Some(damaged(store, find(&folder.join(store))?));
    examine("state", RocksKv::find_damage)
        .or_else(|| examine("snapshots", FileSpool::find_damage))
        .or_else(|| misfit(folder, spans))
        .or_else(|| last_failure(folder).filter(|reason| is_contradiction(reason)))
}

/// Finds a group whose state and log are of different moments, so that it cannot start.
fn misfit(folder: &Path, mut spans: BTreeMap<GroupId, LogSpan>) -> Option<String> {
    // The next start replaces the state of such a group.
    spans.retain(|group, _| !FileSpool::is_installing(&folder.join("snapshots"), *group));
    let state = Arc::new(RocksKv::open_for_reading(&folder.join("state")).ok()?);
    let applied = stored_state::applied_entries(state, spans.keys().copied()).ok()?;
    applied.into_iter().find_map(|(group, applied)| {
        let why = spans[&group].misfit(applied)?;
        Some(format!("the stores 'log' and 'state' do not belong together (group {group}: {why})"))
    })
}
