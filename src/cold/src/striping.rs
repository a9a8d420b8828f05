//! Stores one coded piece at its holders, and reads it from those that answer.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use futures::StreamExt;
use futures::channel::oneshot;
use futures::future::{join_all, try_join_all};
use futures::stream::FuturesUnordered;
use ministry_types::cold::{Fragment, Segment};
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::tiers::Code;

use crate::coding::{
    decode, encode, frame, is_intact, salvage, shard_blocks, stored_range, unframe,
};
use crate::piece::sealed_size;
use crate::shelf::Compute;
use crate::{Holders, ShelfError};

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Runs work on another thread.
pub(crate) async fn compute<T: Send + 'static>(
    threads: &Compute,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ShelfError> {
    let (send, result) = oneshot::channel();
    threads(Box::new(move || _ = send.send(work()))).await;
    result.await.map_err(|_| ShelfError::Unavailable("the node is stopping".to_owned()))
}

/// The piece of a record.
pub(crate) struct Striped<'a> {
    pub holders: &'a dyn Holders,
    pub threads: &'a Compute,
    pub code: Code,
    pub segment: &'a Segment,
}

impl Striped<'_> {
    /// Returns the number of blocks in each shard.
    fn blocks(&self) -> u64 {
        shard_blocks(self.code, sealed_size(self.segment.content.count()))
    }

    /// Returns the shards of a piece, in the order of their places.
    pub async fn shards(&self, sealed: Bytes) -> Result<Vec<Bytes>, ShelfError> {
        let code = self.code;
        let all = Bytes::from(compute(self.threads, move || encode(code, &sealed)).await?);
        Ok(all.chunks(all.len() / code.width()).map(|shard| all.slice_ref(shard)).collect())
    }

    pub async fn store(&self, fragment: Fragment, shard: Bytes) -> Result<(), ShelfError> {
        let name = (self.segment.id, fragment.serial);
        let stored = compute(self.threads, move || frame(name, &shard)).await?;
        self.holders.put(name.0, fragment, stored.into()).await
    }

    /// Returns the shard that a holder has.
    pub async fn shard(&self, fragment: Fragment) -> Result<Vec<u8>, ShelfError> {
        self.read(fragment, 0..self.blocks()).await
    }

    /// Fails unless a holder returns this shard.
    pub async fn read_back(&self, fragment: Fragment, shard: &[u8]) -> Result<(), ShelfError> {
        match self.shard(fragment).await {
            Ok(found) if found == shard => Ok(()),
            Err(error @ ShelfError::Unavailable(_)) => Err(error),
            _ => Err(ShelfError::Unavailable(format!(
                "node {} has not kept a new fragment",
                fragment.holder.short()
            ))),
        }
    }

    /// Stores all fragments. Then it compares each with a second encoding, because no read would notice a wrong parity.
    pub async fn put(&self, sealed: Bytes) -> Result<(), ShelfError> {
        let fragments = || self.segment.stripe.fragments.iter().copied();
        if fragments().len() != self.code.width() {
            return Err(ShelfError::Unavailable("the record lacks its holders".to_owned()));
        }
        let shards = self.shards(sealed.clone()).await?;
        try_join_all(fragments().zip(shards).map(|(to, shard)| self.store(to, shard))).await?;
        for (fragment, shard) in fragments().zip(self.shards(sealed).await?) {
            self.read_back(fragment, &shard).await?;
        }
        Ok(())
    }

    /// Returns verified blocks of a shard.
    async fn read(&self, fragment: Fragment, blocks: Range<u64>) -> Result<Vec<u8>, ShelfError> {
        let (name, bytes) = ((self.segment.id, fragment.serial), stored_range(&blocks));
        let stored = self.holders.get(name.0, fragment, bytes.clone()).await?;
        let checked = bytes.clone();
        let open = move || is_intact(name, &checked, &stored).then(|| unframe(&stored));
        let shard = compute(self.threads, open).await?;
        if shard.is_none() {
            // The holder remembers what it finds, so the next check has the fragment replaced.
            let _known_already = self.holders.verify(name.0, fragment, bytes).await;
        }
        shard.ok_or(ShelfError::Missing)
    }

    /// Returns bytes of the sealed piece. What a holder does not give is decoded from the others.
    pub async fn get(&self, bytes: Range<u64>) -> Result<Bytes, ShelfError> {
        let (size, fragments) = (self.blocks() * BLOCK, &self.segment.stripe.fragments);
        if bytes.is_empty() {
            return Ok(Bytes::new());
        }
        let within = |place: u64| {
            let [start, end] = [bytes.start, bytes.end].map(|at| at.saturating_sub(place * size));
            (place as usize, start..end.min(size))
        };
        let parts = Vec::from_iter((bytes.start / size..bytes.end.div_ceil(size)).map(within));
        let blocks = |part: &Range<u64>| part.start / BLOCK..part.end.div_ceil(BLOCK);
        let reads = parts.iter().map(|(place, part)| self.read(fragments[*place], blocks(part)));
        let found = join_all(reads).await;
        let mut sealed = Vec::with_capacity((bytes.end - bytes.start) as usize);
        let failed = parts.iter().zip(&found).filter(|(_, found)| found.is_err());
        let hull = failed.clone().map(|((_, part), _)| blocks(part));
        let hull = hull.reduce(|one, other| one.start.min(other.start)..one.end.max(other.end));
        let decoded = match &hull {
            Some(hull) => {
                self.decode(hull.clone(), failed.map(|((place, _), _)| *place).collect()).await?
            }
            None => BTreeMap::new(),
        };
        for ((place, part), found) in parts.iter().zip(&found) {
            let (shard, first) = match found {
                Ok(shard) => (shard, part.start / BLOCK),
                Err(_) => (&decoded[place], hull.as_ref().map_or(0, |hull| hull.start)),
            };
            let [start, end] = [part.start, part.end].map(|at| (at - first * BLOCK) as usize);
            sealed.extend_from_slice(&shard[start..end]);
        }
        Ok(sealed.into())
    }

    /// Returns these blocks of all data shards, from the first holders that answer.
    async fn decode(
        &self,
        blocks: Range<u64>,
        failed: BTreeSet<usize>,
    ) -> Result<BTreeMap<usize, Vec<u8>>, ShelfError> {
        let (code, mut shards) = (self.code, BTreeMap::new());
        let others = self.segment.stripe.fragments.iter().enumerate();
        let mut reads = FuturesUnordered::from_iter(
            others.filter(|(place, _)| !failed.contains(place)).map(|(place, fragment)| {
                let read = self.read(*fragment, blocks.clone());
                async move { (place, read.await) }
            }),
        );
        while shards.len() < code.data.into() {
            match reads.next().await {
                Some((place, Ok(shard))) => _ = shards.insert(place, shard),
                Some((_, Err(_))) => {}
                None => return self.salvage(blocks).await,
            }
        }
        drop(reads);
        compute(self.threads, move || {
            decode(code, &mut shards);
            shards
        })
        .await
    }

    /// As [`Striped::decode`], block by block. Fragments that are damaged in different places still give everything.
    async fn salvage(&self, blocks: Range<u64>) -> Result<BTreeMap<usize, Vec<u8>>, ShelfError> {
        let (code, id, fragments) = (self.code, self.segment.id, &self.segment.stripe.fragments);
        let reads = fragments.iter().map(|of| self.holders.search(id, *of, stored_range(&blocks)));
        let (found, mut away) = (join_all(reads).await, Vec::new());
        let mut stored = Vec::new();
        for (fragment, result) in fragments.iter().zip(found) {
            away.extend(result.clone().err().filter(|error| *error != ShelfError::Missing));
            stored.push(((id, fragment.serial), result.unwrap_or_default()));
        }
        match compute(self.threads, move || salvage(code, &stored, blocks)).await? {
            Ok(shards) => Ok(shards),
            // The piece is missing only if the holders that are away cannot make up for that.
            Err(lacking) if lacking <= away.len() => Err(away.remove(0)),
            Err(_) => Err(ShelfError::Missing),
        }
    }

    /// Asks each holder to verify its fragment, or only the last block of it.
    pub async fn verify(&self, reads: bool) -> Vec<Result<(), ShelfError>> {
        let (end, Segment { id, stripe, .. }) = (self.blocks(), self.segment);
        let bytes = stored_range(&(if reads { 0 } else { end.saturating_sub(1) }..end));
        join_all(stripe.fragments.iter().map(|of| self.holders.verify(*id, *of, bytes.clone())))
            .await
    }
}
