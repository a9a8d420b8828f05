//! Coded pieces at holders in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use ministry_types::cold::{Fragment, PieceKey, Segment, SegmentId, Stage, Stripe};
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::placement::mix;
use ministry_types::tiers::{Code, Place, SEGMENT_BYTES, Tier, TierId};
use ministry_types::{InodeId, NodeId};
use parking_lot::Mutex;

use crate::*;

const FILE: InodeId = InodeId(7);

#[derive(Default)]
struct Nodes {
    fragments: Mutex<BTreeMap<Fragment, Vec<u8>>>,
    away: Mutex<BTreeSet<NodeId>>,
    /// The nodes whose fragments are copied to another one.
    copied: BTreeSet<NodeId>,
    /// It stores a wrong bit.
    careless: Option<NodeId>,
}

impl Nodes {
    fn read(&self, fragment: Fragment, bytes: Range<u64>) -> Result<Bytes, ShelfError> {
        if self.away.lock().contains(&fragment.holder) {
            return Err(ShelfError::Unavailable("away".to_owned()));
        }
        let stored = self.fragments.lock().get(&fragment).cloned().ok_or(ShelfError::Missing)?;
        let [start, end] = [bytes.start, bytes.end].map(|at| stored.len().min(at as usize));
        Ok(Bytes::from(stored).slice(start..end))
    }
}

impl Holders for Nodes {
    fn put(&self, _: SegmentId, fragment: Fragment, bytes: Bytes) -> ShelfCall<'_, ()> {
        let mut bytes = bytes.to_vec();
        bytes[9] ^= u8::from(self.careless == Some(fragment.holder));
        self.fragments.lock().insert(fragment, bytes);
        Box::pin(ready(Ok(())))
    }

    fn get(&self, _: SegmentId, fragment: Fragment, bytes: Range<u64>) -> ShelfCall<'_, Bytes> {
        Box::pin(ready(self.read(fragment, bytes)))
    }

    fn search(&self, id: SegmentId, fragment: Fragment, bytes: Range<u64>) -> ShelfCall<'_, Bytes> {
        if !self.copied.contains(&fragment.holder) {
            return self.get(id, fragment, bytes);
        }
        let stored = Bytes::from(self.fragments.lock()[&fragment].clone());
        Box::pin(ready(Ok(stored.slice(bytes.start as usize..bytes.end as usize))))
    }

    fn verify(&self, id: SegmentId, fragment: Fragment, bytes: Range<u64>) -> ShelfCall<'_, ()> {
        let is_right = |stored: Bytes| is_intact((id, fragment.serial), &bytes, &stored);
        let found = self.read(fragment, bytes.clone()).map(is_right);
        Box::pin(ready(found.and_then(|is| is.then_some(()).ok_or(ShelfError::Missing))))
    }

    fn delete(&self, _: SegmentId, fragment: Fragment) -> ShelfCall<'_, ()> {
        self.fragments.lock().remove(&fragment);
        Box::pin(ready(Ok(())))
    }

    fn candidates(&self) -> BoxFuture<'_, Vec<Candidate>> {
        let of = |number: u8| {
            let room = [0, 1 << 30, 1 << 40][usize::from(number % 3)];
            Candidate {
                node: node(number),
                domain: self.domain(node(number)).unwrap(),
                room,
                spare_room: room & (1 << 40),
            }
        };
        Box::pin(ready((0..18).map(of).collect()))
    }

    fn domain(&self, node: NodeId) -> Option<String> {
        Some((node.0[0] / 6).to_string())
    }
}

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

struct Coded {
    nodes: Arc<Nodes>,
    pieces: Pieces,
    tier: Tier,
    segment: Segment,
    data: Vec<u8>,
}

