//! What a limited client may do, and how its user and group ids appear in the cluster. See `docs/design/grants.md`.

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::caller::Owners;
use crate::volumes::VolumeId;
use crate::{Attributes, Caller, Capabilities, InodeId, MapVersion, SessionId};

/// The user and group of squashed callers. It also stands for each id that the other side does not have.
pub const NOBODY: u32 = 65_534;

/// The rights of a client. The default allows everything.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The client reaches only this volume and those in it.
    pub volume: VolumeId,
    /// It changes nothing.
    pub read_only: bool,
    /// The users and groups for which it acts.
    pub ids: IdMap,
}

/// Translates the ids of a client machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdMap {
    /// `None`: user ids stay.
    pub uids: Option<IdRange>,
    /// `None`: group ids stay.
    pub gids: Option<IdRange>,
    /// The callers that act as another user.
    pub squash: Squash,
}

/// Consecutive ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRange {
    /// The first one on the client machine.
    pub local: u32,
    /// The first one in the cluster.
    pub cluster: u32,
    /// Their number.
    pub count: u32,
}

/// Which callers act as another user. Unless there are none, no caller has capabilities.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Squash {
    /// None.
    #[default]
    None,
    /// User and group 0 act as [`NOBODY`].
    Root,
    /// All.
    All {
        /// Their user in the cluster.
        uid: u32,
        /// Their only group in the cluster.
        gid: u32,
    },
}

/// The users, or the groups, of the cluster for which a client may act.
#[derive(Debug, Clone)]
pub struct IdSet {
    mapped: Range<u32>,
    anonymous: u32,
}

impl Grant {
    /// Returns the directory that the client sees as `/`.
    pub fn root(&self) -> InodeId {
        self.volume.root()
    }

    /// Checks that the parts are valid, and fit together.
    pub fn validate(&self) -> Result<(), String> {
        let IdMap { uids, gids, squash } = self.ids;
        match squash {
            Squash::All { .. } if uids.or(gids).is_some() => {
                Err("ids cannot be mapped if all of them are squashed".to_owned())
            }
            Squash::All { uid, gid } if uid.max(gid) == u32::MAX => {
                Err(format!("{} is no valid id", u32::MAX))
            }
            _ => [uids, gids].into_iter().flatten().try_for_each(IdRange::validate),
        }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.read_only { "read-only" } else { "read-write" })?;
        self.ids.uids.map_or(Ok(()), |range| write!(f, ", uids {range}"))?;
        self.ids.gids.map_or(Ok(()), |range| write!(f, ", gids {range}"))?;
        match self.ids.squash {
            Squash::None => Ok(()),
            Squash::Root => f.write_str(", root-squash"),
            Squash::All { uid, gid } => write!(f, ", all-squash {uid}:{gid}"),
        }
    }
}

/// Returns a session id that ends with the version of a grant. No other session is served, so nothing that a client
/// holds outlives the grant under which it has got it.
pub fn bind_session(mut session: SessionId, version: MapVersion) -> SessionId {
    session.0[12..].copy_from_slice(&version.0.to_be_bytes()[4..]);
    session
}

impl IdRange {
    const IDENTITY: IdRange = IdRange { local: 0, cluster: 0, count: u32::MAX };

    /// Returns its ids in the cluster.
    pub fn in_cluster(self) -> Range<u32> {
        self.cluster..self.cluster.saturating_add(self.count)
    }

    /// Translates an id of the client machine.
    pub fn to_cluster(self, id: u32) -> Option<u32> {
        id.checked_sub(self.local).filter(|offset| *offset < self.count)?.checked_add(self.cluster)
    }

    /// Translates an id of the cluster. One outside the range becomes [`NOBODY`].
    pub fn to_local(self, id: u32) -> u32 {
        IdRange { local: self.cluster, cluster: self.local, ..self }
            .to_cluster(id)
            .unwrap_or(NOBODY)
    }

    fn validate(self) -> Result<(), String> {
        let fault = if self.count == 0 {
            "is empty"
        } else if self.local.max(self.cluster).checked_add(self.count).is_none() {
            "goes beyond the last id, 4294967294"
        } else if self.cluster == 0 && self.local != 0 {
            "turns another id into root"
        } else {
            return Ok(());
        };
        Err(format!("the range {self} {fault}"))
    }
}

impl fmt::Display for IdRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.local, self.cluster, self.count)
    }
}

