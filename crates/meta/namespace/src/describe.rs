//! Formats rows as text, for dumps and error messages.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Debug;
use types::SessionId;

use crate::backup_plans::{Plan, Point};
use crate::backups::rows as backup_rows;
use crate::intent::{Intent, Marker};
use crate::keys::{KeyReader, class, kind};
use crate::locks::keys::LockKey;
use crate::owners::rows::{is_index_key, owner_of_key};
use crate::packing::{rows as packing_rows, uses::Uses};
use crate::partitions::target::TARGET;
use crate::query::GroupSlot;
use crate::replication::{Replication, quotas::Limits, stored::Membership};
use crate::row;
use crate::row::cluster::{Clock, Counters, Disk, Group, Node, Restored, VolumeName};
use crate::row::data::{Extent, Inline, Map};
use crate::row::deletion::Deletion;
use crate::row::inode::Inode;
use crate::row::lock::{Held, Owned, Place, Waiting, Watch, Watched};
use crate::row::names::{Dentry, Target, Xattr};
use crate::row::placement::{Closed, Level, OpenLayout, Record};
use crate::row::project::{Project, Unvisited};
use crate::row::reclaim::{DeadSession, Tail};
use crate::row::session::{Pinned, Session, Slot, Writer};
use crate::row::snapshot::{Lineage, Pruning, Reclaimable, Snapshot};
use crate::row::volume::{AttributeBytes, Volume};
use crate::snapshots::keys::{entry, in_volume, is_versioned, of_indexed, of_version};
use crate::snapshots::layered::TOMBSTONE;
use crate::snapshots::{Retention, Trashed};
use crate::volume_key::{CONFIRMED, EARLIER, Earlier};
use crate::wire::Wire;

/// A key in hexadecimal.
pub(crate) fn key_text(key: &[u8]) -> String {
    hex::encode(key)
}

