use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;
use proptest::prelude::{any, prop, proptest};
use types::{
    Dseq, Epoch, Errno, ExtentId, Grant, GroupId, Ino, LayoutId, Nanos, SessionId, VolumeId, VolumeOptions,
};

use super::{decode_answer, decode_query, encode_answer, encode_query};
use crate::{
    Answer, Attr, DecodeError, DirEntry, DiskRow, ExtentRow, FileKind, FragmentedWindow, GroupRow, GroupSlot,
    LockInfo, LockKind, LockOwner, LockRange, MapSegment, Query, QuotaInfo, QuotaState, SessionInfo,
    SlotState, VolumeInfo,
};

/// The values from which sample messages are built.
struct Parts {
    n: u64,
    bytes: Vec<u8>,
    /// The length of each list in a message.
    count: usize,
}

impl Parts {
    fn ino(&self) -> Ino {
        Ino(self.n)
    }

    fn volume(&self) -> VolumeId {
        VolumeId(self.n as u32)
    }

    fn session(&self) -> SessionId {
        SessionId(self.n >> 16)
    }

    fn extent(&self) -> ExtentId {
        ExtentId { volume: self.volume(), session: self.session(), counter: self.n >> 16 }
    }

    fn list<T: Clone>(&self, item: T) -> Vec<T> {
        vec![item; self.count]
    }

    fn attr(&self) -> Attr {
        let time = Nanos(self.n as i64);
        Attr {
            mode: 0o644,
            nlink: 1,
            uid: self.n as u32,
            size: self.n,
            atime: time,
            change: 10,
            grant: Grant(self.n),
            applied: Dseq(12),
            ..Attr::blank(self.ino(), FileKind::Socket)
        }
    }

    fn lock_owner(&self) -> LockOwner {
        LockOwner { kind: LockKind::Record, id: self.n }
    }

    fn lock_range(&self) -> LockRange {
        LockRange { start: 1, last: self.n, exclusive: self.n.is_multiple_of(2) }
    }

    fn lock(&self) -> LockInfo {
        LockInfo {
            ino: self.ino(),
            kind: LockKind::Flock,
            session: self.session(),
            node: self.n,
            pid: 7,
            range: self.lock_range(),
            waits: self.n.is_multiple_of(2),
        }
    }

    fn extent_row(&self) -> ExtentRow {
        ExtentRow {
            id: self.extent(),
            group: GroupId(3),
            layout: LayoutId(4),
            codec: types::Codec::numbered(5),
            plain_len: 6,
            stored_len: 7,
            content_crc: self.n as u32,
            blob: None,
            packed: None,
        }
    }

    fn volume_info(&self) -> VolumeInfo {
        VolumeInfo {
            id: self.volume(),
            name: self.bytes.clone(),
            limit: self.n,
            limit_inodes: 2,
            used: 3,
            leaving: 4,
            dead: 5,
            inodes: 6,
            counting: self.ino(),
            options: VolumeOptions::with_copies(self.n.is_multiple_of(2).then_some(self.n as u8)),
        }
    }

    /// A sample of each variant.
    fn queries(&self) -> Vec<Query> {
        let (volume, ino, max, name) = (self.volume(), self.ino(), self.n as u32, self.bytes.clone());
        let (session, ids) = (self.session(), self.list(self.extent()));
        vec![
            Query::Lookup { volume, parent: ino, name: name.clone() },
            Query::GetAttr { volume, ino },
            Query::Parent { volume, ino },
            Query::ReadDir { volume, ino, after: self.n, max, attrs: self.n.is_multiple_of(2) },
            Query::ReadLink { volume, ino },
            Query::GetXattr { volume, ino, name: name.clone() },
            Query::ListXattr { volume, ino },
            Query::LookupMany { volume, parent: ino, names: self.list(self.bytes.clone()), xattr: vec![1] },
            Query::Map { volume, ino, start: 1, end: self.n, max },
            Query::Path { volume, ino },
            Query::PathEnd { volume, ino, max },
            Query::Quotas { volume, after: ino, max },
            Query::QuotasOf { volume, ino },
            Query::Scattered { volume, ino, start: self.n, look: max },
            Query::VolumeByName { name: name.clone() },
            Query::Volume { volume },
            Query::Volumes,
            Query::VolumesAfter { after: volume, max },
            Query::Sessions { volume },
            Query::NextSession { volume },
            Query::Pinned { volume, session, after: ino, max },
            Query::TestLock { volume, ino, session, owner: self.lock_owner(), range: self.lock_range() },
            Query::Locks { volume, after: ino, max },
            Query::LockRows { volume, ino },
            Query::Groups,
            Query::Disks,
            Query::DeadExtents { volume, max },
            Query::Garbage { ids: ids.clone() },
            Query::ExtentRows { ids },
            Query::Rows { from: name.clone(), to: vec![1], max },
            Query::RowsAt { keys: self.list(name) },
            Query::Time,
            Query::Placement(crate::PlacementQuery::Parts { volume, from: (ino, self.n), look: max }),
            Query::Snapshots(crate::SnapshotQuery::Held { volume, cursor: self.bytes.clone(), look: max }),
        ]
    }

