//! What a store that counts no generations and no damage can say about itself.

use ministry_types::stores::{StoreHealth, StoreHistory};

use super::Storekeeper;

/// Methods of [`Storekeeper`] with the same names take precedence.
pub(crate) trait Account {
    fn history(&self) -> StoreHistory;
    fn health(&self) -> StoreHealth;
}

impl Account for Storekeeper {
    fn history(&self) -> StoreHistory {
        let processes = self.replication.local.history().0.into_iter();
        StoreHistory {
            processes: processes.map(|process| (process, 0)).collect(),
            ..Default::default()
        }
    }

    fn health(&self) -> StoreHealth {
        StoreHealth::default()
    }
}
