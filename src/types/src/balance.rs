//! Balancing: what the cluster log stores about it, and what operators see. The policy is in the
//! crate `ministry-balance`. See `docs/design/balancing.md`.

mod ledger;
mod report;
mod resource;
mod settings;
mod spread;
mod status;
mod waits;

pub use ledger::{BalanceOrder, BalanceState, LedgerEntry, Step};
pub use report::{Candidate, Chore, LoadDetails, MemberDetails, MinisterDetails};
pub use resource::Resource;
pub use settings::{Assignment, BalanceSettings, Limit, Mode, Rule, percent, time_text};
pub use spread::{BUCKETS, Buckets, Holder, Spread, SpreadKind, Spreads, bucket_of};
pub use status::{
    Advice, BalanceDetails, BalanceStatus, HistoryCursor, HistoryPage, MinistryBalance,
    NodeBalance, NodeResources, Unrelieved,
};
pub use waits::Waits;
