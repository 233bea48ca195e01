//! The space of a directory that has a device class of its own.
//!
//! Its data falls back to the volume's class, so space is reserved there first, without a lookup of the file's policy. Only if
//! that fails is the space reserved on the directory's class.

use types::{DeviceClass, Ino, Labels};

use crate::room::TakenRoom;
use crate::space::Charge;
use crate::vfs::Vfs;

/// The disks that a file may use besides those of its volume.
#[derive(Clone, Copy)]
pub(crate) struct PathDisks {
    class: DeviceClass,
    labels: Labels,
}

impl Vfs {
    /// The further disks of an inode, if its policy gives it any. The caller must not hold any inode lock.
    pub(crate) async fn path_disks(&self, ino: Ino) -> Option<PathDisks> {
        if self.volume.extents.paths().classes.is_empty() {
            return None;
        }
        self.disks_for(self.volume.policy_for_write(ino).await.labels())
    }

    fn disks_for(&self, labels: Labels) -> Option<PathDisks> {
        self.volume.extents.path_class(labels).map(|class| PathDisks { class, labels })
    }

    /// As [`Vfs::charge_new`], on the disks of the path. Returns the charge as it must be given back.
    pub(crate) fn try_charge_path(&self, path: PathDisks, charge: Charge, new: u64) -> Option<Charge> {
        let charge = charge.on_path(path.class);
        self.charge_on(charge, new, || self.volume.extents.path_space(path.labels)).then_some(charge)
    }

    /// The same after letting the disks grow, or waiting for them to return.
    pub(crate) async fn charge_path(
        &self,
        path: Option<PathDisks>,
        charge: Charge,
        new: u64,
    ) -> Option<Charge> {
        let path = path.filter(|_| self.space.fits(new))?;
        self.let_path_disks_grow(path, charge.disk).await;
        self.try_charge_path(path, charge, new)
    }

    /// Reserves space on the disks of the path for an extent of `len` bytes that is stored at once.
    pub(crate) async fn take_path_room(&self, labels: Labels, len: u64) -> Option<TakenRoom> {
        let path = self.disks_for(labels)?;
        self.let_path_disks_grow(path, len).await;
        self.room.take(self.space.scope().of_path(path.class), len, || self.volume.extents.path_space(labels))
    }

    async fn let_path_disks_grow(&self, path: PathDisks, bytes: u64) {
        let (extents, scope) = (&self.volume.extents, self.space.scope().of_path(path.class));
        let needs = self.room.needs(scope, bytes, extents.path_space(path.labels).total);
        if !Box::pin(extents.make_path_free(path.labels, needs)).await {
            tracing::debug!(needs, class = %path.class, "the disks of a directory's class cannot grow enough");
        }
    }

    /// How much more file data statfs(2) reports for an inode than for the rest of the volume.
    pub(crate) async fn path_room(&self, ino: Ino) -> u64 {
        self.path_disks(ino).await.map_or(0, |PathDisks { class, labels }| {
            self.room.left(self.space.scope().of_path(class), self.volume.extents.grown_path_space(labels), 0)
        })
    }
}