    /// A sample of each variant.
    fn answers(&self) -> Vec<Answer> {
        let (attr, bytes, ino) = (self.attr(), self.bytes.clone(), self.ino());
        let slots = [SlotState::In, SlotState::Filling, SlotState::Absent]
            .map(|state| GroupSlot { disk: [self.n as u8; 16], state });
        let segment = |data| MapSegment { start: self.n, len: 2, data };
        let quota = |state| QuotaInfo {
            dir: ino,
            outer: Ino(1),
            limit_bytes: self.n,
            limit_inodes: 2,
            used_bytes: 3,
            inodes: 4,
            state,
        };
        let scattered =
            FragmentedWindow { ino, start: 1, end: self.n, bytes: 2, needless_rows: 3, waste: 4, frees: 5 };
        let entry = |attr| DirEntry { cookie: self.n, ino, kind: FileKind::Fifo, name: bytes.clone(), attr };
        let info =
            SessionInfo { volume: self.volume(), session: self.session(), epoch: Epoch(3), node: self.n };
        vec![
            Answer::Failed(Errno::ESTALE),
            Answer::Attr(attr),
            Answer::Parent(ino),
            Answer::Entries([self.list(entry(None)), self.list(entry(Some(attr)))].concat()),
            Answer::Bytes(bytes.clone()),
            Answer::Names(self.list(bytes.clone())),
            Answer::Found(vec![None, Some((attr, None)), Some((attr, Some(bytes.clone())))]),
            Answer::Inline { bytes: bytes.clone(), attr },
            Answer::Map {
                prefix: bytes.clone(),
                segments: [segment(None), segment(Some((self.extent_row(), 9)))].to_vec(),
                attr,
            },
            Answer::PathEnd { path: bytes.clone(), above: ino },
            Answer::Quotas(
                [QuotaState::Counting, QuotaState::Set, QuotaState::Removing, QuotaState::Removed]
                    .map(quota)
                    .to_vec(),
            ),
            Answer::Scattered {
                windows: self.list(scattered),
                next: self.n.is_multiple_of(2).then_some((ino, 7)),
            },
            Answer::Volume(self.volume_info()),
            Answer::Volumes(self.list(self.volume_info())),
            Answer::Sessions(self.list(info)),
            Answer::NextSession(self.session()),
            Answer::Inodes(self.list(ino)),
            Answer::Locks(self.list(self.lock())),
            Answer::Groups(self.list(GroupRow {
                id: GroupId(1),
                epoch: Epoch(2),
                slots: slots.to_vec(),
                needed: 1,
            })),
            Answer::Disks(self.list(DiskRow {
                disk: [3; 16],
                bytes: self.n,
                retired: self.n.is_multiple_of(2),
            })),
            Answer::Extents(self.list(self.extent_row())),
            Answer::Garbage(self.list(self.extent())),
            Answer::Rows(self.list((bytes.clone(), vec![self.n as u8; 9]))),
            Answer::Time(Nanos(self.n as i64)),
            Answer::Placement(crate::PlacementAnswer::Extents {
                rows: self.list(self.extent_row()),
                next: Some(self.extent()),
            }),
            Answer::Snapshots(crate::SnapshotAnswer::Changes {
                changes: Vec::new(),
                next: Some(self.bytes.clone()),
            }),
        ]
    }
}

