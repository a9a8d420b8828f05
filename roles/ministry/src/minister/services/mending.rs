//! Replaces the fragments of coded pieces that are damaged, or whose holders leave. See `docs/design/cold-data.md`.
//!
//! # Invariants
//!
//! The log has the name of a new fragment before it is stored, and only a loose one is deleted. So no failover leaves a
//! fragment that nobody knows, or a record that names a deleted one.

use std::sync::Arc;

use ministry_cold::ShelfError;
use ministry_types::InodeId;
use ministry_types::cold::{Fragment, Segment, SegmentChange, SegmentStep, Stage, StripeStep};
use ministry_types::limits::CHUNK_BYTES;
use ministry_wire::minister::Refusal;

use super::cold::{ColdData, alive};
use crate::member::Member;
use crate::minister::reign::Reign;
use crate::runner::Failure;

/// Why a piece is not whole again.
pub(crate) enum Unmended {
    /// Too few fragments are left.
    Lost,
    /// It may work later.
    Failed(Failure),
}

impl From<Refusal> for Unmended {
    fn from(refusal: Refusal) -> Unmended {
        Unmended::Failed(refusal.into())
    }
}

/// Only a piece that cannot be rebuilt is lost. A new holder can answer that it lacks a fragment too.
fn failed(error: ShelfError) -> Unmended {
    Unmended::Failed(Failure(format!("a fragment of cold data cannot be replaced: {error}")))
}

/// The repairs of one reign.
pub struct Mending {
    pub(crate) member: Arc<Member>,
    pub(crate) reign: Arc<Reign>,
    pub(crate) cold: Arc<ColdData>,
}

impl Mending {
    async fn log(
        &self,
        inode: InodeId,
        segment: &Segment,
        step: StripeStep,
    ) -> Result<bool, Refusal> {
        self.cold.log(inode, SegmentChange::of(segment, SegmentStep::Repair(step))).await
    }

    /// Returns a committed record as it is now, unless it is gone or migrates.
    fn current(&self, inode: InodeId, known: &Segment) -> Result<Option<Segment>, Refusal> {
        let (namespace, chunk) = (self.member.machine.namespace(), known.bytes.start / CHUNK_BYTES);
        let found =
            self.reign.read_served(inode, |state| namespace.cold_chunk(state, inode, chunk))?;
        let found = found.here().flatten().and_then(|chunk| chunk.get(known.id).cloned());
        Ok(found.filter(|of| of.stage != Stage::Copying))
    }

    /// Replaces the fragments of a piece that are bad. `leaves`: whether a holder must lose all its fragments.
    pub(crate) async fn repair(
        &self,
        (inode, known): (InodeId, &Segment),
        damaged: &[Fragment],
        leaves: impl Fn(&Fragment) -> bool,
    ) -> Result<(), Unmended> {
        let context = &self.member.context;
        let _turn = context.repair_turn.lock().await;
        let tier = context.map.borrow().tiers.get(known.tier).cloned();
        let (Some(tier), Some(mut segment)) = (tier, self.current(inode, known)?) else {
            return Ok(());
        };
        let (Some(code), mut shards) = (tier.code(), None) else { return Ok(()) };
        let mut result = Ok(());
        // A spare node goes to a fragment that is missing, before one that only should move.
        let (alive, fragments) = (alive(&context.map.borrow()), &segment.stripe.fragments);
        let mut places = Vec::from_iter(0..fragments.len());
        places.sort_by_key(|at| {
            alive.contains(&fragments[*at].holder) && !damaged.contains(&fragments[*at])
        });
        for place in places {
            let old = segment.stripe.fragments[place];
            if !damaged.contains(&old) && !leaves(&old) {
                continue;
            }
            // Those that should leave count in their domains too, because they may find no other place.
            let others = segment.stripe.fragments.iter().filter(|of| **of != old);
            let others = Vec::from_iter(others.map(|of| of.holder));
            // A damaged fragment gives its space back, and a piece that lacks several is in danger.
            let lacking = segment.stripe.fragments.iter().filter(|of| !alive.contains(&of.holder));
            let can_wait = !damaged.contains(&old) && lacking.count() < 2;
            let holder = match context.pieces.place(&tier, &others, 1, can_wait).await {
                Ok(chosen) => chosen[0],
                Err(error) => {
                    result = Err(failed(error));
                    continue;
                }
            };
            let rebuilt = match &shards {
                Some(rebuilt) => rebuilt,
                None => {
                    &*shards.insert(context.pieces.rebuild((&tier, code), (inode, &segment)).await)
                }
            };
            let shard = match rebuilt {
                Ok(shards) => shards[place].clone(),
                // Its other blocks can still be read, and it must not keep a node from leaving.
                Err(ShelfError::Missing) => match context.pieces.shard(code, &segment, old).await {
                    Ok(shard) => shard,
                    Err(_) => continue,
                },
                Err(error) => return Err(failed(error.clone())),
            };
            let new = Fragment { holder, serial: segment.stripe.next_serial };
            let refused =
                || Unmended::Failed(Failure("the record of a fragment has changed".to_owned()));
            if !self.log(inode, &segment, StripeStep::Plan(place as u8, new)).await? {
                return Err(refused());
            }
            context.pieces.restore(code, &segment, new, shard).await.map_err(failed)?;
            if !self.log(inode, &segment, StripeStep::Moved(new)).await? {
                return Err(refused());
            }
            metrics::counter!("ministry_minister_replaced_fragments_total").increment(1);
            (segment.stripe.fragments[place], segment.stripe.next_serial) = (new, new.serial + 1);
        }
        if shards == Some(Err(ShelfError::Missing)) { Err(Unmended::Lost) } else { result }
    }

    /// Ends a repair that has failed, and deletes the loose fragments whose holders answer.
    pub(crate) async fn tidy(&self, inode: InodeId, segment: &Segment) -> Result<(), Failure> {
        let context = &self.member.context;
        if let Some((_, incoming)) = segment.stripe.incoming {
            let busy = |_| Failure("a repair of cold data is running".to_owned());
            let _turn = context.repair_turn.try_lock().map_err(busy)?;
            self.log(inode, segment, StripeStep::Abandon(incoming)).await?;
        }
        // A revival can choose a member that still reads them.
        if !segment.stripe.loose.is_empty() && !self.cold.is_stored_by_all().await {
            return Err(Failure("a member of the ministry lacks the newest records".to_owned()));
        }
        for loose in &segment.stripe.loose {
            // The return of a holder begins another pass.
            if context.pieces.holders.delete(segment.id, *loose).await.is_ok() {
                self.log(inode, segment, StripeStep::Deleted(*loose)).await?;
            }
        }
        Ok(())
    }
}
