//! What a mount would see of a volume. It is read with the queries of a mount, and shares no code with the stream.

use std::collections::BTreeMap;

use checksum::crc32c;
use extents::Extents;
use namespace::limits::INLINE_MAX;
use namespace::{Answer, Attr, FileKind, Owner, Query, QuotaState, SnapshotId, ValueKind};
use types::{Ino, SessionId, VolumeId};

use crate::cluster::{Cluster, Metadata};

/// The content of a volume, in a form that can be compared.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Tree {
    /// Each name and each quota of an owner, as text.
    pub lines: BTreeMap<String, String>,
    /// The directory quotas, which a secondary does not show.
    pub quotas: Vec<(Ino, u64, u64)>,
}

/// Every name of a volume: its directory, itself, and what it stands for. The root comes first.
pub fn names(metadata: &Metadata, volume: VolumeId) -> Vec<(Ino, Vec<u8>, Attr)> {
    let Answer::Attr(root) = metadata.ask(Query::GetAttr { volume, ino: Ino::ROOT }) else {
        panic!("no root")
    };
    let (mut all, mut at) = (vec![(Ino::ROOT, Vec::new(), root)], 0);
    while let Some(ino) = all.get(at).map(|(.., attr)| attr.ino) {
        if let Answer::Entries(entries) =
            metadata.ask(Query::ReadDir { volume, ino, after: 2, max: u32::MAX, attrs: true })
        {
            all.extend(entries.into_iter().map(|entry| (ino, entry.name, entry.attr.unwrap())));
        }
        at += 1;
    }
    all
}

impl Tree {
    /// The present content of a volume.
    pub async fn of_head(cluster: &Cluster, volume: VolumeId) -> Tree {
        let metadata = cluster.metadata().clone();
        Tree::read(cluster, &metadata, volume).await
    }

    /// The content of a snapshot.
    pub async fn of_snapshot(cluster: &Cluster, snapshot: SnapshotId) -> Tree {
        let mut scratch = cluster.metadata().clone();
        let view = scratch.clone_of(snapshot, "view");
        Tree::read(cluster, &scratch, view).await
    }

    async fn read(cluster: &Cluster, metadata: &Metadata, volume: VolumeId) -> Tree {
        let (info, mut tree) = (metadata.volume(volume), Tree::default());
        let extents = cluster.open(&info, SessionId(0));
        for (dir, name, attr) in names(metadata, volume) {
            let Attr { ino, kind, mode, nlink, uid, gid, rdev, size, atime, mtime, ctime, btime, .. } = attr;
            let mut line =
                format!("{:?}", (ino, kind, mode, nlink, uid, gid, rdev, size, atime, mtime, ctime, btime));
            let Answer::Names(xattrs) = metadata.ask(Query::ListXattr { volume, ino }) else {
                panic!("no list")
            };
            for name in xattrs {
                let stored = metadata.ask(Query::GetXattr { volume, ino, name: name.clone() });
                line += &format!(" {name:?}={:?}", decrypted(&extents, ValueKind::Xattr(&name), stored));
            }
            line += &match kind {
                FileKind::File => content(metadata, &extents, volume, &attr).await,
                _ => {
                    let stored = metadata.ask(Query::ReadLink { volume, ino });
                    format!(" {:?}", decrypted(&extents, ValueKind::LinkTarget, stored))
                }
            };
            tree.lines.insert(format!("{dir}/{}", name.escape_ascii()), line);
        }
        tree.lines.insert("inode quota".into(), info.limit_inodes.to_string());
        let Answer::Rows(rows) = metadata.ask(namespace::rows_of_accounts(volume, &Owner::both(1, 1))) else {
            panic!("no rows")
        };
        for (owner, account) in
            namespace::accounts(&rows).unwrap().into_iter().filter(|(_, account)| account.has_quota)
        {
            tree.lines.insert(format!("{owner:?}"), account.bytes.hard.to_string());
        }
        let Answer::Quotas(quotas) = metadata.ask(Query::Quotas { volume, after: Ino::ROOT, max: 1_000 })
        else {
            panic!("no quotas")
        };
        let active =
            quotas.iter().filter(|quota| matches!(quota.state, QuotaState::Set | QuotaState::Counting));
        tree.quotas = active.map(|quota| (quota.dir, quota.limit_bytes, quota.limit_inodes)).collect();
        tree
    }

    /// Panics at the first line that differs.
    #[track_caller]
    pub fn assert_shows(&self, expected: &Tree) {
        for name in self.lines.keys().chain(expected.lines.keys()) {
            assert_eq!(self.lines.get(name), expected.lines.get(name), "{name}");
        }
    }
}

fn decrypted(extents: &Extents, kind: ValueKind<'_>, mut answer: Answer) -> Answer {
    if let Answer::Bytes(value) = &mut answer {
        extents.decrypt_value(kind, value).unwrap();
    }
    answer
}

/// The checksum of a file, its preallocated bytes, and the writes that a mount would replay.
async fn content(metadata: &Metadata, extents: &Extents, volume: VolumeId, attr: &Attr) -> String {
    let (mut bytes, segments) =
        match metadata.ask(Query::Map { volume, ino: attr.ino, start: 0, end: 1 << 40, max: 30_000 }) {
            Answer::Inline { bytes, .. } => (bytes, Vec::new()),
            Answer::Map { prefix, segments, .. } => (prefix, segments),
            other => panic!("{other:?}"),
        };
    bytes.resize(attr.size as usize, 0);
    let (mut preallocated, mut read) = (0, BTreeMap::new());
    for segment in segments {
        let (Some((row, at)), len) = (segment.data, segment.len as usize) else {
            // The map of an inline file shows no preallocation, and an encrypted copy of that file is not inline.
            preallocated += if attr.size > INLINE_MAX { segment.len } else { 0 };
            continue;
        };
        let whole = match read.remove(&row.id) {
            Some(whole) => whole,
            None => extents.read(&row, 0..row.plain_len).await.unwrap(),
        };
        bytes[segment.start as usize..][..len].copy_from_slice(&whole[at as usize..][..len]);
        read.insert(row.id, whole);
    }
    let (mut text, mut through) =
        (format!(" crc {} preallocated {preallocated}", crc32c(&bytes)), attr.applied);
    let Answer::Rows(rows) = metadata.ask(namespace::rows_of_intents(volume, attr.ino, through)) else {
        panic!("no rows")
    };
    let plaintext = |namespace::Intent { ino, mut writes, cipher, .. }| {
        assert_eq!(cipher.is_some(), extents.is_encrypted());
        if let Some((cipher, key)) = cipher.zip(extents.key()) {
            extents::decrypt_writes(key, ino, &cipher, &mut writes).unwrap();
        }
        writes
    };
    for write in namespace::intents(&rows).unwrap().into_iter().flat_map(plaintext) {
        if write.dseq > through {
            through = write.dseq;
            text += &format!(" logged {} at {}", crc32c(&write.data), write.offset);
        }
    }
    text
}