fn some() -> Parts {
    Parts { n: 0x0102_0304_0506_0708, bytes: b"name".to_vec(), count: 2 }
}

/// The encodings of all sample queries, and of all sample answers.
fn every() -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let parts = some();
    (parts.queries().iter().map(encode_query).collect(), parts.answers().iter().map(encode_answer).collect())
}

fn again(bytes: &[u8], is_query: bool) -> Result<Vec<u8>, DecodeError> {
    match is_query {
        true => decode_query(bytes).map(|query| encode_query(&query)),
        false => decode_answer(bytes).map(|answer| encode_answer(&answer)),
    }
}

#[test]
fn the_samples_have_every_variant() {
    let (queries, answers) = every();
    for (samples, is_query) in [(queries, true), (answers, false)] {
        let tags: BTreeSet<u8> = samples.iter().map(|bytes| bytes[1]).collect();
        assert_eq!(tags.len(), samples.len(), "a tag twice");
        for tag in 0..=u8::MAX {
            let is_known = !matches!(again(&[1, tag], is_query), Err(DecodeError::Tag { .. }));
            assert_eq!(is_known, tags.contains(&tag), "tag {tag}");
        }
    }
}

#[test]
fn what_is_cut_off_or_too_long_is_refused() {
    let (queries, answers) = every();
    for (samples, is_query) in [(queries, true), (answers, false)] {
        for good in samples {
            for len in 0..good.len() {
                assert!(again(&good[..len], is_query).is_err(), "{len} bytes of {good:?}");
            }
            let mut long = good.clone();
            long.push(0);
            assert_eq!(again(&long, is_query), Err(DecodeError::Trailing(1)));
            let mut newer = good;
            newer[0] = 2;
            assert_eq!(again(&newer, is_query), Err(DecodeError::Version(2)));
        }
    }
    // Lists whose length prefix claims 2^32 - 1 items.
    assert_eq!(decode_query(&[1, 33, 255, 255, 255, 255]), Err(DecodeError::Short));
    assert_eq!(decode_answer(&[1, 3, 255, 255, 255, 255]), Err(DecodeError::Short));
}

/// Pins the encoding of version 1. If this fails, processes of two releases no longer understand each other.
#[test]
fn version_1_as_it_was_written() {
    let query = Query::ReadDir { volume: VolumeId(1), ino: Ino(2), after: 3, max: 4, attrs: true };
    let bytes = "01 04 01000000 0200000000000000 0300000000000000 04000000 01";
    assert_eq!(hex::encode(encode_query(&query)), bytes.replace(' ', ""));
    let entry =
        DirEntry { cookie: 256, ino: Ino(2), kind: FileKind::Directory, name: b"ab".to_vec(), attr: None };
    let bytes = "01 03 01000000 0001000000000000 0200000000000000 02 02000000 6162 00";
    assert_eq!(hex::encode(encode_answer(&Answer::Entries(vec![entry]))), bytes.replace(' ', ""));
}

proptest! {
    #[test]
    fn every_query_and_answer_survives_its_bytes(
        n in any::<u64>(),
        bytes in prop::collection::vec(any::<u8>(), 0..40),
        count in 0_usize..4,
    ) {
        let parts = Parts { n, bytes, count };
        for query in parts.queries() {
            assert_eq!(decode_query(&encode_query(&query)), Ok(query));
        }
        for answer in parts.answers() {
            assert_eq!(decode_answer(&encode_answer(&answer)), Ok(answer));
        }
    }

    #[test]
    fn changed_bytes_are_refused_or_are_the_one_form_of_something_else(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let (queries, answers) = every();
        for (samples, is_query) in [(queries, true), (answers, false)] {
            for mut bytes in samples {
                for (at, byte) in &changes {
                    let at = at.index(bytes.len());
                    bytes[at] = *byte;
                }
                if let Ok(again) = again(&bytes, is_query) {
                    assert_eq!(again, bytes);
                }
            }
        }
    }

    #[test]
    fn noise_is_read_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        for is_query in [true, false] {
            if let Ok(again) = again(&bytes, is_query) {
                assert_eq!(again, bytes);
            }
        }
    }
}
