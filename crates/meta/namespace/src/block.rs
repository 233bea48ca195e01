//! The file of a block volume: its creation and growth, and the commands that would endanger it.
//!
//! A block volume has exactly one file. It is created with the volume, and mounts can neither remove, rename or shorten it, nor
//! add others. Only a replication secondary may lack it, while a transfer is incomplete.

use types::block::{FILE_NAME, SIZE_MAX, device_size};
use types::{Errno, Ino, Nanos, VolumeId};

use crate::command::{Command, Cred, NewKind, Reply};
use crate::keys::{self, kind};
use crate::names::{self, NewMode};
use crate::overlay::Overlay;
use crate::query::{FileKind, VolumeInfo};
use crate::replication::stored;
use crate::row::volume::Volume;
use crate::rows::{Rows, RowsError};
use crate::snapshots::layered::Layered;
use crate::snapshots::rollback;
use crate::tx::{Outcome, Tx};
use crate::{apply, row, truncate};

const NAME: &[u8] = FILE_NAME.as_bytes();

/// Only the volume's owner may use the file, because it bypasses the permissions of the filesystem inside it.
const PRIVATE: NewMode = NewMode { asked: 0o600, umask: 0 };

impl Volume {
    pub(crate) fn is_block(&self) -> bool {
        self.options.0.as_ref().is_some_and(|options| options.is_block())
    }

    /// The limit on allocated bytes that follows from `size`.
    pub(crate) fn space_limit(&self, size: u64) -> u64 {
        self.options.0.as_ref().map_or(size, |options| options.space_limit(size))
    }
}

impl VolumeInfo {
    /// The used bytes in reports. A block that several small writes share counts more than once in `used`, but a device cannot
    /// hold more than its size.
    pub fn reported_used(&self) -> u64 {
        if self.options.is_block() { self.used.min(self.limit) } else { self.used }
    }
}

/// The inode of the device's file, if the volume has a regular file of that name.
pub(crate) fn find_file(rows: &dyn Rows, id: VolumeId, volume: &Volume) -> Result<Option<Ino>, RowsError> {
    let found = names::find(rows, id, volume, Ino::ROOT, NAME)?;
    Ok(found.filter(|(_, dentry)| dentry.kind == FileKind::File).map(|(_, dentry)| dentry.ino))
}

/// Whether a block volume has lost its file. Only damaged metadata causes that.
pub(crate) fn lacks_file(rows: &dyn Rows, id: VolumeId) -> Result<bool, RowsError> {
    let Some(volume) = row::get::<Volume>(rows, &keys::volume(id))? else { return Ok(false) };
    if !volume.is_block()
        || volume.is_deleted()
        || stored::is_incomplete(rows, id)?
        || rollback::is_running(rows, id)?
    {
        return Ok(false);
    }
    Ok(find_file(&Layered::present(rows, id)?, id, &volume)?.is_none())
}

/// Creates the file of a block volume if it is missing, and grows the smaller of the file and the volume. The file of a
/// secondary has the primary's size, and all of it is the device. The volume must have no mount, whose caches would miss the
/// change.
pub(crate) fn fit_file(tx: &mut Tx<'_, '_>) -> Outcome<()> {
    if !tx.volume.is_block() {
        return Ok(());
    }
    if names::find(tx.over, tx.id, &tx.volume, Ino::ROOT, NAME)?.is_none() {
        let root = tx.dir(Ino::ROOT)?;
        let cred = Cred { uid: root.uid, gid: root.gid };
        names::create(tx, Ino::ROOT, NAME, &NewKind::File, PRIVATE, cred)?;
    }
    let Some(ino) = find_file(tx.over, tx.id, &tx.volume)? else { return Ok(()) };
    let present = tx.inode(ino)?.size;
    if present > device_size(tx.volume.limit) {
        tx.volume.limit = present.min(SIZE_MAX);
    }
    let size = device_size(tx.volume.limit);
    if present < size { truncate::truncate(tx, ino, size) } else { Ok(()) }
}

/// As [`fit_file`], in a transaction of its own.
pub(crate) fn fit_file_of(over: &mut Overlay<'_>, now: Nanos, volume: VolumeId) -> Outcome<()> {
    apply::with(over, now, volume, |tx| fit_file(tx).map(|()| Reply::Done)).map(drop)
}

/// Whether a block volume is as empty as a new one. `rows` are its current rows.
pub(crate) fn is_blank(rows: &dyn Rows, id: VolumeId, volume: &Volume) -> Result<bool, RowsError> {
    // Synced writes in the intent log have allocated nothing yet.
    let logged = keys::numbers_under(rows, &keys::prefix(id, kind::LOGGED), 1)?;
    Ok(volume.used == 0 && volume.inodes <= 2 && logged.is_empty())
}

/// `EPERM` if a mount's command would remove or shorten the file of a block volume, or add another file or a quota.
///
/// The file may be cut back to the size of the device, and a missing one may be created.
pub(crate) fn check_command(tx: &mut Tx<'_, '_>, command: &Command) -> Outcome<()> {
    // An answered command has passed this check in its mount, which may have known an older size.
    if !tx.volume.is_block() || tx.answered {
        return Ok(());
    }
    let is_the_file = |parent: &Ino, name: &[u8]| *parent == Ino::ROOT && name == NAME;
    let is_refused = match command {
        Command::Create { parent, name, kind, .. } => !is_the_file(parent, name) || *kind != NewKind::File,
        Command::Unlink { parent, name, .. } => {
            is_the_file(parent, name) && find_file(tx.over, tx.id, &tx.volume)?.is_some()
        }
        Command::SetAttr { ino, set, .. } => match set.size {
            Some(size) => size < device_size(tx.volume.limit) && size < tx.inode(*ino)?.size,
            None => false,
        },
        Command::CreateNameless { .. }
        | Command::Link { .. }
        | Command::Rename { .. }
        | Command::Publish(_)
        | Command::SetQuota { .. }
        | Command::OwnerQuota(_, Some(_)) => true,
        _ => false,
    };
    if is_refused { Err(Errno::EPERM.into()) } else { Ok(()) }
}

/// `EINVAL` unless the volume can get this size. A block volume never shrinks.
pub(crate) fn check_resize(volume: &Volume, size: u64) -> Result<(), Errno> {
    let is_valid = !volume.is_block() || size >= volume.limit && types::block::check_size(size).is_ok();
    if is_valid { Ok(()) } else { Err(Errno::EINVAL) }
}
