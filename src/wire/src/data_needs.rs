//! The capabilities that each kind of data request needs.

use ministry_types::{InodeId, TruncateMark};

use crate::data::{ALL_FILES, DataAction, DataRequest};

/// How a request uses one file.
#[derive(Debug)]
pub struct DataNeed<'a> {
    /// The file.
    pub inode: InodeId,
    /// Whether its bytes change.
    pub is_write: bool,
    /// The marks that the request has for it. A reader replaces them by the signed ones.
    pub truncates: &'a mut Vec<TruncateMark>,
}

impl DataRequest {
    /// Returns the files for which a limited client needs capabilities. `None`: it may never send this request.
    pub fn needs(&mut self) -> Option<Vec<DataNeed<'_>>> {
        if self.forwarded.is_some() {
            return None;
        }
        let is_of_group = self.inode == ALL_FILES && self.truncates.is_empty();
        let read = DataNeed { inode: self.inode, is_write: false, truncates: &mut self.truncates };
        match &mut self.action {
            // It shows and changes nothing.
            DataAction::Sync { .. } if is_of_group => Some(Vec::new()),
            DataAction::Read { .. }
            | DataAction::ReadReplica { .. }
            | DataAction::Seek { .. }
            | DataAction::Sync { .. } => Some(vec![read]),
            DataAction::Write { .. } | DataAction::WriteList { .. } | DataAction::Space { .. } => {
                Some(vec![DataNeed { is_write: true, ..read }])
            }
            DataAction::Copy { source, .. } => Some(vec![
                DataNeed { is_write: true, ..read },
                DataNeed { inode: source.inode, is_write: false, truncates: &mut source.truncates },
            ]),
            DataAction::Snapshot(action) => action.is_read().then(|| vec![read]),
            DataAction::Truncate { .. }
            | DataAction::Purge
            | DataAction::PurgeList { .. }
            | DataAction::Lend
            | DataAction::Settle
            | DataAction::List { .. }
            | DataAction::Review
            | DataAction::Compare { .. }
            | DataAction::Fetch { .. }
            | DataAction::Restore { .. }
            | DataAction::Flush { .. }
            | DataAction::Vouch { .. }
            | DataAction::Spoil { .. }
            | DataAction::Examine
            | DataAction::Dirty(_)
            | DataAction::Missed { .. }
            | DataAction::ClosedBy
            | DataAction::Mend(_)
            | DataAction::Complete
            | DataAction::Witness { .. }
            | DataAction::Cold(_)
            | DataAction::Remember => None,
        }
    }
}