impl Coded {
    fn new(code: &str, blocks: usize, nodes: Nodes) -> Coded {
        let (code, nodes): (Code, _) = (code.parse().unwrap(), Arc::new(nodes));
        let data = Vec::from_iter((0..blocks * BLOCK_BYTES).map(|at| mix(at as u64) as u8 | 1));
        let segment = Segment {
            bytes: 0..SEGMENT_BYTES,
            id: SegmentId([1; 16]),
            tier: TierId(1),
            stage: Stage::Copying,
            sequence: 0,
            cuts: Vec::new(),
            content: describe(&data, PieceKey([2; 32])),
            stripe: Stripe::new(&Vec::from_iter((0..code.width() as u8).map(node))),
        };
        let counter = Mutex::new(0);
        let entropy = Arc::new(move |bytes: &mut [u8]| {
            *counter.lock() += 1;
            bytes.copy_from_slice(&mix(*counter.lock()).to_le_bytes());
        });
        let pieces =
            Pieces { shelves: no_shelves(), holders: nodes.clone(), entropy, threads: in_place() };
        Coded { nodes, pieces, tier: Tier::new("archive", Place::Code(code)), segment, data }
    }

    async fn put(&self) -> Result<(), ShelfError> {
        let sealed = Piece::of(FILE, &self.segment).seal(&self.data);
        self.pieces.put(&self.tier, &self.segment, sealed.into()).await
    }

    /// Reads the whole piece, and each of its units.
    async fn read(&self) -> Result<(), ShelfError> {
        let piece = Piece::of(FILE, &self.segment);
        let units = (0..piece.blocks().end.div_ceil(UNIT_BLOCKS)).map(|unit| piece.unit(unit));
        for blocks in units.chain([piece.blocks()]) {
            let found = self.pieces.open(&self.tier, (FILE, &self.segment), blocks.clone()).await?;
            let [start, end] = [blocks.start, blocks.end].map(|at| at as usize * BLOCK_BYTES);
            assert!(found == self.data[start..end], "{blocks:?}");
        }
        Ok(())
    }
}

#[tokio::test]
async fn each_loss_of_at_most_the_parity_is_decoded_and_a_larger_one_gives_no_bytes() {
    for (code, blocks) in [("4+2", 300), ("2+4", 1), ("3+3", 17)] {
        let coded = Coded::new(code, blocks, Nodes::default());
        coded.put().await.unwrap();
        let (whole, code) = (coded.nodes.fragments.lock().clone(), coded.tier.code().unwrap());
        for lost in 0..1_u32 << code.width() {
            let mut left = whole.clone();
            left.retain(|fragment, _| lost >> fragment.serial & 1 == 0);
            *coded.nodes.fragments.lock() = left;
            let is_readable = lost.count_ones() <= code.parity.into()
                || lost.trailing_zeros() >= code.data.into();
            assert_eq!(
                coded.read().await,
                is_readable.then_some(()).ok_or(ShelfError::Missing),
                "{code} {lost:b}"
            );
        }
    }
}

#[tokio::test]
async fn swapped_short_and_damaged_fragments_are_found_and_rebuilt() {
    let coded = Coded::new("4+3", 300, Nodes::default());
    coded.put().await.unwrap();
    let (whole, fragments) =
        (coded.nodes.fragments.lock().clone(), &coded.segment.stripe.fragments);
    let mut harmed = whole.clone();
    harmed.insert(fragments[0], whole[&fragments[1]].clone());
    harmed.get_mut(&fragments[2]).unwrap()[5] ^= 1;
    harmed.get_mut(&fragments[5]).unwrap().pop();
    *coded.nodes.fragments.lock() = harmed;
    coded.read().await.unwrap();
    let (piece, code) = ((FILE, &coded.segment), coded.tier.code().unwrap());
    for (reads, places) in [(false, vec![0, 5]), (true, vec![0, 2, 5])] {
        assert_eq!(
            coded.pieces.check(&coded.tier, piece, reads).await,
            Ok(Verdict::Damaged(places))
        );
    }
    let shards = coded.pieces.rebuild((&coded.tier, code), piece).await.unwrap();
    for place in [0, 2, 5] {
        coded.pieces.restore(code, piece.1, fragments[place], shards[place].clone()).await.unwrap();
    }
    assert!(*coded.nodes.fragments.lock() == whole);
}

#[tokio::test]
async fn a_piece_is_lost_only_if_the_same_block_is_damaged_in_too_many_fragments() {
    let coded = Coded::new("4+2", 40, Nodes::default());
    coded.put().await.unwrap();
    let damage = |place: usize, block: usize| {
        let mut all = coded.nodes.fragments.lock();
        all.get_mut(&coded.segment.stripe.fragments[place]).unwrap()[block * 4100 + 9] ^= 1;
    };
    (0..6).for_each(|place| damage(place, 2 + place / 2));
    coded.read().await.unwrap();
    damage(5, 2);
    assert_eq!(coded.read().await, Err(ShelfError::Missing));
}

