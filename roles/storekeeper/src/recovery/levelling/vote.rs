//! Compares a region at several members, and replaces what a majority contradicts, also at the master.
//!
//! # Invariants
//!
//! No intact block is replaced on the word of one member, unless an operator has chosen that one. Blocks of changes that
//! are not complete are left to the takeover.
//!
//! A read makes a due truncation only at the master. So from the last block of the copy with the newest truncation on,
//! copies may differ without any damage. In-sync members of which no two agree first get the same truncations
//! ([`super::sequences`]).

use std::collections::BTreeSet;
use std::ops::Range;

use ministry_storage::{DAMAGED_DIGEST, Digest, HOLE_DIGEST};
use ministry_types::NodeId;
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::stores::Replica;
use ministry_wire::data::{DataError, Mend};

use crate::disk::proof::Proof;
use crate::recovery::copies::{Ballot, Copies};
use crate::recovery::failure::{Failure, Victim};
use crate::recovery::majority::{Verdict, count, merge_sectors, reads_same};
use crate::recovery::walk::span;

const BLOCK: u64 = BLOCK_BYTES as u64;

/// Who votes beside the master.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Voters {
    /// The in-sync members. Without a majority, the copy of this node wins.
    InSync(Option<NodeId>),
    /// The members that were in sync until all were restarted. They may differ by unsynced writes, and only the master is
    /// changed.
    Restarted,
}

/// What votes have found and done.
#[derive(Debug, Clone, Default)]
pub struct Findings {
    /// Replaced bytes.
    pub copied: u64,
    /// The nodes at which something was replaced.
    pub repaired: BTreeSet<NodeId>,
    /// The nodes with intact copies that differ without a majority.
    pub disputants: BTreeSet<NodeId>,
    /// From the first to the last such block.
    pub disputed: Option<Range<u64>>,
    /// Why a block was neither verified nor repaired, apart from a dispute.
    pub trouble: Option<String>,
}

impl Findings {
    pub(super) fn add(&mut self, other: Findings) {
        self.copied += other.copied;
        self.repaired.extend(other.repaired);
        self.disputants.extend(other.disputants);
        self.disputed = span(self.disputed.take(), other.disputed);
        self.trouble = self.trouble.take().or(other.trouble);
    }
}

/// The result for a region.
#[derive(Debug, Default)]
pub(super) struct Voted {
    pub findings: Findings,
    /// The numbers of the blocks whose intact copies differ without a majority.
    pub disputed: Vec<u64>,
    /// Where the next data may begin at any of the nodes.
    pub next: Option<u64>,
}

/// A block that one node gets from another. The nodes are places in the list of ballots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Replacement {
    to: usize,
    from: usize,
    is_hole: bool,
    /// The old block is intact, and reads differently.
    is_outvoted: bool,
    block: u64,
}

/// The votes on one region.
struct Poll<'a> {
    copies: Copies<'a>,
    voters: Voters,
    /// The master's is the first.
    ballots: Vec<Ballot>,
    /// For each ballot. `None`: the node has left the group since it gave its ballot.
    replicas: Vec<Option<Replica>>,
    first_block: u64,
}

/// Lets the master and these other nodes vote on whole blocks.
pub(super) async fn region(
    copies: Copies<'_>,
    others: &[NodeId],
    voters: Voters,
    bytes: &Range<u64>,
) -> Result<Voted, Failure> {
    let nodes: Vec<NodeId> = std::iter::once(copies.me()).chain(others.iter().copied()).collect();
    let ballots = copies.ballots(&nodes, bytes).await?;
    let next = ballots.iter().filter_map(|ballot| ballot.next).min();
    let mut voted = Voted { next, ..Voted::default() };
    let mut poll =
        Poll { copies, voters, ballots, replicas: Vec::new(), first_block: bytes.start / BLOCK };
    let open = poll.open_blocks(bytes);
    if open.is_empty() {
        return Ok(voted);
    }
    poll.examine().await?;
    let mut replacements = Vec::new();
    for block in open {
        replacements.extend(poll.decide(block, &mut voted)?);
    }
    replacements.sort();
    let continues = |one: &Replacement, next: &Replacement| {
        *next == Replacement { block: one.block + 1, ..*one }
    };
    for run in replacements.chunk_by(continues) {
        let node = poll.replace(run[0], run.len() as u64).await?;
        voted.findings.copied += run.len() as u64 * BLOCK;
        voted.findings.repaired.insert(node);
    }
    if voters == Voters::Restarted {
        for block in std::mem::take(&mut voted.disputed) {
            poll.merge(block).await?;
        }
    }
    Ok(voted)
}

