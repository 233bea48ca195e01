//! The part of fsck that needs no I/O to disks: it checks that the rows of a volume are consistent with each other.

mod backup_plans;
mod backups;
mod data;
mod deleted;
mod extents;
mod files;
mod footprint;
mod history;
mod holds;
mod intents;
mod lineage;
mod links;
mod locks;
mod objects;
mod owners;
mod packing;
mod projects;
mod replication;
mod scan;
mod table;
mod tree;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use types::{Feature, VolumeId};

use crate::deletion;
use crate::keys::{self, kind};
use crate::query::{ExtentRow, GroupSlot, SlotState};
use crate::row;
use crate::row::cluster::{Clock, Counters, Disk, Group, Node, Restored, VolumeName};
use crate::row::data::Extent;
use crate::row::deletion::{Deletion, DeletionPhase};
use crate::row::placement::{Closed, Level, OpenLayout, Record};
use crate::row::volume::Volume;
use crate::rows::{Rows, RowsError};
use crate::snapshots::layered::Layered;
use crate::volume_key;

/// The most problems that one check reports. The first ones are the most useful.
pub const PROBLEMS_MAX: usize = 1_000;

/// An inconsistency, which no sequence of commands should be able to produce.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// A description of the key of the affected row.
    pub row: String,
    /// What is wrong.
    pub fault: Fault,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.row, self.fault)
    }
}