/// Describes a row in one line, such as `volume 1 dentry dir 1 cookie 77: ino 2 File "a"`. A row with an unknown key or
/// a corrupt value is reported as such, with its length. For file data, only the length is shown.
pub fn describe(key: &[u8], value: &[u8]) -> String {
    let unknown = || format!("{}: unknown row, {} bytes", key_text(key), value.len());
    let Some(name) = key_name(key) else { return unknown() };
    let Some((volume, kind, mut rest)) = KeyReader::open(key) else { return unknown() };
    let body = match kind {
        _ if value == TOMBSTONE => "deleted in this clone".to_string(),
        kind::CLOCK => body::<Clock>(value),
        kind::COUNTERS => body::<Counters>(value),
        kind::NODE => body::<Node>(value),
        kind::RESTORED => body::<Restored>(value),
        kind::LEVEL => body::<Level>(value),
        kind::LAYOUT => body::<OpenLayout>(value),
        kind::PARTITIONS if !rest.at_end() => body::<crate::Target>(value),
        kind::PARTITIONS => body::<crate::Partitions>(value),
        kind::REPLICATION => body::<Replication>(value),
        kind::BACKUP_PLAN => with::<Plan>(value, plan_text),
        kind::SUSPENDED_QUOTA => body::<Limits>(value),
        kind::RECLAIMABLE => body::<Reclaimable>(value),
        kind::BUCKET => body::<crate::BucketCounters>(value),
        kind::OBJECT => body::<crate::ObjectRow>(value),
        kind::FLOOR => with::<u64>(value, |floor| types::ObjectId(floor).to_string()),
        kind::COVERED => with::<row::Empty>(value, |_| "in recovery points".to_string()),
        kind::BACKUP => match rest.byte() {
            Some(backup_rows::class::TOTALS) => body::<backup_rows::Totals>(value),
            Some(backup_rows::class::BACKUP) => body::<crate::BackupState>(value),
            _ => body::<u64>(value),
        },
        kind::PACKING => match rest.byte() {
            Some(packing_rows::class::TOTALS) => body::<packing_rows::Totals>(value),
            Some(packing_rows::class::USES) => body::<Uses>(value),
            Some(packing_rows::class::MEMBERS) => body::<Vec<types::ExtentId>>(value),
            _ => with::<row::Empty>(value, |_| "to repack".to_string()),
        },
        kind::CLOSED => body::<Closed>(value),
        kind::RECORD => with::<Record>(value, |row| row.value.escape_ascii().to_string()),
        kind::GROUP => {
            let slot = |slot: &GroupSlot| format!(" {} {:?}", key_text(&slot.disk), slot.state);
            with::<Group>(value, |row| {
                let pinned = if row.is_pinned() { " pinned" } else { "" };
                format!("epoch {}{pinned} slots{}", row.epoch, row.slots.iter().map(slot).collect::<String>())
            })
        }
        kind::DISK => body::<Disk>(value),
        kind::NAME => body::<VolumeName>(value),
        kind::VOLUME => with::<Volume>(value, |volume| {
            let Volume { name, limit, used, inodes, next_ino, next_grant, next_session, next_epoch, .. } =
                &volume;
            let Volume { quota_bytes, quota_inodes, counting, options, .. } = &volume;
            let options = options.0.clone().unwrap_or_default();
            let copies = options.copies().map(|copies| format!(" copies {copies}"));
            let others = options.extensions().into_iter().map(|(name, value)| format!(" {name} {value}"));
            let options: String = copies.into_iter().chain(others).collect();
            format!(
                "{} limit {limit} used {used} inodes {inodes} next ino {next_ino} grant {next_grant} \
                 session {next_session} epoch {next_epoch} quota {quota_bytes} inodes {quota_inodes} \
                 counting {counting}{options}",
                name.escape_ascii()
            )
        }),
        kind::ATTRIBUTE_BYTES => body::<AttributeBytes>(value),
        kind::KEY if !rest.at_end() => match rest.rest() {
            [CONFIRMED] => with::<types::Nanos>(value, |since| format!("since {since:?}")),
            _ => with::<Earlier>(value, |row| format!("{} keys", row.keys.len())),
        },
        kind::KEY | kind::LEDGER => with::<Vec<u8>>(value, |bytes| format!("{} bytes", bytes.len())),
        kind::PATH_POLICIES => {
            with::<Vec<(types::Ino, types::PathPolicy)>>(value, |policies| format!("{policies:?}"))
        }
        kind::FINGERPRINT => with::<types::ExtentId>(value, |id| format!("extent {id}")),
        kind::FINGERPRINTED => with::<crate::Fingerprint>(value, |fingerprint| format!("{fingerprint:02x?}")),
        kind::INODE => body::<Inode>(value),
        kind::DENTRY => with::<Dentry>(value, |row| {
            format!("ino {} {:?} \"{}\"", row.ino, row.kind, row.name.escape_ascii())
        }),
        kind::PARENT => with::<row::Empty>(value, |_| "a name".to_string()),
        kind::INLINE => with::<Inline>(value, |row| format!("{} bytes", row.bytes.len())),
        kind::MAP => body::<Map>(value),
        kind::LOGGED => with::<Marker>(value, |row| match row.0 {
            Some(logger) => format!("has intents of session {logger}"),
            None => "has intents".to_string(),
        }),
        kind::INTENT => with::<Intent>(value, |row| {
            let writes = row.writes.iter();
            let writes = writes.map(|write| format!(", {} bytes at {}", write.data.len(), write.offset));
            let encrypted = if row.cipher.is_some() { ", encrypted" } else { "" };
            format!("grant {}{encrypted}{}", row.grant, writes.collect::<String>())
        }),
        kind::EXTENT => body::<Extent>(value),
        kind::XATTR => with::<Xattr>(value, |row| format!("{} bytes", row.value.len())),
        kind::SYMLINK => with::<Target>(value, |row| format!("\"{}\"", row.path.escape_ascii())),
        kind::SESSION => body::<Session>(value),
        kind::SLOT => body::<Slot>(value),
        kind::LEASE_SCOPE => body::<crate::LeaseScope>(value),
        kind::FENCED => body::<crate::FenceRecord>(value),
        kind::WRITER => body::<Writer>(value),
        kind::PINNED => body::<Pinned>(value),
        kind::PROJECT => body::<Project>(value),
        kind::ACCOUNT if is_index_key(key) => with::<row::Empty>(value, |_| "is set".to_string()),
        kind::ACCOUNT => body::<crate::Account>(value),
        kind::INDEX => with::<row::Empty>(value, |_| "changed".to_string()),
        kind::HISTORY => {
            let Some((local, _)) = of_version(key) else { return unknown() };
            let row = describe(&in_volume(volume, local), value);
            format!("born {} {}", row::born(value), row.split_once(": ").map_or("", |(_, body)| body))
        }
        kind::CATALOG => match rest.byte() {
            Some(entry::LINEAGE) => body::<Lineage>(value),
            Some(entry::SNAPSHOT) => with::<Snapshot>(value, |row| {
                let Snapshot { name, time, is_flushed, is_deleted, clones, volume, .. } = row;
                format!(
                    "{} time {} flushed {is_flushed} deleted {is_deleted} clones {clones} used {} inodes {}",
                    name.escape_ascii(),
                    time.0,
                    volume.used,
                    volume.inodes
                )
            }),
            Some(entry::PRUNING) => body::<Pruning>(value),
            Some(entry::RETENTION) => body::<Retention>(value),
            Some(entry::REPLICATED) => body::<Membership>(value),
            Some(entry::PLANNED) => with::<row::Empty>(value, |_| "member".to_string()),
            _ => body::<Trashed>(value),
        },
        kind::LOCK => match LockKey::of(key) {
            Some(LockKey::Held { .. } | LockKey::Courtesy { .. }) => body::<Held>(value),
            Some(LockKey::Queued { .. }) => body::<Waiting>(value),
            Some(LockKey::Owned { .. }) => body::<Owned>(value),
            Some(LockKey::Waits { .. }) => body::<Place>(value),
            Some(LockKey::Watches) => body::<Vec<Watch>>(value),
            Some(LockKey::Watched { .. }) => body::<Watched>(value),
            _ => with::<row::Empty>(value, |_| "it has its lock".to_string()),
        },
        kind::RECLAIM => match rest.byte() {
            Some(class::TAIL) => body::<Tail>(value),
            Some(class::SESSION) => body::<DeadSession>(value),
            Some(class::UNVISITED) => body::<Unvisited>(value),
            Some(class::DELETION) => body::<Deletion>(value),
            _ => with::<row::Empty>(value, |_| "to reclaim".to_string()),
        },
        _ => return unknown(),
    };
    format!("{name}: {body}")
}