impl Poll<'_> {
    fn digests(&self, block: u64) -> Vec<Digest> {
        self.ballots
            .iter()
            .map(|ballot| ballot.digests[(block - self.first_block) as usize])
            .collect()
    }

    fn sequence(&self, at: usize) -> Option<u64> {
        self.replicas[at]?.sequence()
    }

    fn length(&self, at: usize) -> Option<u64> {
        match self.replicas[at]? {
            Replica::Usable { length, .. } => Some(length),
            _ => None,
        }
    }

    /// Returns the blocks that differ or are damaged, outside of changes that are not complete.
    fn open_blocks(&self, bytes: &Range<u64>) -> Vec<u64> {
        let differs = |block: &u64| {
            let digests = self.digests(*block);
            digests.iter().any(|digest| *digest != digests[0] || *digest == DAMAGED_DIGEST)
        };
        let mut open: Vec<u64> = (bytes.start / BLOCK..bytes.end / BLOCK).filter(differs).collect();
        if !open.is_empty() && self.voters != Voters::Restarted {
            for change in self.copies.recovery.replication.changes.given_up_of(self.copies.object) {
                let blocks = change.start / BLOCK..change.end.div_ceil(BLOCK);
                open.retain(|block| !blocks.is_empty() && !blocks.contains(block));
            }
        }
        open
    }

    /// Asks for the truncations. A copy that is absent has no vote: its holes say nothing.
    async fn examine(&mut self) -> Result<(), Failure> {
        let others: Vec<NodeId> = self.ballots[1..].iter().map(|ballot| ballot.node).collect();
        let found = self.copies.survey(&others).await?;
        let of = |node| found.iter().find(|(other, _)| *other == node).map(|(_, replica)| *replica);
        let is_unusable = |node| of(node).is_some_and(|replica| replica.sequence().is_none());
        let is_refilled = |node: &NodeId| is_unusable(*node) && self.copies.is_in_sync(*node);
        if let Some(node) = self.ballots.iter().map(|ballot| ballot.node).find(is_refilled) {
            return Err(Failure::Unusable(node, DataError::Damaged { block: self.first_block }));
        }
        self.ballots.retain(|ballot| !is_unusable(ballot.node));
        self.replicas = self.ballots.iter().map(|ballot| of(ballot.node)).collect();
        Ok(())
    }

    /// Returns whether the in-sync members have made different truncations.
    fn are_unaligned(&self) -> bool {
        let sequences = (0..self.ballots.len()).filter_map(|at| self.sequence(at));
        self.voters != Voters::Restarted && BTreeSet::from_iter(sequences).len() > 1
    }

    /// Returns the proof with which these copies replace another one as a whole.
    fn proof(&self, winners: &[usize]) -> Option<Proof> {
        let (object, nodes) = (self.copies.object, winners.iter().map(|at| self.ballots[*at].node));
        let chosen = if let Voters::InSync(chosen) = self.voters { chosen } else { None };
        Proof::of_members(object, nodes.clone())
            .or_else(|| nodes.clone().find_map(|node| Proof::of_choice(object, chosen, node)))
    }

    /// Returns whether a truncation that only some have made can explain a difference in this block.
    fn may_be_cut(&self, block: u64) -> bool {
        let known = || (0..self.ballots.len()).filter(|at| self.sequence(*at).is_some());
        let Some(newest) = known().max_by_key(|at| self.sequence(*at)) else { return false };
        known().any(|at| self.sequence(at) != self.sequence(newest))
            && self.length(newest).is_some_and(|length| block >= length / BLOCK)
    }

    /// After a restart, returns the place in this block at which another member has made the newest truncation, if only some
    /// have. The bytes before it still get a vote.
    fn cut_within(&self, block: u64) -> Option<u64> {
        let newest = (0..self.ballots.len()).max_by_key(|at| self.sequence(*at))?;
        let counts = self.voters == Voters::Restarted && newest != 0 && self.may_be_cut(block);
        self.length(newest).filter(|length| counts && length / BLOCK == block)
    }

    /// Returns whether clients are told that the writes before this master's time may be lost.
    fn may_lose_writes(&self) -> bool {
        self.copies.recovery.replication.view.map().verifier(self.copies.pg()) == self.copies.since
    }

    /// Returns the place of the copy that wins a tie.
    fn preferred(&self, block: u64, digests: &[Digest]) -> Option<usize> {
        if let Voters::InSync(chosen) = self.voters {
            return self.ballots.iter().position(|ballot| chosen == Some(ballot.node));
        }
        // Under a new verifier, either copy is valid if both disks are good. But recovery turns lost data into holes, and
        // gives damaged data a checksum that fits.
        let local = &self.copies.recovery.replication.local;
        let is_doubtful = match digests {
            [HOLE_DIGEST, _] => true,
            // A synced block can have a recomputed checksum too, so it still beats a hole.
            [_, HOLE_DIGEST] => false,
            [_, _] => local.was_recomputed(self.copies.object, block),
            _ => return None,
        };
        let is_free = self.may_lose_writes() && self.sequence(0) == self.sequence(1);
        (is_doubtful && is_free).then_some(1)
    }

    fn decide(&self, block: u64, voted: &mut Voted) -> Result<Vec<Replacement>, Failure> {
        let digests = self.digests(block);
        let intact = || (0..digests.len()).filter(|at| digests[*at] != DAMAGED_DIGEST);
        let is_contested =
            intact().any(|at| intact().any(|other| !reads_same(digests[at], digests[other])));
        // The copy of a member that has left may be the right one, so the others must not decide alone.
        if is_contested && self.replicas.contains(&None) {
            let text = format!("block {block} differs, and a member has left during the vote");
            voted.findings.trouble.get_or_insert(text);
            return Ok(Vec::new());
        }
        let preferred = self.preferred(block, &digests);
        let is_tied =
            self.ballots.iter().any(|of| of.tied.contains(&((block - self.first_block) as usize)));
        let verdict = match count(&digests, preferred) {
            // The other copy of the dispute is away.
            Verdict::Won(only) if is_tied && intact().count() == 1 && preferred != Some(only) => {
                Verdict::Disputed
            }
            verdict => verdict,
        };
        let winner = match verdict {
            Verdict::Won(winner) => winner,
            Verdict::Disputed if self.are_unaligned() => return Err(Failure::Unaligned),
            Verdict::Disputed if self.may_be_cut(block) => {
                voted.disputed.extend(self.cut_within(block).map(|_| block));
                return Ok(Vec::new());
            }
            Verdict::Disputed => {
                voted.disputed.push(block);
                let bytes = Some(block * BLOCK..(block + 1) * BLOCK);
                voted.findings.disputed = span(voted.findings.disputed.take(), bytes);
                voted.findings.disputants.extend(intact().map(|at| self.ballots[at].node));
                return Ok(Vec::new());
            }
            Verdict::Unreadable => {
                let text = format!("block {block} is damaged at every member that is in sync");
                voted.findings.trouble.get_or_insert(text);
                return Ok(Vec::new());
            }
        };
        let winners: Vec<usize> =
            intact().filter(|at| reads_same(digests[*at], digests[winner])).collect();
        if winners.len() < 2 && self.are_unaligned() {
            return Err(Failure::Unaligned);
        }
        let changed = if self.voters == Voters::Restarted { 1 } else { digests.len() };
        let mut replacements = Vec::new();
        for to in (0..changed).filter(|to| digests[*to] != digests[winner]) {
            let is_outvoted = digests[to] != DAMAGED_DIGEST && !winners.contains(&to);
            let is_ahead = winners.iter().all(|at| {
                self.sequence(*at).is_some_and(|theirs| Some(theirs) < self.sequence(to))
            });
            let is_alone = winners.iter().all(|at| self.sequence(*at) != self.sequence(to));
            let is_behind = self.sequence(to).is_some()
                && winners.iter().all(|at| self.sequence(*at) > self.sequence(to));
            let is_cut = is_ahead && self.may_be_cut(block);
            if is_cut && !winners.contains(&to) && self.are_unaligned() {
                // Most likely it is a good copy at which a read has made a due truncation.
                return Err(Failure::Unaligned);
            }
            // With other truncations, it would lose the new blocks again, or keep truncated ones.
            if is_outvoted && is_alone || (is_cut || is_behind) && !winners.contains(&to) {
                let is_damage = self.voters != Voters::Restarted;
                let Some(proof) = self.proof(&winners) else { continue };
                let node = self.ballots[to].node;
                return Err(Failure::Outvoted(Victim { node, is_damage, proof }));
            }
            let is_hole = digests[winner] == HOLE_DIGEST;
            replacements.push(Replacement { to, from: winner, is_hole, is_outvoted, block });
        }
        Ok(replacements)
    }

    /// Replaces a run of blocks. Returns the node that has got them.
    async fn replace(&self, first: Replacement, blocks: u64) -> Result<NodeId, Failure> {
        let (to, from) = (self.ballots[first.to].node, self.ballots[first.from].node);
        let bytes = first.block * BLOCK..(first.block + blocks) * BLOCK;
        let data = if first.is_hole { None } else { Some(self.copies.fetch(from, &bytes).await?) };
        if self.voters != Voters::Restarted {
            tracing::warn!(inode = %self.copies.object.inode, block = first.block, blocks, at = to.short(),
                from = from.short(), was_intact = first.is_outvoted, "replacing blocks");
            if first.is_outvoted {
                metrics::counter!("ministry_storekeeper_outvoted_blocks_total").increment(blocks);
                self.copies.mend(to, Mend::Outvote(bytes.clone())).await?;
            } else if to == self.copies.me() {
                metrics::counter!("ministry_storekeeper_repaired_blocks_total").increment(blocks);
            }
        }
        match data {
            Some(data) => self.copies.write(to, bytes.start, data, self.length(first.from)).await?,
            None => self.copies.punch(to, &bytes, self.length(first.from)).await?,
        }
        Ok(to)
    }

    /// Gives the master the sectors of a block in which the others agree.
    async fn merge(&self, block: u64) -> Result<(), Failure> {
        let (digests, bytes) = (self.digests(block), block * BLOCK..(block + 1) * BLOCK);
        let cut = self.cut_within(block);
        let takes_part = |at: &usize| {
            digests[*at] != DAMAGED_DIGEST
                && (cut.is_some() || self.sequence(*at) == self.sequence(0))
        };
        let places: Vec<usize> = (0..digests.len()).filter(takes_part).collect();
        if places.len() < 3 || places[0] != 0 {
            return Ok(());
        }
        let mut blocks = Vec::new();
        for at in &places {
            blocks.push(self.copies.fetch(self.ballots[*at].node, &bytes).await?);
        }
        let end = cut.map_or(BLOCK, |cut| cut - bytes.start) as usize;
        let parts = Vec::from_iter(blocks.iter().map(|whole| &whole[..end]));
        let mut merged =
            merge_sectors(parts[0], &parts[1..], self.may_lose_writes() && cut.is_none());
        merged.extend_from_slice(&blocks[0][end..]);
        if merged == blocks[0] {
            return Ok(());
        }
        self.copies.mend(self.copies.me(), Mend::Keep(bytes.clone())).await?;
        let length = match cut {
            Some(_) => cut.max(self.length(0)),
            None => places.iter().filter_map(|at| self.length(*at)).max(),
        };
        self.copies.write(self.copies.me(), bytes.start, merged.into(), length).await
    }
}
