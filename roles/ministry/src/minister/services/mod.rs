//! The features of a minister beside ordinary changes and queries. Each type owns the tables that only it uses.

pub mod check;
pub mod cold;
pub mod feed;
pub mod mending;
pub mod migration;
pub mod quotas;
pub mod removal;
pub mod snapshots;
pub mod transactions;
pub mod trash;
pub mod volumes;

pub use check::Checks;
pub use cold::ColdData;
pub use feed::Feed;
pub use mending::Mending;
pub use migration::Migrations;
pub use quotas::Quotas;
pub use removal::Removal;
pub use snapshots::Snapshots;
pub use transactions::Transactions;
pub use trash::Trash;
pub use volumes::Volumes;