fn body<T: Wire + Debug>(value: &[u8]) -> String {
    with::<T>(value, |row| format!("{row:?}"))
}

fn with<T: Wire>(value: &[u8], text: impl FnOnce(T) -> String) -> String {
    match row::body(value) {
        Ok(row) => text(row),
        Err(why) => format!("{} bytes that are no such row: {why}", value.len()),
    }
}

fn plan_text(Plan { volumes, series, manifest, base, pending }: Plan) -> String {
    let text = |point: Option<Point>| match point {
        Some(point) => {
            format!("{} {:?} \"{}\"", point.snapshot_name(), point.snapshots, point.manifest.escape_ascii())
        }
        None => "none".to_string(),
    };
    let (series, manifest, base, pending) =
        (series.escape_ascii(), manifest.escape_ascii(), text(base), text(pending));
    format!("{volumes:?} series \"{series}\" manifest \"{manifest}\" base {base} pending {pending}")
}

fn plan_name(rest: &mut KeyReader<'_>) -> Option<String> {
    Some(format!("backup plan home {} {}", rest.u32()?, rest.rest().escape_ascii()))
}

/// Describes a key as text. `None` if it is not a valid key of this crate.
pub(crate) fn key_name(key: &[u8]) -> Option<String> {
    let (volume, kind, mut rest) = KeyReader::open(key)?;
    let text = match kind {
        kind::CLOCK => "clock".to_string(),
        kind::COUNTERS => "counters".to_string(),
        kind::RESTORED => "restored".to_string(),
        kind::LEVEL => "feature level".to_string(),
        kind::LAYOUT => "open layout".to_string(),
        kind::PARTITIONS if rest.at_end() => "partitions".to_string(),
        kind::PARTITIONS => (rest.byte()? == TARGET).then(|| "target".to_string())?,
        kind::BUCKET => "bucket".to_string(),
        kind::FLOOR => "object floor".to_string(),
        kind::BACKUP => backup_rows::key_name(&mut rest)?,
        kind::PACKING => packing_rows::key_name(&mut rest)?,
        kind::OBJECT => format!("object {}", types::ObjectId(rest.u64()?)),
        kind::COVERED => format!("data of volume {}", rest.u32()?),
        kind::CLOSED => format!("closed group {}", rest.u32()?),
        kind::RECORD => format!("record {}", rest.rest().escape_ascii()),
        kind::REPLICATION => format!("replication {}", rest.rest().escape_ascii()),
        kind::BACKUP_PLAN => plan_name(&mut rest)?,
        kind::SUSPENDED_QUOTA => format!("suspended quota dir {}", rest.u64()?),
        kind::RECLAIMABLE => format!("trash of volume {}", rest.u32()?),
        kind::NODE => format!("node {}", rest.u64()?),
        kind::GROUP => format!("group {}", rest.u32()?),
        kind::DISK => format!("disk {}", key_text(rest.rest())),
        kind::NAME => format!("volume name {}", rest.rest().escape_ascii()),
        kind::VOLUME => "volume".to_string(),
        kind::ATTRIBUTE_BYTES => "attribute bytes".to_string(),
        kind::LEDGER => format!("replication ledger {}", key_text(rest.rest())),
        kind::KEY if rest.at_end() => "wrapped key".to_string(),
        kind::KEY => match rest.byte()? {
            EARLIER => "earlier keys".to_string(),
            CONFIRMED => "confirmation of the key".to_string(),
            _ => return None,
        },
        kind::PATH_POLICIES => "path policies".to_string(),
        kind::FINGERPRINT => format!("fingerprint {:02x?}", rest.rest()),
        kind::FINGERPRINTED => format!("fingerprint of extent {}", rest.extent()?),
        kind::INODE => format!("inode {}", rest.u64()?),
        kind::DENTRY => format!("dentry dir {} cookie {}", rest.u64()?, rest.u64()?),
        kind::PARENT => format!("parent ino {} dir {} cookie {}", rest.u64()?, rest.u64()?, rest.u64()?),
        kind::INLINE => format!("inline ino {}", rest.u64()?),
        kind::MAP => format!("map ino {} start {}", rest.u64()?, rest.u64()?),
        kind::LOGGED => format!("logged ino {}", rest.u64()?),
        kind::INTENT => format!("intent ino {} dseq {}", rest.u64()?, rest.u64()?),
        kind::EXTENT => format!("extent {}", rest.extent()?),
        kind::XATTR => format!("xattr ino {} {}", rest.u64()?, rest.rest().escape_ascii()),
        kind::SYMLINK => format!("symlink ino {}", rest.u64()?),
        kind::SESSION => format!("session {}", SessionId(rest.u64()?)),
        kind::SLOT => {
            let slot = format!("slot session {} slot {}", SessionId(rest.u64()?), rest.byte()?);
            match rest.byte() {
                Some(kept) => format!("{slot} kept reply {kept}"),
                None => slot,
            }
        }
        kind::LEASE_SCOPE => format!("lease scope session {}", SessionId(rest.u64()?)),
        kind::FENCED => format!("fenced node {} session {}", rest.u64()?, SessionId(rest.u64()?)),
        kind::WRITER => format!("writer ino {}", rest.u64()?),
        kind::PINNED => format!("pinned ino {}", rest.u64()?),
        kind::ACCOUNT => {
            let (owner, what) = (owner_of_key(key)?, if is_index_key(key) { "quota" } else { "account" });
            rest.rest();
            format!("{what} of {} {}", owner.kind, owner.id)
        }
        kind::PROJECT => format!("project {}", rest.u64()?),
        kind::CATALOG => match rest.byte()? {
            entry::LINEAGE => "lineage".to_string(),
            entry::SNAPSHOT => format!("snapshot {}", rest.u64()?),
            entry::PRUNING => format!("pruning of snapshot {}", rest.u64()?),
            entry::RETENTION => "retention".to_string(),
            entry::TRASHED => "trash".to_string(),
            entry::REPLICATED => "replication".to_string(),
            entry::PLANNED => plan_name(&mut rest)?,
            _ => return None,
        },
        kind::HISTORY => {
            let (local, died) = of_version(key).filter(|(local, _)| is_versioned(local))?;
            return Some(format!("{} until {died}", key_name(&in_volume(volume, local))?));
        }
        kind::INDEX => {
            let (local, number) = of_indexed(key).filter(|(local, _)| is_versioned(local))?;
            return Some(format!("{} at {number}", key_name(&in_volume(volume, &local))?));
        }
        kind::LOCK => {
            rest.rest();
            LockKey::of(key)?.to_string()
        }
        kind::RECLAIM => match rest.byte()? {
            class::INODE => format!("reclaim inode {}", rest.u64()?),
            class::TAIL => format!("reclaim tail ino {}", rest.u64()?),
            class::SESSION => format!("reclaim session {}", SessionId(rest.u64()?)),
            class::UNVISITED => format!("unvisited dir {}", rest.u64()?),
            class::DELETION => "deletion".to_string(),
            class::DEAD_EXTENT => format!("dead extent {}", rest.extent()?),
            _ => return None,
        },
        _ => return None,
    };
    if !rest.at_end() {
        return None;
    }
    Some(if volume == crate::keys::CLUSTER { text } else { format!("volume {volume} {text}") })
}
