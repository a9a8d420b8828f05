//! Stores, reads, checks and deletes pieces, wherever their tier keeps them.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use ministry_types::cold::{Fragment, Segment};
use ministry_types::tiers::{Code, Tier};
use ministry_types::{InodeId, NodeId};

use crate::coding::{FRAGMENT_BLOCK_BYTES, shard_blocks};
use crate::holders::choose;
use crate::piece::sealed_size;
use crate::striping::{Striped, compute};
use crate::{
    Compute, Entropy, Holders, Item, NoHolders, Piece, Shelf, ShelfCall, ShelfError, Shelves,
    in_place, system_entropy,
};

/// Time limit for moving one piece. It is enough for half a megabit a second.
pub const PIECE_TIMEOUT: Duration = Duration::from_mins(5);

/// The access of one node to all tiers. A call for a bucket can take any time, so its caller sets a limit.
#[derive(Clone)]
pub struct Pieces {
    /// Keep the pieces of buckets.
    pub shelves: Shelves,
    /// Keep the fragments of codes.
    pub holders: Arc<dyn Holders>,
    /// Gives ids and keys, and chooses holders.
    pub entropy: Entropy,
    /// Encrypt and encode.
    pub threads: Compute,
}

/// What a check has found of a piece.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// Nothing that has answered is damaged.
    Readable,
    /// The fragments in these places are missing or damaged. The others may give them back.
    Damaged(Vec<usize>),
    /// The bucket lacks it, or has other bytes.
    Lost,
}

/// Returns the space that the piece of a record takes.
pub fn stored_bytes(tier: &Tier, segment: &Segment) -> u64 {
    let sealed = sealed_size(segment.content.count());
    let coded =
        |code: Code| code.width() as u64 * shard_blocks(code, sealed) * FRAGMENT_BLOCK_BYTES;
    tier.code().map_or(sealed, coded)
}

/// Counts a call, and the bytes that it has moved.
fn count<T>(
    tier: &Tier,
    call: &'static str,
    bytes: u64,
    result: Result<T, ShelfError>,
) -> Result<T, ShelfError> {
    let (name, word) = (tier.name.clone(), if result.is_ok() { "ok" } else { "failed" });
    metrics::counter!("ministry_node_tier_calls_total", "tier" => name.clone(), "call" => call, "result" => word)
        .increment(1);
    if result.is_ok() && bytes > 0 {
        metrics::counter!("ministry_node_tier_bytes_total", "tier" => name, "call" => call)
            .increment(bytes);
    }
    result
}

impl Pieces {
    /// Returns the access of a program that has only buckets, and computes on the calling thread.
    pub fn of_buckets(shelves: Shelves) -> Pieces {
        Pieces {
            shelves,
            holders: Arc::new(NoHolders),
            entropy: system_entropy(),
            threads: in_place(),
        }
    }

    /// Returns the shelf of a tier in a bucket.
    pub fn shelf(&self, tier: &Tier) -> Result<Arc<dyn Shelf>, ShelfError> {
        (self.shelves)(tier).map_err(ShelfError::Unavailable)
    }

    fn striped<'a>(&'a self, code: Code, segment: &'a Segment) -> Striped<'a> {
        Striped { holders: &*self.holders, threads: &self.threads, code, segment }
    }

