//! The state of a replication at one site.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use types::{Ino, Nanos, VolumeId};

use crate::VolumeInfo;
use crate::wire::{DecodeError, Reader, Wire, wire_enum, wire_struct};

/// The role of a site. Only a primary's volumes can be mounted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The site sends snapshots.
    Primary,
    /// The site becomes a secondary once the peer has received its final snapshot.
    Demoting,
    /// The site receives snapshots.
    Secondary,
    /// The site becomes the primary once any partial transfer is rolled back and its directory quotas are counted.
    Promoting,
}
wire_enum!(Role { 1 => Primary, 2 => Demoting, 3 => Secondary, 4 => Promoting });

/// A group of volumes that are replicated together.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Replication {
    /// The role of this site.
    pub role: Role,
    /// Rises with each promotion and resync, so that a stale request cannot repeat one.
    pub epoch: u64,
    /// The volumes. They pair with the peer's by position.
    pub volumes: Vec<VolumeId>,
    /// The newest recovery point that both sites are known to have. The next transfer starts from it.
    pub base: Option<Point>,
    /// A later recovery point of this site, which the peer has not confirmed yet.
    pub pending: Option<Point>,
    /// The recovery point that a verification is reading.
    pub pinned: Option<Point>,
    /// The incoming transfer that has begun to change the volumes.
    pub incoming: Option<Incoming>,
    /// Whether a resync is under way: the volumes may differ from the base, and the peer may overwrite them.
    pub is_resyncing: bool,
    /// Whether the replication is to be deleted when the promotion is complete.
    pub is_deleting: bool,
}
wire_struct!(Replication {
    role,
    epoch,
    volumes,
    base,
    pending,
    pinned,
    incoming,
    is_resyncing,
    is_deleting
});

impl Replication {
    /// The replication lag: the age of the base recovery point, given this site's current time.
    pub fn lag(&self, now: Nanos) -> Option<Duration> {
        self.base.as_ref().map(|base| Duration::from_nanos(base.age(now)))
    }

    /// The name of the snapshot that a resync in this epoch takes.
    pub fn diverged_name(epoch: u64) -> String {
        format!("diverged-{epoch}")
    }

    /// Whether the base recovery point has this ID.
    pub fn is_at(&self, point: u64) -> bool {
        self.base.as_ref().is_some_and(|base| base.id == point)
    }

    /// Whether the transfer of this point is under way.
    pub fn is_receiving(&self, point: u64) -> bool {
        self.incoming.as_ref().is_some_and(|incoming| incoming.point.id == point)
    }

    /// The recovery points whose snapshots must be kept.
    pub(crate) fn points(&self) -> impl Iterator<Item = &Point> {
        [&self.base, &self.pending, &self.pinned].into_iter().flatten()
    }

    pub(super) fn point(&self, id: u64) -> Option<&Point> {
        self.points().find(|point| point.id == id)
    }
}

/// A recovery point: a snapshot of each volume, which both sites know by one ID.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Point {
    /// The point's ID, a random number.
    pub id: u64,
    /// When the primary took it, by its own clock.
    pub time: Nanos,
    /// When the primary took it, converted to this site's clock.
    pub local_time: Nanos,
    /// Whether the primary was demoted before it took this point, so that the receiver can be promoted without force.
    pub is_final: bool,
    /// The number of each volume's snapshot at this site.
    pub snapshots: Vec<u64>,
}
wire_struct!(Point { id, time, local_time, is_final, snapshots });

impl Point {
    /// The name of its snapshots.
    pub fn snapshot_name(&self) -> String {
        format!("replication-{:016x}", self.id)
    }

    /// Its age in nanoseconds at the time `now` of this site.
    pub fn age(&self, now: Nanos) -> u64 {
        now.0.saturating_sub(self.local_time.0).try_into().unwrap_or(0)
    }
}

/// A transfer to this site.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Incoming {
    /// The recovery point that is being transferred. It has no snapshots at this site yet.
    pub point: Point,
    /// Whether the transfer is a full copy, which starts from empty volumes instead of the base.
    pub is_full: bool,
}
wire_struct!(Incoming { point, is_full });

/// The primary's proposal of a transfer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Offer {
    /// The primary's epoch.
    pub epoch: u64,
    /// The ID of the primary's base recovery point, if it has one.
    pub base: Option<u64>,
    /// The ID of the new point.
    pub point: u64,
    /// When the primary took the new point, by its own clock.
    pub time: Nanos,
    /// The point's age in nanoseconds. The sites' clocks need not agree.
    pub age: u64,
    /// Whether the primary was demoted before it took the new point.
    pub is_final: bool,
    /// The volumes at that point.
    pub volumes: Vec<Outline>,
}
wire_struct!(Offer { epoch, base, point, time, age, is_final, volumes });

/// What a secondary must know about a volume before it accepts its stream.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Outline {
    /// Its name.
    pub name: Vec<u8>,
    /// Its size.
    pub size: u64,
    /// The bytes of its files.
    pub used: u64,
    /// A bound above all of its inode numbers.
    pub next_ino: Ino,
    /// Whether it is encrypted.
    pub is_encrypted: bool,
    /// Whether it is a block volume.
    pub is_block: bool,
}

/// Both flags share one byte. Release 0.2 knows only the first, and so rejects the outline of a block volume.
impl Wire for Outline {
    fn write(&self, out: &mut Vec<u8>) {
        self.name.write(out);
        self.size.write(out);
        self.used.write(out);
        self.next_ino.write(out);
        out.push(u8::from(self.is_encrypted) | (u8::from(self.is_block) << 1));
    }

    fn read(from: &mut Reader<'_>) -> Result<Outline, DecodeError> {
        let (name, size, used, next_ino) =
            (Wire::read(from)?, Wire::read(from)?, Wire::read(from)?, Wire::read(from)?);
        match u8::read(from)? {
            flags @ 0..=3 => Ok(Outline {
                name,
                size,
                used,
                next_ino,
                is_encrypted: flags & 1 != 0,
                is_block: flags & 2 != 0,
            }),
            tag => Err(DecodeError::Tag { what: "the flags of a volume", tag }),
        }
    }
}

/// The stage of an incoming transfer in one volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// There is no transfer.
    Idle,
    /// The volume's directory quotas are being suspended.
    Suspending,
    /// The volume's files are being removed for a full copy.
    Clearing,
    /// The volume accepts pages of the stream.
    Importing,
    /// The volume's last page has been applied.
    Imported,
}
wire_enum!(Stage { 0 => Idle, 1 => Suspending, 2 => Clearing, 3 => Importing, 4 => Imported });

/// A volume of a replication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// The volume.
    pub volume: VolumeInfo,
    /// Its size, regardless of its quota.
    pub size: u64,
    /// Its name, size and usage at the pending recovery point.
    pub pending: Option<Outline>,
    /// The stage of the incoming transfer.
    pub stage: Stage,
    /// In the stage `Importing`, the cursor of the next page.
    pub cursor: Vec<u8>,
}
wire_struct!(Member { volume, size, pending, stage, cursor });
