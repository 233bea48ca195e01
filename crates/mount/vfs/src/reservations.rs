//! The disk space that the mounts of one process have reserved, by the disks that they can use.
//!
//! A volume that is confined to a class or a node may have little space, and must not lose it to a busy volume that can write
//! elsewhere. So it counts only the reservations of volumes that are confined alike. An unconfined volume counts all reservations.

use extents::margin_of;
use parking_lot::{Mutex, MutexGuard};
use types::{DeviceClass, VolumeLocality, VolumeOptions};

/// The disks to which a volume is confined: 0 for none, a class as its bits, or [`Scope::STRICT`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Scope(usize);

impl Scope {
    /// The disks of one node, of whatever class.
    const STRICT: Scope = Scope(DeviceClass::ALL.len() + 1);

    pub(crate) fn of(options: &VolumeOptions) -> Scope {
        if options.locality() == VolumeLocality::Strict {
            return Scope::STRICT;
        }
        let own =
            options.device_class().filter(|own| options.cold_device_class().is_none_or(|cold| cold == *own));
        Scope(DeviceClass::to_bits(own).into())
    }

    /// The scope of the volume's directories that have this class.
    pub(crate) fn of_path(self, class: DeviceClass) -> Scope {
        if self == Scope::STRICT { self } else { Scope(DeviceClass::to_bits(Some(class)).into()) }
    }
}

/// The disk space reservations of all mounts that use the same disks.
#[derive(Debug, Default)]
pub struct DiskReservations(Mutex<Shared>);

#[derive(Debug, Default)]
pub(crate) struct Shared {
    /// The bytes reserved by all mounts of each scope.
    bytes: [u64; Scope::STRICT.0 + 1],
    /// Counts deletions whose space will be reclaimed.
    pub(crate) shrinks: u64,
}

impl Shared {
    /// The reserved bytes that a mount of this scope must respect, its own included.
    pub(crate) fn counted(&self, scope: Scope) -> u64 {
        if scope == Scope::default() { self.bytes.iter().sum() } else { self.bytes[scope.0] }
    }

    pub(crate) fn add(&mut self, scope: Scope, bytes: u64) {
        self.bytes[scope.0] += bytes;
    }

    pub(crate) fn remove(&mut self, scope: Scope, bytes: u64) {
        self.bytes[scope.0] -= bytes;
    }
}

impl DiskReservations {
    pub(crate) fn shared(&self) -> MutexGuard<'_, Shared> {
        self.0.lock()
    }

    /// Reserves disk space. Fails if it would take space that is already reserved, or the safety margin.
    pub(crate) fn set_aside(&self, scope: Scope, bytes: u64, disks: impl FnOnce() -> store::Space) -> bool {
        let mut shared = self.shared();
        // Read the free space under the lock, as for every other charge.
        let disks = disks();
        let needs = shared.counted(scope).saturating_add(bytes).saturating_add(margin_of(disks.total));
        let fits = needs <= disks.free;
        if fits {
            shared.add(scope, bytes);
        }
        fits
    }

    /// How much must be free on disks of `total` bytes to reserve `bytes` more.
    pub(crate) fn needs(&self, scope: Scope, bytes: u64, total: u64) -> u64 {
        self.shared().counted(scope).saturating_add(bytes).saturating_add(margin_of(total))
    }
}