    /// Chooses so many further holders for a piece, beside those that stay. A bucket needs none. `can_wait`: the fragments take
    /// only spare room.
    pub fn place<'a>(
        &'a self,
        tier: &'a Tier,
        staying: &'a [NodeId],
        count: usize,
        can_wait: bool,
    ) -> ShelfCall<'a, Vec<NodeId>> {
        Box::pin(async move {
            let Some(code) = tier.code() else { return Ok(Vec::new()) };
            let mut candidates = self.holders.candidates().await;
            candidates
                .retain(|of| tier.segment_bytes <= if can_wait { of.spare_room } else { of.room });
            let known =
                staying.iter().map(|node| (*node, self.holders.domain(*node).unwrap_or_default()));
            let mut taken = Vec::from_iter(known);
            for _ in 0..count {
                let mut random = [0; 8];
                (self.entropy)(&mut random);
                let chosen = choose(code, &candidates, &taken, u64::from_le_bytes(random));
                let why = "too few nodes in different failure domains answer and have room";
                let chosen = chosen.ok_or_else(|| ShelfError::Unavailable(why.to_owned()))?;
                taken.push((chosen.node, chosen.domain.clone()));
            }
            Ok(taken.into_iter().skip(staying.len()).map(|(node, _)| node).collect())
        })
    }

    /// Stores the sealed piece of a record durably.
    pub fn put<'a>(
        &'a self,
        tier: &'a Tier,
        segment: &'a Segment,
        sealed: Bytes,
    ) -> ShelfCall<'a, ()> {
        let size = sealed.len() as u64;
        let put = async move {
            match tier.code() {
                Some(code) => self.striped(code, segment).put(sealed).await,
                None => self.shelf(tier)?.put(Item::Piece(segment.id), sealed).await,
            }
        };
        Box::pin(async move { count(tier, "put", size, put.await) })
    }

    async fn get(
        &self,
        tier: &Tier,
        segment: &Segment,
        bytes: Range<u64>,
    ) -> Result<Bytes, ShelfError> {
        let size = bytes.end - bytes.start;
        let get = async {
            match tier.code() {
                Some(code) => self.striped(code, segment).get(bytes).await,
                None => self.shelf(tier)?.get(segment.id, bytes).await,
            }
        };
        count(tier, "get", size, get.await)
    }

    /// Returns a unit of a piece, or all its blocks. A piece with other bytes counts as missing.
    pub fn open<'a>(
        &'a self,
        tier: &'a Tier,
        (inode, segment): (InodeId, &'a Segment),
        blocks: Range<u64>,
    ) -> ShelfCall<'a, Bytes> {
        Box::pin(async move {
            // Bytes can be damaged on their way.
            for _ in 0..2 {
                let bytes = sealed_size(blocks.start)..sealed_size(blocks.end);
                let (sealed, segment, blocks) =
                    (self.get(tier, segment, bytes).await?, segment.clone(), blocks.clone());
                let open = move || Piece::of(inode, &segment).open(&blocks, &sealed);
                if let Ok(opened) = compute(&self.threads, open).await? {
                    return Ok(opened.into());
                }
            }
            Err(ShelfError::Missing)
        })
    }

    /// Deletes the piece of a row of garbage. It fails if a holder is away, after the others have deleted their fragments.
    pub fn delete<'a>(&'a self, tier: &'a Tier, segment: &'a Segment) -> ShelfCall<'a, ()> {
        let delete = async move {
            if tier.code().is_none() {
                return self.shelf(tier)?.delete(Item::Piece(segment.id)).await;
            }
            let all = segment.stripe.all().map(|of| self.holders.delete(segment.id, of));
            join_all(all).await.into_iter().collect()
        };
        Box::pin(async move { count(tier, "delete", 0, delete.await) })
    }

    /// Checks that a piece has its size. With `reads`, all its bytes are verified.
    pub fn check<'a>(
        &'a self,
        tier: &'a Tier,
        (inode, segment): (InodeId, &'a Segment),
        reads: bool,
    ) -> ShelfCall<'a, Verdict> {
        Box::pin(async move {
            let blocks = segment.content.count();
            if let Some(code) = tier.code() {
                let results = self.striped(code, segment).verify(reads).await;
                let damaged =
                    (0..results.len()).filter(|at| results[*at] == Err(ShelfError::Missing));
                return match Vec::from_iter(damaged) {
                    places if !places.is_empty() => Ok(Verdict::Damaged(places)),
                    _ => results.into_iter().collect::<Result<(), _>>().map(|()| Verdict::Readable),
                };
            }
            let end = sealed_size(blocks);
            let found = match reads {
                true => self.open(tier, (inode, segment), 0..blocks).await,
                false => self.get(tier, segment, end.saturating_sub(1)..end).await,
            };
            match found {
                Ok(bytes) if !bytes.is_empty() => Ok(Verdict::Readable),
                Ok(_) | Err(ShelfError::Missing) => Ok(Verdict::Lost),
                Err(error) => Err(error),
            }
        })
    }

    /// Returns the shards of a coded piece, in the order of their places. They come from bytes that its key has proved right.
    pub fn rebuild<'a>(
        &'a self,
        (tier, code): (&'a Tier, Code),
        (inode, segment): (InodeId, &'a Segment),
    ) -> ShelfCall<'a, Vec<Bytes>> {
        Box::pin(async move {
            let blocks = 0..segment.content.count();
            let sealed = self.get(tier, segment, 0..sealed_size(blocks.end)).await?;
            let (copy, record) = (sealed.clone(), segment.clone());
            let opens = move || Piece::of(inode, &record).open(&blocks, &copy).is_ok();
            match compute(&self.threads, opens).await? {
                true => self.striped(code, segment).shards(sealed).await,
                false => Err(ShelfError::Missing),
            }
        })
    }

    /// Returns the shard of one fragment, which only its checksums prove right.
    pub fn shard<'a>(
        &'a self,
        code: Code,
        segment: &'a Segment,
        fragment: Fragment,
    ) -> ShelfCall<'a, Bytes> {
        Box::pin(async move { self.striped(code, segment).shard(fragment).await.map(Bytes::from) })
    }

    /// Stores a rebuilt shard as a new fragment, and reads it back.
    pub fn restore<'a>(
        &'a self,
        code: Code,
        segment: &'a Segment,
        fragment: Fragment,
        shard: Bytes,
    ) -> ShelfCall<'a, ()> {
        Box::pin(async move {
            let striped = self.striped(code, segment);
            striped.store(fragment, shard.clone()).await?;
            striped.read_back(fragment, &shard).await
        })
    }
}
