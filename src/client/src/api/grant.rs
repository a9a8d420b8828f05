//! What the grant of a limited client means for its programs.

use ministry_types::grants::Squash;
use ministry_types::{Attributes, InodeId};

use super::client::Client;

impl Client {
    /// Returns the directory at which paths begin. It is [`InodeId::ROOT`], unless the client is limited to a path.
    pub fn root(&self) -> InodeId {
        self.core.metadata.grant().root()
    }

    /// Returns whether the client's grant forbids all changes.
    pub fn is_read_only(&self) -> bool {
        self.core.metadata.grant().read_only
    }

    /// Returns whether callers are squashed or mapped, so that root can be refused.
    pub fn maps_ids(&self) -> bool {
        self.core.metadata.grant().ids.is_limited()
    }

    /// Returns the user as whom all callers act, if the grant has one.
    #[doc(hidden)]
    pub fn common_user(&self) -> Option<u32> {
        match self.core.metadata.grant().ids.squash {
            Squash::All { uid, .. } => Some(uid),
            Squash::None | Squash::Root => None,
        }
    }

    /// Gives attributes the ids of this machine.
    pub(super) fn shown(&self, mut attributes: Attributes) -> Attributes {
        self.core.metadata.grant().ids.show(&mut attributes);
        attributes
    }
}
