//! Registration of nodes, and creation and naming of volumes.

use types::{Dseq, Epoch, Errno, Feature, Grant, GroupId, Ino, Nanos, SessionId, VolumeId, VolumeOptions};

use crate::bucket::Lookup;
use crate::command::{Cred, Reply};
use crate::groups::SLOTS_MAX;
use crate::keys;
use crate::level::{feature_level, has_feature};
use crate::overlay::Overlay;
use crate::query::{FileKind, Query};
use crate::row;
use crate::row::cluster::{Counters, Node, VolumeName};
use crate::row::inode::Inode;
use crate::row::project::{NONE, UNLIMITED};
use crate::row::session::Session;
use crate::row::volume::{HASH_BITS, Volume};
use crate::rows::{Rows, RowsError};
use crate::sessions;
use crate::tx::Outcome;
use crate::wire::Last;
use alloc::vec::Vec;

/// The longest volume name in bytes. It is the length of a DNS label, which Kubernetes uses for names.
pub const VOLUME_NAME_MAX: usize = 63;

/// Records a node's start, and closes its sessions from earlier incarnations. `ESTALE` if a later incarnation is
/// registered.
pub(crate) fn register_node(over: &mut Overlay<'_>, node: u64, incarnation: u64) -> Outcome<Reply> {
    let key = keys::node(node);
    if let Some(known) = row::get::<Node>(over, &key)? {
        if incarnation < known.incarnation {
            return Err(Errno::ESTALE.into());
        }
        if incarnation == known.incarnation {
            return Ok(Reply::Done);
        }
    }
    over.put(key, row::value(&Node { incarnation }));
    for volume in volumes(over)? {
        let prefix = keys::prefix(volume, keys::kind::SESSION);
        let (mut outdated, mut was_exclusive) = (Vec::new(), false);
        row::scan(over, &prefix, &keys::after(&prefix), false, &mut |key, session: Session| {
            if session.node == node && session.incarnation < incarnation {
                outdated.push(SessionId(keys::last_u64(key)));
                was_exclusive |= !session.is_shared;
            }
            true
        })?;
        for session in outdated {
            sessions::end(over, volume, session);
        }
        if was_exclusive
            && has_feature(over, Feature::FenceRecords)?
            && let Some(mut row) = row::get::<Volume>(over, &keys::volume(volume))?
        {
            sessions::skip_uncommitted_inodes(&mut row);
            over.put(keys::volume(volume), row::value(&row));
        }
        crate::fenced::forget_node(over, volume, node)?;
    }
    Ok(Reply::Done)
}

/// The IDs of all volumes, sorted by name.
pub(crate) fn volumes(rows: &dyn Rows) -> Result<Vec<VolumeId>, RowsError> {
    let prefix = keys::prefix(keys::CLUSTER, keys::kind::NAME);
    let mut volumes = Vec::new();
    row::scan(rows, &prefix, &keys::after(&prefix), false, &mut |_, row: VolumeName| {
        volumes.push(row.volume);
        true
    })?;
    Ok(volumes)
}

const FIRST_COUNTERS: Counters = Counters { volume: VolumeId(1), group: GroupId(1) };

pub(crate) fn counters(over: &Overlay<'_>) -> Result<Counters, RowsError> {
    Ok(row::get(over, &keys::counters())?.unwrap_or(FIRST_COUNTERS))
}

/// Looks up the ID above those of all volumes that a partition has ever had.
pub fn lookup_next_volume() -> Lookup<VolumeId> {
    (Query::RowsAt { keys: alloc::vec![keys::counters()] }, |rows| {
        let Some((key, value)) = rows.first() else { return Ok(FIRST_COUNTERS.volume) };
        Ok(row::parse::<Counters>(key, value)?.volume)
    })
}

/// Whether this is a valid volume name: 1 to [`VOLUME_NAME_MAX`] characters from `a` to `z`, `0` to `9` and `-`.
pub fn is_volume_name(name: &[u8]) -> bool {
    let good = |c: &u8| c.is_ascii_lowercase() || c.is_ascii_digit() || *c == b'-';
    (1..=VOLUME_NAME_MAX).contains(&name.len()) && name.iter().all(good)
}

/// The parameters of a new volume.
pub(crate) struct NewVolume<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) limit: u64,
    pub(crate) hash_key: [u8; 16],
    /// With `cred`, the mode and the owner of the root directory.
    pub(crate) mode: u32,
    pub(crate) cred: Cred,
    pub(crate) options: VolumeOptions,
}