impl FromStr for IdRange {
    type Err = String;

    fn from_str(text: &str) -> Result<IdRange, String> {
        let numbers: Result<Vec<u32>, _> = text.split(':').map(str::parse).collect();
        let Ok(&[local, cluster, count]) = numbers.as_deref() else {
            return Err("give LOCAL:CLUSTER:COUNT, such as 0:100000:65536".to_owned());
        };
        let range = IdRange { local, cluster, count };
        range.validate().map(|()| range)
    }
}

impl IdSet {
    /// Returns whether it has an id.
    pub fn contains(&self, id: u32) -> bool {
        id == self.anonymous || self.mapped.contains(&id)
    }

    /// Returns its ids.
    pub fn iter(&self) -> impl Iterator<Item = u32> + use<> {
        [self.anonymous].into_iter().chain(self.mapped.clone())
    }
}

impl IdMap {
    /// Returns whether any caller is changed.
    pub fn is_limited(&self) -> bool {
        *self != IdMap::default()
    }

    /// Returns the users for which the client may act.
    pub fn users(&self) -> IdSet {
        match self.squash {
            Squash::All { uid, .. } => IdSet { mapped: 0..0, anonymous: uid },
            _ => self.unsquashed(self.uids),
        }
    }

    /// Returns the groups for which the client may act.
    pub fn groups(&self) -> IdSet {
        match self.squash {
            Squash::All { gid, .. } => IdSet { mapped: 0..0, anonymous: gid },
            _ => self.unsquashed(self.gids),
        }
    }

    fn unsquashed(&self, range: Option<IdRange>) -> IdSet {
        let range = range.unwrap_or(IdRange::IDENTITY);
        let mut mapped = range.in_cluster();
        if self.squash == Squash::Root && range.local == 0 {
            mapped.next();
        }
        IdSet { mapped, anonymous: NOBODY }
    }

    /// Returns the owners of the files over which callers can have capabilities.
    fn owners(&self) -> Option<Owners> {
        (self.squash == Squash::None)
            .then(|| Owners { uids: self.users().mapped, gids: self.groups().mapped })
    }

    /// Returns a caller of the client machine as the cluster sees it.
    pub fn caller<'a>(&self, local: &'a Caller) -> Cow<'a, Caller> {
        if !self.is_limited() {
            return Cow::Borrowed(local);
        }
        let (users, groups) = (self.users(), self.groups());
        let map = |range: Option<IdRange>, set: &IdSet, id| {
            range.unwrap_or(IdRange::IDENTITY).to_cluster(id).filter(|id| set.mapped.contains(id))
        };
        let uid = map(self.uids, &users, local.uid).unwrap_or(users.anonymous);
        let gid = map(self.gids, &groups, local.gid).unwrap_or(groups.anonymous);
        if local.has_unknown_groups() && uid != 0 && !groups.mapped.is_empty() {
            return Cow::Owned(Caller::with_unknown_groups(uid, gid));
        }
        let further = local.further_groups().iter().filter_map(|id| map(self.gids, &groups, *id));
        let caller = Caller { uid, gid, groups: further.collect() };
        Cow::Owned(match self.owners() {
            Some(owners) if local.capabilities() != Capabilities::NONE => {
                caller.with_capabilities_over(local.capabilities(), &owners)
            }
            _ => caller.with_capabilities(Capabilities::NONE),
        })
    }

    /// Returns whether the client may act as this caller of the cluster.
    pub fn admits(&self, caller: &Caller) -> bool {
        let groups = self.groups();
        let has_groups = || caller.further_groups().iter().all(|id| groups.contains(*id));
        !self.is_limited()
            || (self.users().contains(caller.uid)
                && groups.contains(caller.gid)
                && (caller.has_unknown_groups() || has_groups())
                && caller.capabilities() == Capabilities::NONE
                && caller.owners().is_none_or(|owners| Some(owners) == self.owners()))
    }

    /// Returns a user of the cluster as the client machine sees it.
    pub fn local_uid(&self, uid: u32) -> u32 {
        self.uids.map_or(uid, |range| range.to_local(uid))
    }

    /// Replaces owner and group by those that the client machine sees.
    pub fn show(&self, of: &mut Attributes) {
        of.uid = self.local_uid(of.uid);
        of.gid = self.gids.map_or(of.gid, |range| range.to_local(of.gid));
    }
}