/// What can be wrong with a row.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs)] // each variant's message says what it means
pub enum Fault {
    #[error("cannot decode the row: {0}")]
    Unreadable(String),
    #[error("unknown row type")]
    UnknownKind,
    #[error("the volume row is missing, or the volume's name does not refer to it")]
    NoVolume,
    #[error("the row belongs to an inode that does not exist")]
    NoInode,
    #[error("the parent directory does not exist or was removed")]
    NoDirectory,
    #[error("invalid file name")]
    BadName,
    #[error("duplicate name in the directory")]
    NameTwice,
    #[error("the cookie does not match the name")]
    WrongCookie,
    #[error("the entry's type is {said}, but the inode is {is}")]
    WrongKind { said: &'static str, is: &'static str },
    #[error("the inode has no back-pointer to this entry")]
    NoWayBack,
    #[error("the back-pointer has no matching directory entry")]
    NoSuchName,
    #[error("{field} is {stored}, but the actual count is {counted}")]
    Miscounted { field: &'static str, stored: u64, counted: u64 },
    #[error("unreachable from the root directory")]
    Unreachable,
    #[error("the inode has no links and {0}")]
    Nameless(&'static str),
    #[error("held as an unlinked inode, but the inode has links or does not exist")]
    HeldWithName,
    #[error("inconsistent with the inode's flags or state")]
    WrongFlag,
    #[error("invalid length")]
    WrongLength,
    #[error("the row lies past the end of the file")]
    BehindEnd,
    #[error("the row overlaps the previous row")]
    Overlap,
    #[error("the row refers to extent {0}, which does not exist or does not contain the range")]
    NoExtent(types::ExtentId),
    #[error("the extent is unreferenced but not listed as dead")]
    DeadUnlisted,
    #[error("the extent is listed as dead but is referenced or does not exist")]
    ListedAlive,
    #[error("the ACL is invalid for the inode or does not match its mode")]
    WrongAcl,
    #[error("the row's session is neither open nor being reclaimed")]
    NoSession,
    #[error("the placement group {0}")]
    BadGroup(&'static str),
    #[error("the row uses a number that has not been allocated yet")]
    NumberAhead,
    #[error("charged to quota project {0}, which does not exist")]
    NoProject(types::Ino),
    #[error("charged to quota project {counts_for}, but its directory is charged to {dir}")]
    OtherProject { counts_for: types::Ino, dir: types::Ino },
    #[error("incomplete lock: its other row is missing")]
    HalfLock,
    #[error("the intent {0}")]
    BadIntent(&'static str),
    #[error("the row's state is inconsistent with its directory or volume")]
    WrongState,
    #[error("the snapshot that the clone reads does not exist")]
    NoSource,
    #[error("no snapshot sees this version")]
    UnseenVersion,
    #[error("the index lacks the birth or the death of this version")]
    MissingIndexEntry,
    #[error("the index entry belongs to no version")]
    StrayIndexEntry,
    #[error("the replication {0}")]
    BadReplication(&'static str),
    #[error("the backup plan {0}")]
    BadBackupPlan(&'static str),
    #[error("the extent {0}")]
    BadPacking(&'static str),
    #[error("the row belongs to a backup that is not protected")]
    NoBackup,
    #[error(
        "the block volume has no regular file disk.img; roll it back to a snapshot, restore a backup, or mount it and create \
         an empty file"
    )]
    NoBlockFile,
}

/// Checks that the rows of a volume are consistent: directory entries and inodes refer to each other, counts are right,
/// map rows do not overlap, extents have the right reference counts, and no row is orphaned. Volume 0 checks the
/// cluster-wide rows.
///
/// It reads each row a few times, and again for each snapshot that has it. It needs about 40 bytes of memory for each
/// inode or for each extent, whichever are more. `progress` is called with the number of rows read so far.
///
/// # Errors
/// The store cannot read a row. Rows with wrong content are returned as problems instead, at most [`PROBLEMS_MAX`].
pub fn check(
    rows: &dyn Rows,
    volume: VolumeId,
    progress: &mut dyn FnMut(u64),
) -> Result<Vec<Problem>, RowsError> {
    check_in_windows(rows, volume, files::WINDOW, progress)
}

fn check_in_windows(
    rows: &dyn Rows,
    volume: VolumeId,
    window: usize,
    progress: &mut dyn FnMut(u64),
) -> Result<Vec<Problem>, RowsError> {
    let mut check = Check { rows, id: volume, window, progress, read: 0, problems: Vec::new() };
    if volume == keys::CLUSTER {
        check.cluster()?;
    } else {
        check.volume()?;
    }
    let read = check.read;
    (check.progress)(read);
    Ok(check.problems)
}

/// Calls `each` with every extent row of a volume and whether the extent is alive, in ID order, until it returns
/// `false`. Fsck compares them with the disks. In a deleted volume, only the extents that the trash, snapshots or
/// clones keep are alive.
///
/// # Errors
/// A row cannot be read or decoded.
pub fn extents(
    rows: &dyn Rows,
    volume: VolumeId,
    each: &mut dyn FnMut(ExtentRow, bool) -> bool,
) -> Result<(), RowsError> {
    let has_files = deletion::has_data(rows, volume)?;
    let prefix = keys::prefix(volume, kind::EXTENT);
    row::scan(rows, &prefix, &keys::after(&prefix), false, &mut |key, extent: Extent| {
        keys::extent_of(key).is_none_or(|id| each(extent.row(id), has_files && extent.is_stored()))
    })
}

struct Check<'a> {
    rows: &'a dyn Rows,
    id: VolumeId,
    /// The number of inodes in a [`files::Window`].
    window: usize,
    progress: &'a mut dyn FnMut(u64),
    read: u64,
    problems: Vec<Problem>,
}

impl Check<'_> {
    fn problem(&mut self, key: &[u8], fault: Fault) {
        if self.problems.len() < PROBLEMS_MAX {
            let row = crate::describe::key_name(key).unwrap_or_else(|| crate::describe::key_text(key));
            self.problems.push(Problem { row, fault });
        }
    }

    /// Reports a miscount if a stored count differs from the actual one.
    fn compare(&mut self, key: &[u8], field: &'static str, stored: u64, counted: u64) {
        if stored != counted {
            self.problem(key, Fault::Miscounted { field, stored, counted });
        }
    }

    fn cluster(&mut self) -> Result<(), RowsError> {
        let counters: Option<Counters> = self.one(&keys::counters())?;
        self.each(kind::CLOCK, |_, _, _: Clock| {})?;
        self.each(kind::NODE, |_, _, _: Node| {})?;
        self.each(kind::RESTORED, |_, _, _: Restored| {})?;
        self.each(kind::LAYOUT, |_, _, _: OpenLayout| {})?;
        self.each(kind::RECORD, |_, _, _: Record| {})?;
        self.objects()?;
        self.replications()?;
        self.backup_plans()?;
        self.backups()?;
        let level = self.one::<Level>(&keys::level())?.map_or(0, |row| row.level);
        let ahead = |volume: u32, group: u32| {
            counters.as_ref().is_none_or(|next| volume >= next.volume.0 || group >= next.group.0)
        };
        let mut disks = BTreeMap::new();
        self.each(kind::DISK, |_, key, row: Disk| {
            disks.insert(key.last_chunk::<16>().copied().unwrap_or_default(), row);
        })?;
        let mut groups = BTreeSet::new();
        self.each(kind::GROUP, |check, key, row: Group| {
            groups.insert(keys::group_of(key));
            if ahead(0, keys::group_of(key).0) {
                check.problem(key, Fault::NumberAhead);
            }
            if let Some(why) = bad_slots(&row, &disks) {
                check.problem(key, Fault::BadGroup(why));
            }
        })?;
        self.each(kind::CLOSED, |check, key, _: Closed| {
            if !groups.contains(&keys::group_of(key)) {
                check.problem(key, Fault::BadGroup("does not exist"));
            }
        })?;
        if !Feature::Jobs.is_in(level) {
            // At feature level 0, groups are never removed, so the next group ID gives their number.
            let given = counters.as_ref().map_or(0, |next| u64::from(next.group.0.saturating_sub(1)));
            self.compare(&keys::counters(), "groups", given, groups.len() as u64);
        }
        let mut lost = None;
        self.each(kind::RECLAIMABLE, |check, key, _: row::snapshot::Reclaimable| {
            let id = VolumeId(key.last_chunk().map_or(0, |id| u32::from_be_bytes(*id)));
            match check.one::<Volume>(&keys::volume(id)) {
                Ok(Some(volume)) if volume.is_deleted() => {}
                Ok(_) => check.problem(key, Fault::WrongState),
                Err(error) => lost = Some(error),
            }
        })?;
        self.each(kind::NAME, |check, key, row: VolumeName| {
            if ahead(row.volume.0, 0) {
                check.problem(key, Fault::NumberAhead);
            }
            match check.one::<Volume>(&keys::volume(row.volume)) {
                Ok(Some(volume)) if key.ends_with(&volume.name) => {}
                Ok(_) => check.problem(key, Fault::NoVolume),
                Err(error) => lost = Some(error),
            }
        })?;
        lost.map_or(Ok(()), Err)
    }

    fn volume(&mut self) -> Result<(), RowsError> {
        self.unknown_kinds()?;
        self.one::<Vec<u8>>(&volume_key::key(self.id))?;
        self.one::<volume_key::Earlier>(&volume_key::earlier_key(self.id))?;
        self.one::<types::Nanos>(&volume_key::confirmed_key(self.id))?;
        self.each(kind::LEDGER, |_, _, _: Vec<u8>| {})?;
        let key = keys::volume(self.id);
        let mut volume = None;
        self.each(kind::VOLUME, |_, _, row: Volume| volume = Some(row))?;
        let Some(volume) = volume else {
            self.problem(&key, Fault::NoVolume);
            return Ok(());
        };
        let name: Option<VolumeName> = self.one(&keys::volume_name(&volume.name))?;
        if name.is_none_or(|name| name.volume != self.id) {
            self.problem(&key, Fault::NoVolume);
        }
        let (deletion, (lineage, is_trashed)) =
            (self.one::<Deletion>(&keys::deletion(self.id))?, self.catalog()?);
        if (deletion.is_some() || is_trashed) != volume.is_deleted() || deletion.is_some() && is_trashed {
            self.problem(&key, Fault::WrongState);
        }
        if let Some(deletion) = &deletion {
            self.deleted(&volume, deletion)?;
        }
        // Without snapshots and clones, only the current files refer to the extents.
        let (is_plain, mut references) = (lineage.is_none(), None);
        // Skip the files during a rollback, because the current rows are inconsistent until its last step.
        if deletion.is_none() && lineage.as_ref().is_none_or(|lineage| lineage.rollback.is_none()) {
            let present = Layered::present(self.rows, self.id)?;
            references = self.through(&present, |check| check.files(&volume, is_plain))?;
            self.block_file(&present, &volume);
        }
        let has_snapshots = deletion.as_ref().is_none_or(|deletion| deletion.phase == DeletionPhase::Files);
        if let Some(lineage) = lineage.as_ref().filter(|_| has_snapshots) {
            self.snapshots(lineage)?;
        }
        if !deletion::holds_data(&volume.name) {
            return Ok(());
        }
        let mut references = references.map_or_else(|| self.shared_references(lineage.as_ref()), Ok)?;
        self.count_backup_holds(&mut references)?;
        self.packing(&mut references)?;
        self.extents(references)
    }

    /// Checks that a block volume has its file, unless a replication is replacing it.
    fn block_file(&mut self, present: &dyn Rows, volume: &Volume) {
        // Other checks report the rows that cannot be decoded.
        if volume.is_block()
            && matches!(crate::block::find_file(present, self.id, volume), Ok(None))
            && matches!(crate::replication::stored::is_incomplete(self.rows, self.id), Ok(false))
        {
            self.problem(&keys::volume(self.id), Fault::NoBlockFile);
        }
    }

    /// Runs checks over another view of the volume's rows.
    fn through<T>(&mut self, rows: &dyn Rows, checks: impl FnOnce(&mut Check<'_>) -> T) -> T {
        let problems = core::mem::take(&mut self.problems);
        let (id, window, read) = (self.id, self.window, self.read);
        let mut check = Check { rows, id, window, progress: self.progress, read, problems };
        let result = checks(&mut check);
        (self.read, self.problems) = (check.read, check.problems);
        result
    }

    /// Reports rows of the volume whose kind is unknown.
    fn unknown_kinds(&mut self) -> Result<(), RowsError> {
        let known: BTreeSet<u8> = [
            kind::VOLUME,
            kind::INODE,
            kind::DENTRY,
            kind::PARENT,
            kind::INLINE,
            kind::MAP,
            kind::EXTENT,
            kind::XATTR,
            kind::SYMLINK,
            kind::SESSION,
            kind::SLOT,
            kind::FENCED,
            kind::LEASE_SCOPE,
            kind::WRITER,
            kind::PINNED,
            kind::RECLAIM,
            kind::PROJECT,
            kind::ACCOUNT,
            kind::SUSPENDED_QUOTA,
            kind::LOCK,
            kind::ATTRIBUTE_BYTES,
            kind::LOGGED,
            kind::INTENT,
            kind::CATALOG,
            kind::HISTORY,
            kind::INDEX,
            kind::KEY,
            kind::PATH_POLICIES,
            kind::LEDGER,
            kind::FINGERPRINT,
            kind::FINGERPRINTED,
            kind::PACKING,
        ]
        .into();
        let mut from = keys::prefix(self.id, 0);
        let end = keys::after(&from[..keys::PREFIX - 1]);
        let rows = self.rows;
        // Read one row of each kind, then seek to the next kind.
        loop {
            let mut next = None;
            rows.scan(&from, &end, false, &mut |key, _| {
                let kind = key[keys::PREFIX - 1];
                if !known.contains(&kind) {
                    self.problem(key, Fault::UnknownKind);
                }
                next = kind.checked_add(1);
                false
            })?;
            match next {
                Some(kind) => from = keys::prefix(self.id, kind),
                None => return Ok(()),
            }
        }
    }
}

/// Describes what is invalid about a placement group's slots, if anything.
fn bad_slots(group: &Group, disks: &BTreeMap<[u8; 16], Disk>) -> Option<&'static str> {
    let slots = &group.slots;
    if slots.is_empty() || slots.len() > crate::groups::SLOTS_MAX {
        return Some("has no slots or too many slots");
    }
    if slots.iter().enumerate().any(|(at, slot)| slots[..at].iter().any(|other| other.disk == slot.disk)) {
        return Some("contains the same disk twice");
    }
    if slots.iter().all(|slot| slot.state != SlotState::In) {
        return Some("has no slot with a complete copy of its data");
    }
    let usable = |slot: &GroupSlot| match disks.get(&slot.disk) {
        Some(disk) => !disk.retired || slot.state == SlotState::Absent,
        None => false,
    };
    if slots.iter().all(usable) { None } else { Some("contains an unknown or retired disk") }
}

#[cfg(test)]
mod tests;
