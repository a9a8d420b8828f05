//! Reads and changes the bounds of trashes, the holds on snapshots and the records of backups, for several commands.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use ministry_types::Timestamp;
use ministry_types::retention::{Retention, RetentionChange};
use ministry_types::volumes::VolumeId;

use crate::access::Repeat;
use crate::{Access, Failure};

/// Returns the time of this machine.
pub fn now() -> Timestamp {
    Timestamp(UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as i64)
}

async fn ask(access: &mut Access, change: Option<RetentionChange>) -> Result<Retention, Failure> {
    let asked = access.change(Repeat::Harmless, |client, context| async move {
        client.retention(context, change).await
    });
    Box::pin(asked).await
}

/// Returns the bounds, the holds and the records of backups.
pub async fn read(access: &mut Access) -> Result<Retention, Failure> {
    ask(access, None).await
}

/// Makes a change, and returns the new state.
pub async fn change(access: &mut Access, change: RetentionChange) -> Result<Retention, Failure> {
    ask(access, Some(change)).await
}

/// Returns the bytes in each trash that is not empty.
pub async fn trash_sizes(access: &mut Access) -> Result<BTreeMap<VolumeId, u64>, Failure> {
    let asked = access.change(Repeat::Harmless, |client, context| async move {
        client.trash_sizes(context).await
    });
    Box::pin(asked).await
}

/// Refuses a bound that would empty a trash because its unit was forgotten.
pub fn check_bound(bytes: u64) -> Result<(), String> {
    let refusal = || format!("a bound of {bytes} bytes would empty the trash: give at least 1M");
    (bytes >= 1 << 20).then_some(()).ok_or_else(refusal)
}