/// Creates a volume, its root directory, and the file of a block volume. If the name exists, replies with that volume's ID.
pub(crate) fn create_volume(over: &mut Overlay<'_>, now: Nanos, new: NewVolume<'_>) -> Outcome<Reply> {
    let NewVolume { name, limit, hash_key, mode, cred, options } = new;
    let encrypts_attributes = options.encrypts_attributes && options.is_encrypted();
    let options = VolumeOptions { accounting: types::Accounting::Off, encrypts_attributes, ..options };
    check_new(name, limit, &options)?;
    if options.level() > 0 && feature_level(over)? < options.level() {
        return Err(Errno::EOPNOTSUPP.into());
    }
    if let Some(known) = row::get::<VolumeName>(over, &keys::volume_name(name))? {
        return Ok(Reply::Volume(known.volume));
    }
    let root = Inode {
        mode: mode & 0o7777,
        uid: cred.uid,
        gid: cred.gid,
        nlink: 2,
        parent: Ino::ROOT,
        ..Inode::new(FileKind::Directory, now)
    };
    let volume = Volume {
        name: name.to_vec(),
        limit,
        used: 0,
        inodes: 1,
        next_ino: Ino(Ino::ROOT.0 + 1),
        next_grant: Grant(1),
        next_session: SessionId(1),
        next_epoch: Epoch(1),
        hash_key,
        hash_bits: HASH_BITS,
        quota_bytes: UNLIMITED,
        quota_inodes: UNLIMITED,
        counting: NONE,
        options: Last((!options.is_default()).then_some(options)),
    };
    let id = add_volume(over, &volume)?;
    over.put(keys::inode(id, Ino::ROOT), row::value(&root));
    if volume.is_block() {
        crate::block::fit_file_of(over, now, id)?;
    }
    Ok(Reply::Volume(id))
}

/// `EINVAL` unless a volume can have this name, this size and these options.
pub(crate) fn check_new(name: &[u8], size: u64, options: &VolumeOptions) -> Outcome<()> {
    let can_be = |copies: u8| (1..=SLOTS_MAX).contains(&usize::from(copies));
    let is_valid_size = !options.is_block() || types::block::check_size(size).is_ok();
    if is_volume_name(name) && options.copies().is_none_or(can_be) && is_valid_size {
        Ok(())
    } else {
        Err(Errno::EINVAL.into())
    }
}

/// Allocates the next volume ID, and stores the volume row and its name row.
pub(crate) fn add_volume(over: &mut Overlay<'_>, volume: &Volume) -> Outcome<VolumeId> {
    let mut counters = counters(over)?;
    let id = crate::partitions(over)?.next_id(counters.volume).ok_or(Errno::ENOSPC)?;
    counters.volume = VolumeId(id.0.checked_add(1).ok_or(Errno::ENOSPC)?);
    over.put(keys::counters(), row::value(&counters));
    over.put(keys::volume_name(&volume.name), row::value(&VolumeName { volume: id }));
    over.put(keys::volume(id), row::value(volume));
    Ok(id)
}

/// Renames a volume. The caller must make sure that the new name is free.
pub(crate) fn rename(over: &mut Overlay<'_>, id: VolumeId, volume: Volume, name: Vec<u8>) {
    over.delete(keys::volume_name(&volume.name));
    over.put(keys::volume_name(&name), row::value(&VolumeName { volume: id }));
    over.put(keys::volume(id), row::value(&Volume { name, ..volume }));
}

/// The size that stat(2) reports for every directory. Directory entries are not charged as file data.
pub(crate) const DIR_SIZE: u64 = types::BLOCK;

impl Inode {
    /// A new, empty inode with one link, owned by root, with mode 0 and no parent yet.
    pub(crate) fn new(kind: FileKind, now: Nanos) -> Inode {
        Inode {
            kind,
            mode: 0,
            uid: 0,
            gid: 0,
            rdev: 0,
            nlink: 1,
            size: if kind == FileKind::Directory { DIR_SIZE } else { 0 },
            allocated: 0,
            atime: now,
            mtime: now,
            ctime: now,
            btime: now,
            change: 1,
            parent: Ino(0),
            cookie: 0,
            grant: Grant(0),
            applied: Dseq(0),
            flags: 0,
            map_gen: 0,
            xattr_bytes: 0,
            project: NONE,
        }
    }
}
