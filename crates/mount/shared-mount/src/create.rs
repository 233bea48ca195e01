//! New inodes, and open(2) with `O_CREAT` of a name that another mount has made since the kernel's lookup.

use std::time::Duration;

use namespace::{ACCESS_ACL, Attr, FileKind};
use types::{Consistency, Errno, Ino};
use vfs::{Ctx, Op, OpenFlags, Outcome, TimeToLive, without_set_id};

use crate::mount::{NO_TIME, SharedMount};
use crate::references::{Creation, Place};

/// How many times other mounts may create and remove a name during one open(2).
const RACES_MAX: u32 = 1_000;

/// A later request for a new file's attributes may belong to another call: the kernel's own users of files need not check them.
const OPEN_MAX: Duration = Duration::from_millis(100);

/// The permission bits of one class of users.
const READ: u16 = 0o4;
const WRITE: u16 = 0o2;

const STICKY: u32 = 0o1000;

impl SharedMount {
    /// open(2) with `O_CREAT`, mkdir(2), mknod(2), symlink(2): `op` creates the inode at `place`.
    pub(crate) async fn create(
        &self,
        ctx: Ctx,
        place: Place,
        op: Op,
        open: Option<OpenFlags>,
    ) -> Result<Outcome, Errno> {
        for _ in 0..RACES_MAX {
            let stamp = self.leases().stamp();
            let flags = match (self.enter_with_room(op.clone(), ctx).await, open) {
                (Ok((outcome, _entering)), _) => return self.entered(ctx, outcome, Some(place), stamp),
                (Err(Errno::EEXIST), Some(flags)) if !flags.exclusive => flags,
                (Err(error), _) => return Err(error),
            };
            match Box::pin(self.open_existing(ctx, &place, flags)).await {
                Err(Errno::ENOENT) => {}
                opened => return opened,
            }
        }
        Err(Errno::ESTALE)
    }

    /// open(2) with `O_TMPFILE`.
    pub(crate) async fn create_nameless(&self, ctx: Ctx, op: Op) -> Result<Outcome, Errno> {
        let (outcome, _entering) = self.enter_with_room(op, ctx).await?;
        let outcome = self.entered(ctx, outcome, None, 0)?;
        if let Outcome::Created { attr, .. } = &outcome {
            self.references.set_nameless(attr.ino, true);
        }
        Ok(outcome)
    }

    /// Counts the reference that the outcome of a new name or file gives the kernel.
    ///
    /// Its attributes get no lifetime: the kernel does not check such a reply against invalidations that have overtaken it.
    pub(crate) fn entered(
        &self,
        ctx: Ctx,
        outcome: Outcome,
        place: Option<Place>,
        stamp: u64,
    ) -> Result<Outcome, Errno> {
        let (attr, handle) = match outcome {
            Outcome::Entry { attr, .. } => (attr, None),
            Outcome::Created { attr, handle, .. } => (attr, Some(handle)),
            other => return Ok(other),
        };
        let id = self.references.add(&attr, place.clone());
        let ttl = TimeToLive {
            entry: place.map_or(NO_TIME.entry, |place| self.name_lifetime(ctx, id, &place, stamp)),
            ..NO_TIME
        };
        let Some(handle) = handle else { return Ok(Outcome::Entry { nodeid: id.0, attr, ttl }) };
        if let Some(pages) = &self.pages {
            pages.open_created(id, handle, &attr)?;
        }
        if ctx.pid != 0 && self.leases().consistency() == Consistency::Strict {
            self.references.note_creation(Creation { pid: ctx.pid, time: self.clock.elapsed(), attr });
        }
        Ok(Outcome::Created { nodeid: id.0, attr, ttl, handle, keep_cache: false, direct: true })
    }

    /// The attributes that a file was created with, if the request for them is part of the same open(2).
    ///
    /// They have got no lifetime, so the kernel asks for them again before that call returns (`may_open` in fs/namei.c). Newer ones
    /// would cost two round trips, and the call need not see what others have changed since it began.
    pub(crate) fn attr_of_creation(&self, ctx: Ctx, ino: Ino) -> Option<Attr> {
        let Creation { pid, time, attr } = self.references.take_creation(ino)?;
        (pid == ctx.pid && self.clock.elapsed() < time + OPEN_MAX).then_some(attr)
    }

    /// Opens a file that another mount created, and reports it as newly created, so the kernel checks no permissions.
    /// In any doubtful case it returns `ESTALE`, and the kernel walks the path again. It then finds the file, unless that
    /// was removed.
    async fn open_existing(&self, ctx: Ctx, place: &Place, flags: OpenFlags) -> Result<Outcome, Errno> {
        let entering = self.entering.begin();
        let attr = self.find_shown(ctx, place).await?.attr;
        if !self.surely_may_open(ctx, place, &attr, flags).await? {
            return Err(Errno::ESTALE);
        }
        let id = self.references.add(&attr, Some(place.clone()));
        drop(entering);
        let attr = if flags.truncate { Attr { size: 0, allocated: 0, ..attr } } else { attr };
        match self.open(ctx, id, OpenFlags { write: flags.write || flags.truncate, ..flags }).await {
            Ok(Outcome::Opened { handle, keep_cache, direct }) => {
                Ok(Outcome::Created { nodeid: id.0, attr, ttl: NO_TIME, handle, keep_cache, direct })
            }
            other => {
                self.references.drop_some(id, 1);
                other
            }
        }
    }

    /// Whether the kernel would let the caller open a file, and clear no bits for it.
    async fn surely_may_open(
        &self,
        ctx: Ctx,
        place: &Place,
        attr: &Attr,
        flags: OpenFlags,
    ) -> Result<bool, Errno> {
        let wanted =
            if flags.read { READ } else { 0 } | if flags.write || flags.truncate { WRITE } else { 0 };
        if attr.kind != FileKind::File || without_set_id(attr.mode) != attr.mode {
            return Ok(false);
        }
        if ctx.cred.uid == attr.uid {
            return Ok(
                attr.allows(None, attr.uid, &|_| false, wanted) || ctx.surely_has_access(attr, None, wanted)
            );
        }
        // Only owners may use `O_NOATIME`.
        if flags.keeps_atime {
            return Ok(false);
        }
        // In a sticky directory, `fs.protected_regular` refuses to open another user's file.
        let dir = self.shown(ctx, || Op::GetAttr { ino: place.parent.ino() }).await?.attr;
        if dir.mode & STICKY != 0 && dir.uid != attr.uid {
            return Ok(false);
        }
        let acl = match self.run(Op::GetXattr { ino: attr.ino, name: ACCESS_ACL.to_vec() }, ctx).await {
            Ok(Outcome::Bytes(acl)) => Some(acl),
            Err(Errno::ENODATA) => None,
            other => return other.map(|_| false),
        };
        Ok(ctx.surely_has_access(attr, acl.as_deref(), wanted))
    }
}
