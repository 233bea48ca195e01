//! The columns of each table, and their values. docs/operate/analytics.md describes them, and queries depend on them.

use std::fs::File;

use namespace::{FileKind, Inventory, QuotaState};
use types::Accounting;

use crate::writer::Value::{Bytes, Id, Null, Number, Text, Time};
use crate::writer::{Type, Value, Writer};
use crate::{ExportError, Options, Summary};

/// The files of the tables.
pub(crate) const FILES: [&str; 4] = ["volumes.parquet", "inodes.parquet", "names.parquet", "quotas.parquet"];

/// Progress is reported after this many rows.
const PROGRESS_ROWS: u64 = 4096;

/// Writes all tables, one after the other.
pub(crate) fn write(
    all: &[Inventory<'_>],
    options: &Options,
    [volumes_file, inodes_file, names_file, quotas_file]: &[File; FILES.len()],
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Summary, ExportError> {
    // Most inodes have one name.
    let (mut done, expected) = (0_u64, all.iter().map(|one| 2 * one.volume.inodes).sum::<u64>());
    let mut count_row = || {
        done += 1;
        if done.is_multiple_of(PROGRESS_ROWS) {
            progress(done, expected.max(done));
        }
    };
    quotas(all, quotas_file)?;
    Ok(Summary {
        volumes: volumes(all, options, volumes_file)?,
        inodes: inodes(all, inodes_file, &mut count_row)?,
        names: names(all, names_file, &mut count_row)?,
    })
}

fn volumes(all: &[Inventory<'_>], options: &Options, file: &File) -> Result<u64, ExportError> {
    let columns = [
        ("volume_id", Type::Number),
        ("volume", Type::Text),
        ("claim_namespace", Type::Text),
        ("claim", Type::Text),
        ("used_bytes", Type::Number),
        ("inodes", Type::Number),
        ("limit_bytes", Type::Number),
        ("limit_inodes", Type::Number),
        ("redundancy", Type::Text),
        ("source_volume_id", Type::Number),
        ("deleted_at", Type::Time),
        ("as_of", Type::Time),
    ];
    let mut table = Writer::new(file, columns)?;
    for one in all {
        let name = String::from_utf8_lossy(&one.volume.name);
        // A new volume may have the name of one in the trash.
        let claim = options.claims.get(&*name).filter(|_| one.trashed.is_none());
        let redundancy = one.volume.options.redundancy.map(|redundancy| redundancy.to_string());
        table.push([
            volume_id(one),
            Text(&name),
            claim.map_or(Null, |(namespace, _)| Text(namespace)),
            claim.map_or(Null, |(_, claim)| Text(claim)),
            Number(one.volume.used),
            Number(one.volume.inodes),
            limit(one.volume.limit),
            limit(one.volume.limit_inodes),
            redundancy.as_deref().map_or(Null, Text),
            one.source.map_or(Null, |source| Number(source.volume.0.into())),
            one.trashed.map_or(Null, |trashed| Time(trashed.since)),
            Time(options.as_of),
        ])?;
    }
    Ok(table.finish()?)
}

fn inodes(all: &[Inventory<'_>], file: &File, count_row: &mut dyn FnMut()) -> Result<u64, ExportError> {
    let columns = [
        ("volume_id", Type::Number),
        ("inode", Type::Id),
        ("type", Type::Text),
        ("mode", Type::Number),
        ("uid", Type::Number),
        ("gid", Type::Number),
        ("links", Type::Number),
        ("size", Type::Number),
        ("used_bytes", Type::Number),
        ("atime", Type::Time),
        ("mtime", Type::Time),
        ("ctime", Type::Time),
        ("btime", Type::Time),
    ];
    let mut table = Writer::new(file, columns)?;
    for one in all {
        one.inodes::<ExportError>(|attr| {
            count_row();
            Ok(table.push([
                volume_id(one),
                Id(attr.ino.0),
                Text(type_name(attr.kind)),
                Number(attr.mode.into()),
                Number(attr.uid.into()),
                Number(attr.gid.into()),
                Number(attr.nlink.into()),
                Number(attr.size),
                Number(attr.allocated),
                Time(attr.atime),
                Time(attr.mtime),
                Time(attr.ctime),
                Time(attr.btime),
            ])?)
        })?;
    }
    Ok(table.finish()?)
}

fn names(all: &[Inventory<'_>], file: &File, count_row: &mut dyn FnMut()) -> Result<u64, ExportError> {
    let columns = [
        ("volume_id", Type::Number),
        ("parent", Type::Id),
        ("inode", Type::Id),
        ("name", Type::Text),
        ("name_bytes", Type::Bytes),
    ];
    let mut table = Writer::new(file, columns)?;
    for one in all {
        one.names::<ExportError>(|parent, name, inode| {
            count_row();
            let text = String::from_utf8_lossy(name);
            Ok(table.push([volume_id(one), Id(parent.0), Id(inode.0), Text(&text), Bytes(name)])?)
        })?;
    }
    Ok(table.finish()?)
}

fn quotas(all: &[Inventory<'_>], file: &File) -> Result<u64, ExportError> {
    let columns = [
        ("volume_id", Type::Number),
        ("type", Type::Text),
        ("id", Type::Id),
        ("used_bytes", Type::Number),
        ("inodes", Type::Number),
        ("limit_bytes", Type::Number),
        ("limit_inodes", Type::Number),
        ("soft_limit_bytes", Type::Number),
        ("soft_limit_inodes", Type::Number),
        ("grace_ends", Type::Time),
    ];
    let mut table = Writer::new(file, columns)?;
    for one in all {
        one.directory_quotas::<ExportError>(|quota| {
            let counted = |amount| if quota.state == QuotaState::Set { Number(amount) } else { Null };
            Ok(table.push([
                volume_id(one),
                Text("directory"),
                Id(quota.dir.0),
                counted(quota.used_bytes),
                counted(quota.inodes),
                limit(quota.limit_bytes),
                limit(quota.limit_inodes),
                Null,
                Null,
                Null,
            ])?)
        })?;
        one.owner_quotas::<ExportError>(|owner, account| {
            let is_counted = one.volume.options.accounting == Accounting::On;
            let counted = |amount| if is_counted { Number(amount) } else { Null };
            let (bytes, inodes) = (&account.bytes, &account.inodes);
            let grace_ends = [bytes, inodes].into_iter().filter_map(|usage| account.grace_ends(usage)).min();
            Ok(table.push([
                volume_id(one),
                Text(&owner.kind.to_string()),
                Id(owner.id.into()),
                counted(bytes.used),
                counted(inodes.used),
                limit(bytes.hard),
                limit(inodes.hard),
                limit(bytes.soft),
                limit(inodes.soft),
                grace_ends.map_or(Null, Time),
            ])?)
        })?;
    }
    Ok(table.finish()?)
}

fn volume_id(one: &Inventory<'_>) -> Value<'static> {
    Number(one.volume.id.0.into())
}

fn limit(limit: u64) -> Value<'static> {
    if limit == u64::MAX { Null } else { Number(limit) }
}

fn type_name(kind: FileKind) -> &'static str {
    match kind {
        FileKind::File => "file",
        FileKind::Directory => "directory",
        FileKind::Symlink => "symlink",
        FileKind::Fifo => "fifo",
        FileKind::Socket => "socket",
        FileKind::CharDevice => "character device",
        FileKind::BlockDevice => "block device",
    }
}
