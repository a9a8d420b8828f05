//! Balancing: what the cluster log stores about it, and what operators see. The policy is in the
//! crate `ministry-balance`. See `docs/design/balancing.md`.

mod ledger;
mod settings;
mod status;

pub use ledger::{BalanceOrder, BalanceState, LedgerEntry, Step};
pub use settings::{Assignment, BalanceSettings, Limit, Mode, Rule, percent, time_text};
pub use status::{
    Advice, BalanceStatus, HistoryCursor, HistoryPage, MinistryBalance, NodeBalance, Unrelieved,
};
