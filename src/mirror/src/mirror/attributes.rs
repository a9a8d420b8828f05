//! Decides which calls give a copy the attributes of its original.

use ministry_types::FileKind;
use ministry_types::text::from_bytes;

use crate::entry::Entry;
use crate::trees::Setting;

const SET_IDS: u32 = 0o6000;

fn is_acl(name: &[u8]) -> bool {
    name.starts_with(b"system.posix_acl_")
}

/// Names a setting in a message.
pub fn describe(setting: &Setting) -> String {
    match setting {
        Setting::Owner(..) => "owner".to_owned(),
        Setting::Xattr(name, _) => format!("attribute {}", from_bytes(name)),
        Setting::Mode(_) | Setting::FirstMode(_) | Setting::ModeLike(..) => {
            "permissions".to_owned()
        }
        Setting::Mtime(_) => "time".to_owned(),
    }
}

/// Returns the bits of a mode that would give others too much, if the target has refused this setting.
pub fn unsafe_bits(refused: &Setting) -> u32 {
    match refused {
        Setting::Owner(..) => SET_IDS | 0o070,
        Setting::Xattr(name, _) if is_acl(name) => 0o077,
        _ => 0,
    }
}

/// Returns the calls in an order in which none undoes another. Without `is_root`, the copy keeps its owner.
pub fn settings(copy: &Entry, wanted: &Entry, is_root: bool) -> Vec<Setting> {
    let (has, wants) = (&copy.stat, &wanted.stat);
    let has_other_owner = (has.uid, has.gid) != (wants.uid, wants.gid);
    let is_given_away = has_other_owner && is_root;
    let is_copied = |name: &[u8]| is_root || name.starts_with(b"user.") || is_acl(name);
    // The kernel labels each file, and refuses to remove the label.
    let surplus = copy.xattrs.keys().filter(|name| {
        is_copied(name) && !wanted.xattrs.contains_key(*name) && *name != b"security.selinux"
    });
    let mut settings = Vec::from_iter(surplus.map(|name| Setting::Xattr(name.clone(), None)));
    // This drops file capabilities and set-id bits.
    settings.extend(is_given_away.then_some(Setting::Owner(wants.uid, wants.gid)));
    let mut missing = Vec::from_iter(wanted.xattrs.iter().filter(|(name, value)| {
        is_copied(name) && (is_given_away || copy.xattrs.get(*name) != Some(value))
    }));
    // An ACL can take the right to write, which the other attributes need.
    missing.sort_by_key(|(name, _)| is_acl(name));
    settings.extend(
        missing.into_iter().map(|(name, value)| Setting::Xattr(name.clone(), Some(value.clone()))),
    );
    if !is_root && !settings.is_empty() && has.mode & 0o200 == 0 {
        settings.insert(0, Setting::Mode(has.mode | 0o200));
    }
    // Another user's program must not run with the rights of the one who copies it.
    let mode = if has_other_owner && !is_root { wants.mode & !SET_IDS } else { wants.mode };
    if wants.kind != FileKind::Symlink && (has.mode != mode || !settings.is_empty()) {
        settings.push(Setting::Mode(mode));
    }
    settings.extend((has.mtime != wants.mtime).then_some(Setting::Mtime(wants.mtime)));
    settings
}
