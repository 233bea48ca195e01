//! Gives an extracted file its owner, extended attributes, mode and times. What the destination refuses becomes a warning, and never
//! gives anyone more access than the file had.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;

use namespace::replication::Attributes;
use namespace::{ACCESS_ACL, NewKind};
use rustix::fs::{self, AtFlags, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};
use types::Nanos;

use super::workspace::path_in;
use crate::browse::{CAPABILITY, SET_GID, SET_UID, apply_write};

const GROUP_ALL: u32 = 0o070;

/// What an inode has besides its content.
#[derive(Clone)]
pub(super) struct Metadata {
    pub(super) attributes: Attributes,
    pub(super) xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// A file to change.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    /// A regular file or a directory.
    Open(&'a OwnedFd),
    /// A symbolic link or a special file, which cannot be opened: its directory and its name.
    Named(&'a OwnedFd, &'a [u8]),
}

/// For each kind of step that has failed: how often, and the first file with its error.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Omissions(BTreeMap<String, (u64, String)>);

impl Omissions {
    pub(super) fn note(&mut self, step: &'static str, path: &dyn Fn() -> String, error: Errno) {
        self.0.entry(step.to_owned()).or_insert_with(|| (0, format!("{}: {error}", path()))).0 += 1;
    }

    /// Forgets the failures of a step that is tried again.
    pub(super) fn forget(&mut self, step: &'static str) {
        self.0.remove(step);
    }

    pub(super) fn into_warnings(self) -> Vec<String> {
        let warning = |(step, (count, first))| match count {
            1 => format!("could not {step} {first}"),
            _ => format!("could not {step} {first}; this happened {count} times"),
        };
        self.0.into_iter().map(warning).collect()
    }
}

impl Metadata {
    pub(super) fn of(attributes: Attributes) -> Metadata {
        Metadata { attributes, xattrs: Vec::new() }
    }

    /// Changes it as a logged write at this time does.
    pub(super) fn record_write(&mut self, time: Nanos, kill_priv: bool) {
        apply_write(&mut self.attributes, time, kill_priv);
        if kill_priv {
            self.xattrs.retain(|(name, _)| name != CAPABILITY);
        }
    }

    /// The owner comes first, because changing it clears the set-ID bits and capabilities.
    pub(super) fn apply(mut self, target: Target<'_>, path: &dyn Fn() -> String, omissions: &mut Omissions) {
        let Attributes { mut mode, uid, gid, atime, mtime, .. } = self.attributes;
        if let Err(error) = target.set_owner(uid, gid) {
            omissions.note("set the owner of", path, error);
            mode &= !(SET_UID | SET_GID);
        }
        // The access ACL comes last, because it may take away the write permission that the others need.
        self.xattrs.sort_by_key(|(name, _)| name == ACCESS_ACL);
        for (name, value) in &self.xattrs {
            if let Err(error) = target.set_xattr(name, value) {
                omissions.note("set an extended attribute of", path, error);
                // With an ACL, these bits are its mask. Without it, they would be the rights of the group.
                mode &= if name == ACCESS_ACL { !GROUP_ALL } else { !0 };
            }
        }
        if !matches!(self.attributes.kind, NewKind::Symlink(_))
            && let Err(error) = target.set_mode(Mode::from_raw_mode(mode))
        {
            omissions.note("set the mode of", path, error);
        }
        let timespec = |time: Nanos| Timespec { tv_sec: time.secs(), tv_nsec: time.subsec_nanos().into() };
        let times = Timestamps { last_access: timespec(atime), last_modification: timespec(mtime) };
        if let Err(error) = target.set_times(&times) {
            omissions.note("set the times of", path, error);
        }
    }
}

impl Target<'_> {
    fn set_owner(self, uid: u32, gid: u32) -> Result<(), Errno> {
        // For chown(2), this value means "unchanged".
        if uid == u32::MAX || gid == u32::MAX {
            return Err(Errno::INVAL);
        }
        let (uid, gid) = (Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)));
        match self {
            Target::Open(fd) => fs::fchown(fd, uid, gid),
            Target::Named(dir, name) => fs::chownat(dir, name, uid, gid, AtFlags::SYMLINK_NOFOLLOW),
        }
    }

    fn set_xattr(self, attribute: &[u8], value: &[u8]) -> Result<(), Errno> {
        match self {
            Target::Open(fd) => fs::fsetxattr(fd, attribute, value, XattrFlags::empty()),
            Target::Named(dir, name) => {
                fs::lsetxattr(path_in(dir, name), attribute, value, XattrFlags::empty())
            }
        }
    }

    fn set_mode(self, mode: Mode) -> Result<(), Errno> {
        match self {
            Target::Open(fd) => fs::fchmod(fd, mode),
            Target::Named(dir, name) => fs::chmodat(dir, name, mode, AtFlags::empty()),
        }
    }

    fn set_times(self, times: &Timestamps) -> Result<(), Errno> {
        match self {
            Target::Open(fd) => fs::futimens(fd, times),
            Target::Named(dir, name) => fs::utimensat(dir, name, times, AtFlags::SYMLINK_NOFOLLOW),
        }
    }
}
