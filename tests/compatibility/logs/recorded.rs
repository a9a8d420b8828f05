//! The logs of the ministries in the data folders. They have what random commands do not reach.

use std::path::Path;

use ministry_raft::{Body, Committed, Fatal, RocksLog};
use ministry_types::GroupId;

use super::Log;

/// Returns the commands of a group, if the node has them from the beginning.
fn commands(log: &RocksLog, group: GroupId) -> Option<Vec<Vec<u8>>> {
    let mut found = Vec::new();
    let mut collect = |entries: Vec<Committed>| {
        for entry in entries {
            if let Body::Commands(commands) = entry.body {
                found.extend(commands.iter().map(|command| command.to_vec()));
            }
        }
        Ok(())
    };
    log.replay(group, None, &mut collect).ok().map(|()| found)
}

pub(super) fn read(top: &Path) -> [Log; 2] {
    let open = |node| RocksLog::open(&top.join(format!("nodes/{node}/log")), Fatal::new()).unwrap();
    let stores = [0, 1, 2].map(open);
    [GroupId(1), GroupId(2)].map(|group| {
        let whole = stores.iter().filter_map(|store| commands(store, group));
        let mut log = Log::new(group);
        for command in whole.max_by_key(Vec::len).expect("a node has the whole log") {
            log.apply(&command);
        }
        log
    })
}