#[tokio::test]
async fn a_wrong_block_with_a_right_checksum_is_neither_read_nor_spread() {
    let coded = Coded::new("4+2", 16, Nodes::default());
    coded.put().await.unwrap();
    let (first, code) = (coded.segment.stripe.fragments[0], coded.tier.code().unwrap());
    let forged = coding::frame((coded.segment.id, 0), &[1; 5 * BLOCK_BYTES]);
    coded.nodes.fragments.lock().insert(first, forged);
    assert_eq!(coded.read().await, Err(ShelfError::Missing));
    let rebuilt = coded.pieces.rebuild((&coded.tier, code), (FILE, &coded.segment)).await;
    assert!(rebuilt == Err(ShelfError::Missing));
}

#[tokio::test]
async fn holders_that_are_away_make_a_reader_wait() {
    let coded = Coded::new("4+2", 16, Nodes::default());
    coded.put().await.unwrap();
    coded.nodes.fragments.lock().retain(|fragment, _| fragment.serial > 1);
    coded.nodes.away.lock().insert(node(5));
    assert!(matches!(coded.read().await, Err(ShelfError::Unavailable(_))));
}

#[tokio::test]
async fn the_fragment_of_a_holder_that_is_away_is_found_at_another_node() {
    for (copied, is_read) in [(vec![], false), (vec![node(1)], true)] {
        let coded = Coded::new(
            "4+2",
            16,
            Nodes { copied: BTreeSet::from_iter(copied), ..Nodes::default() },
        );
        coded.put().await.unwrap();
        coded.nodes.away.lock().extend([0, 1, 2].map(node));
        assert_eq!(coded.read().await.is_ok(), is_read);
    }
}

#[tokio::test]
async fn a_parity_that_is_not_kept_fails_the_put_and_the_repair() {
    let coded = Coded::new("4+2", 16, Nodes { careless: Some(node(5)), ..Nodes::default() });
    assert!(coded.put().await.is_err());
    let (Coded { pieces, tier, segment, .. }, code) = (&coded, coded.tier.code().unwrap());
    let shard = pieces.rebuild((tier, code), (FILE, segment)).await.unwrap().remove(5);
    for holder in [5, 6] {
        let new = Fragment { holder: node(holder), serial: 9 };
        assert_eq!(pieces.restore(code, segment, new, shard.clone()).await.is_ok(), holder == 6);
    }
}

#[tokio::test]
async fn holders_differ_and_have_room_and_no_domain_has_more_than_the_parity() {
    let Coded { pieces, tier, .. } = Coded::new("4+2", 1, Nodes::default());
    for _ in 0..100 {
        let mut chosen = pieces.place(&tier, &[node(1)], 5, false).await.unwrap();
        chosen.push(node(1));
        let numbers = BTreeSet::from_iter(chosen.iter().map(|node| node.0[0]));
        assert_eq!(Vec::from_iter(numbers.iter().map(|number| number / 6)), [0, 0, 1, 1, 2, 2]);
        assert!(numbers.iter().all(|number| number % 3 != 0));
    }
    assert!(pieces.place(&tier, &[], 7, false).await.is_err());
    let spare = pieces.place(&tier, &[], 6, true).await.unwrap();
    assert!(spare.iter().all(|node| node.0[0] % 3 == 2), "{spare:?}");
}

/// Another version of the library must compute the same parity.
#[tokio::test]
async fn the_bytes_of_fragments_never_change() {
    let mut sums = Vec::new();
    for code in ["4+2", "2+4", "12+4", "3+3"] {
        let coded = Coded::new(code, 40, Nodes::default());
        coded.put().await.unwrap();
        let stored = Vec::from_iter(coded.nodes.fragments.lock().values().flatten().copied());
        assert_eq!(stored.len() as u64, stored_bytes(&coded.tier, &coded.segment));
        sums.push(stored.iter().fold(0, |sum, byte| mix(sum ^ u64::from(*byte))));
    }
    assert_eq!(
        sums,
        [4341335329428740012, 12151526521770047965, 14400725263759001434, 12531667949561324528]
    );
}
