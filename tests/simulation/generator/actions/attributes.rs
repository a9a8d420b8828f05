//! Changes modes, owners, times, access control lists and extended attributes.

use ministry_client::{InodeFlags, OpenFlags, SetAttributes, SetTime, XattrMode};
use ministry_types::FsError::{Exists, NoAttribute, NotPermitted};
use ministry_types::{FileKind, InodeId, Timestamp};

use super::data;
use crate::generator::model::{Acl, USERS, User, Verdict, WRITE};
use crate::generator::stage::{Actor, Stage};
use crate::generator::survey::{ACL_XATTR, XATTR};

/// Draws an object whose permissions are to change. The top stays open to all.
fn draw_target(stage: &mut Stage<'_>) -> Option<(Actor, InodeId)> {
    let who = stage.actor();
    let inode = stage.object(who, |of| of.kind != FileKind::Symlink)?;
    // A mount with squashed users can lose the use of an open file with its permission.
    let is_squashed = stage.mounts.each_ref().map(|mount| mount.grant.ids.is_limited());
    data::close(stage, |file| file.inode == inode && is_squashed[file.who.mount])?;
    (inode != stage.model.top).then_some((who, inode))
}

fn set(stage: &mut Stage<'_>, who: Actor, inode: InodeId, set: SetAttributes) -> Option<()> {
    let is_allowed =
        if set.uid.is_some() { who.user == User::ROOT } else { stage.model.owns(who.user, inode) };
    let verdict = Verdict::when(!is_allowed, NotPermitted);
    stage.change(who, (inode, set.clone()), verdict, |client, me| async move {
        client.setattr(&me, inode, set).await.map(drop)
    })
}

pub fn chmod(stage: &mut Stage<'_>) -> Option<()> {
    let ((who, inode), mode) = (draw_target(stage)?, stage.mode());
    set(stage, who, inode, SetAttributes { permissions: Some(mode), ..Default::default() })?;
    stage.model[inode].mode = mode;
    Some(())
}

pub fn chown(stage: &mut Stage<'_>) -> Option<()> {
    let (who, inode) = draw_target(stage)?;
    let owner = Some(stage.one_of(USERS)).filter(|new| *new != stage.model[inode].owner)?;
    let (uid, gid) = (Some(owner.uid), Some(owner.gid));
    set(stage, who, inode, SetAttributes { uid, gid, ..Default::default() })?;
    stage.model[inode].owner = owner;
    Some(())
}

pub fn set_time(stage: &mut Stage<'_>) -> Option<()> {
    let (who, time) = (stage.actor(), Timestamp(stage.below(1 << 60) as i64));
    let inode = stage.object(who, |_| true)?;
    set(stage, who, inode, SetAttributes { mtime: Some(SetTime::At(time)), ..Default::default() })?;
    stage.model[inode].mtime = Some(time);
    Some(())
}

pub fn set_acl(stage: &mut Stage<'_>) -> Option<()> {
    let (who, inode) = draw_target(stage)?;
    let [of_user, of_group] = [(); 2].map(|()| stage.one_of([0, 5, 7]));
    let acl = Acl { uid: stage.one_of(USERS).uid, of_user, of_group };
    let mode = (stage.model[inode].mode & !0o777) | (stage.mode() & 0o777);
    let verdict = Verdict::when(!stage.model.owns(who.user, inode), NotPermitted);
    stage.change(who, (inode, acl, mode), verdict, |client, me| async move {
        client.setxattr(&me, inode, ACL_XATTR, acl.encode(mode).into(), XattrMode::Either).await
    })?;
    (stage.model[inode].acl, stage.model[inode].mode) = (Some(acl), mode);
    Some(())
}

fn changing_xattr(stage: &Stage<'_>, who: Actor, inode: InodeId) -> Verdict {
    let model = &stage.model;
    let is_barred = model[inode].kind == FileKind::Symlink || model.is_sticky_for(who.user, inode);
    model.access(who.user, inode, WRITE) | Verdict::when(is_barred, NotPermitted)
}

pub fn set_xattr(stage: &mut Stage<'_>) -> Option<()> {
    let (who, value) = (stage.actor(), stage.bytes(4));
    let inode = stage.object(who, |_| true)?;
    let mode = stage.one_of([XattrMode::Either, XattrMode::Create, XattrMode::Replace]);
    let verdict = changing_xattr(stage, who, inode)
        | match stage.model[inode].xattr {
            Some(_) => Verdict::when(mode == XattrMode::Create, Exists),
            None => Verdict::when(mode == XattrMode::Replace, NoAttribute),
        };
    let sent = value.clone().into();
    stage.change(who, (inode, mode), verdict, |client, me| async move {
        client.setxattr(&me, inode, XATTR, sent, mode).await
    })?;
    stage.model[inode].xattr = Some(value);
    Some(())
}

pub fn remove_xattr(stage: &mut Stage<'_>) -> Option<()> {
    let who = stage.actor();
    let inode = stage.object(who, |of| of.xattr.is_some())?;
    stage.change(who, inode, changing_xattr(stage, who, inode), |client, me| async move {
        client.removexattr(&me, inode, XATTR).await
    })?;
    stage.model[inode].xattr = None;
    Some(())
}

/// The operator protects a file for a moment. Mount 0, whatever it has cached, can then neither open nor remove it.
pub fn set_flags(stage: &mut Stage<'_>) -> Option<()> {
    let (who, letters) = (Actor::root_at(0), stage.one_of(["a", "i"]));
    let at = stage.name(who, |of| of.is_file() && of.holder.is_none())?;
    // Some names are drawn blindly.
    let inode = stage
        .model
        .at(at)
        .filter(|of| stage.model[*of].is_file() && stage.model[*of].holder.is_none())?;
    stage.walk(Actor::OPERATOR, inode)?;
    let set = |stage: &mut Stage<'_>, letters: &str| {
        let flags = InodeFlags::from_letters(letters.as_bytes());
        stage.change(Actor::OPERATOR, (inode, flags), Verdict::default(), |client, me| async move {
            client.set_inode_flags(&me, inode, flags).await
        })
    };
    set(stage, letters)?;
    let errors = stage.must(who, |client, me| async move {
        Ok([
            client.open(&me, inode, OpenFlags::READ_WRITE).await.err(),
            client.unlink(&me, at.0, at.1.as_bytes()).await.err(),
        ])
    })?;
    stage.same("changes of a protected file", errors, [Some(NotPermitted); 2])?;
    set(stage, "")
}
