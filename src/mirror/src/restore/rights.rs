//! The attributes that a restore sets for a user who is not root. They never give anybody more than the original has.

use ministry_types::Caller;

use crate::acl::{ACCESS, DEFAULT, for_other_group};
use crate::entry::Entry;
use crate::mirror::settings;
use crate::trees::Setting;

const SET_UID: u32 = 0o4000;
const SET_GID: u32 = 0o2000;

/// Returns the calls that bring an object as near to `wanted` as this user can. `is_new`: the user has just created it.
pub(super) fn settings_of_user(
    user: &Caller,
    found: &Entry,
    wanted: &Entry,
    is_new: bool,
) -> Vec<Setting> {
    let (has, wants) = (found.stat, wanted.stat);
    let is_own = is_new || has.uid == user.uid;
    let is_member = user.in_group(wants.gid);
    let gid = if has.uid == user.uid && is_member { wants.gid } else { has.gid };
    let mut reachable = wanted.clone();
    let stat = &mut reachable.stat;
    (stat.uid, stat.gid) = (has.uid, has.gid);
    if has.uid != wants.uid {
        // The bit of a directory only hands its group down.
        stat.mode &= !if has.is_directory() { SET_UID } else { SET_UID | SET_GID };
    }
    if gid != wants.gid {
        stat.mode = for_other_group(stat.mode) & !SET_GID;
    }
    if !is_own {
        // Only the owner may set a time, and each restored name moves that of a shared directory.
        stat.mtime = has.mtime;
    }
    let mut all = settings(found, &reachable, false);
    if gid != has.gid {
        all.insert(0, Setting::Owner(has.uid, gid));
    }
    all
}

/// Returns `false` if these calls change the permissions of an object that belongs to somebody else.
pub(super) fn may_set(user: &Caller, found: &Entry, settings: &[Setting]) -> bool {
    let needs_owner = |setting: &Setting| match setting {
        Setting::Xattr(name, _) => [ACCESS, DEFAULT].contains(&&name[..]),
        other => matches!(other, Setting::Mode(_)),
    };
    user.uid == 0 || user.uid == found.stat.uid || !settings.iter().any(needs_owner)
}
