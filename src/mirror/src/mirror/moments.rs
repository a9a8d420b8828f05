//! A target remembers the state of the cluster that it has last copied, so that an old snapshot does not take it back.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::options::Options;
use super::source::Source;
use crate::error::{Error, Locate, Result};
use crate::index::Index;
use crate::state_files;
use crate::trees::{Moment, Tree};

const MOMENT: &str = ".ministry-mirror/moment";
/// A snapshot can have changes from so long after its time, because it waits for mounts, and clocks differ.
const TIME_SLACK: Duration = Duration::from_mins(2);

#[derive(Serialize, Deserialize)]
struct StoredMoment {
    origin: String,
    #[serde(flatten)]
    moment: Moment,
}

/// Fails if the source is a snapshot, and the target has a later state of it. `is_marked`: it is a mirror of this source.
pub async fn check(
    source: &Source,
    (target, index): (&dyn Tree, &Index),
    options: &Options,
    is_marked: bool,
) -> Result<()> {
    let moment =
        source.live().and_then(Tree::moment).filter(|_| is_marked && !options.allows_older);
    let Some(Moment { version, snapshot: Some(time) }) = moment else { return Ok(()) };
    let stored = state_files::read(target, MOMENT).await.at(target.name(), MOMENT.as_ref())?;
    let stored = stored.and_then(|text| serde_json::from_slice::<StoredMoment>(&text).ok());
    let is_older = match stored.filter(|of| of.origin == source.origin()).map(|of| of.moment) {
        Some(Moment { version: last, snapshot: Some(_) }) => version < last,
        Some(live) if version <= live.version => true,
        // A follower copies for long after its record, and earlier releases have made none.
        _ => index.newest_change()?.is_some_and(|newest| newest.since(time) > TIME_SLACK),
    };
    match source.live().filter(|_| is_older) {
        Some(snapshot) => Err(Error::Older(snapshot.name().to_owned())),
        None => Ok(()),
    }
}

/// Notes the state that is about to be copied.
pub async fn record(source: &Source, target: &dyn Tree) -> Result<()> {
    let Some(moment) = source.live().and_then(Tree::moment) else { return Ok(()) };
    let text = serde_json::to_vec(&StoredMoment { origin: source.origin().to_owned(), moment })
        .expect("plain data");
    let written = async {
        match state_files::read(target, MOMENT).await? {
            Some(same) if same == text => Ok(()),
            _ => state_files::replace(target, MOMENT, text).await,
        }
    };
    match written.await.at(target.name(), MOMENT.as_ref()) {
        // This run may be the one that makes room. Without a record, the index decides.
        Err(error) if error.is_full() => {
            let _if_there_is_one = target.remove(MOMENT.as_ref()).await;
            Ok(())
        }
        other => other,
    }
}
