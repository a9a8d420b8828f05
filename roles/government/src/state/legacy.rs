//! Orders and records of the cluster log in the format of release 880a9c3.
//!
//! Stored types only gain variants, so today's types decode all that is not named here.

use std::collections::BTreeSet;

use ministry_raft::StateError;
use ministry_types::format::GOVERNMENT_FORMAT;
use ministry_types::government::{Event, NodeCondition, NodeProfile};
use ministry_types::placement::{PgMap, PlacementGroup};
use ministry_types::{Incarnation, LogIndex, MinistryId, NodeId, encoding};
use serde::de::DeserializeOwned;

use super::nodes::Node;
use super::records::MAIN;
use super::{Government, Ministry};
use crate::order::{DecodeError, Order, OrderReply, Proposal, encode};

const FORMAT: u8 = 1;

// The positions of the orders whose fields have changed.
const REGISTER: u8 = 3;
const SET_PLACEMENT: u8 = 12;

impl Government {
    /// Applies a logged proposal by the rules of the release that has written it.
    pub(crate) fn apply_logged(
        &mut self,
        index: LogIndex,
        bytes: &[u8],
    ) -> Result<(OrderReply, Option<Event>), DecodeError> {
        let Some((&FORMAT, body)) = bytes.split_first() else {
            return Ok(self.apply(index, &Proposal::decode(bytes)?));
        };
        let proposal = Reader(body).proposal()?;
        // A revoked node could get another condition. So it starts from one that today's rule changes.
        if let Order::SetNodeCondition { node, condition } = &proposal.order
            && let Some(known) = self.nodes.get_mut(node)
            && known.condition == NodeCondition::Revoked
        {
            known.condition = match condition {
                NodeCondition::Alive => NodeCondition::Down,
                NodeCondition::Down => NodeCondition::Alive,
                NodeCondition::Revoked => NodeCondition::Revoked,
            };
        }
        Ok(self.apply(index, &proposal))
    }

    /// Returns a record of 880a9c3 in today's format. `None`: it has that format.
    pub fn convert_record(tag: u8, value: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
        match value.split_first() {
            Some((&GOVERNMENT_FORMAT, _)) => Ok(None),
            Some((&FORMAT, body)) if tag == MAIN => Ok(Some(encode(&Reader(body).government()?))),
            Some((&FORMAT, body)) => Ok(Some([&[GOVERNMENT_FORMAT], body].concat())),
            _ => Err(DecodeError("its format is unknown".to_owned()).into()),
        }
    }
}

/// No store knows this process. So the president sees a restart of all members, and their replicas are compared in full.
fn with_processes(members: Vec<NodeId>) -> Vec<(NodeId, Incarnation)> {
    members.into_iter().map(|node| (node, Incarnation(0))).collect()
}

/// The bytes that are still to be decoded. The fields of a literal are taken in the order in which they are written.
struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn take<T: DeserializeOwned>(&mut self) -> Result<T, DecodeError> {
        let (value, rest) =
            encoding::take(self.0).map_err(|error| DecodeError(error.to_string()))?;
        self.0 = rest;
        Ok(value)
    }

    fn list<T, List: FromIterator<T>>(
        &mut self,
        take: fn(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<List, DecodeError> {
        (0..self.take::<usize>()?).map(|_| take(self)).collect()
    }

    fn proposal(&mut self) -> Result<Proposal, DecodeError> {
        let (president, time, reason) = self.take()?;
        let order = match self.0.split_first() {
            Some((&REGISTER, fields)) => {
                self.0 = fields;
                Order::Register { node: self.take()?, profile: self.profile()? }
            }
            Some((&SET_PLACEMENT, fields)) => {
                self.0 = fields;
                Order::SetPlacement { groups: self.list(|it| it.take().map(with_processes))? }
            }
            _ => self.take()?,
        };
        Ok(Proposal { president, time, reason, order })
    }

    fn government(&mut self) -> Result<Government, DecodeError> {
        Ok(Government {
            cluster: self.take()?,
            era: self.take()?,
            authority: self.take()?,
            initial_nodes: self.take()?,
            map_version: self.take()?,
            last_epoch: self.take()?,
            last_ministry: self.take()?,
            next_range: self.take()?,
            nodes: self.list(Self::node)?,
            electors: self.take()?,
            ministries: self.list(Self::ministry)?,
            ownership: self.take()?,
            pgs: PgMap { groups: self.list(Self::group)? },
            tokens: self.take()?,
            revoked: self.take()?,
            ..Government::default()
        })
    }

    fn profile(&mut self) -> Result<NodeProfile, DecodeError> {
        Ok(NodeProfile {
            address: self.take()?,
            metrics_address: self.take()?,
            failure_domain: self.take()?,
            offers_metadata: self.take()?,
            storage_weight: self.take()?,
            version: self.take()?,
            feature_level: self.take()?,
            stores: None,
        })
    }

    fn node(&mut self) -> Result<(NodeId, Node), DecodeError> {
        let id = self.take()?;
        Ok((id, Node { profile: self.profile()?, condition: self.take()?, draining: false }))
    }

    fn ministry(&mut self) -> Result<(MinistryId, Ministry), DecodeError> {
        let (id, epoch, minister, members, condition, root, path, ranges, handover) =
            self.take()?;
        let new = Ministry::new(members, root, path);
        Ok((id, Ministry { epoch, minister, condition, ranges, handover, ..new }))
    }

    /// All members were in sync, always.
    fn group(&mut self) -> Result<PlacementGroup, DecodeError> {
        let (epoch, members, _in_sync): (_, _, BTreeSet<NodeId>) = self.take()?;
        PlacementGroup::new(epoch, with_processes(members))
            .ok_or_else(|| DecodeError("a placement group has no members".to_owned()))
    }
}
