//! The content and the attributes of files, and listings.

use backup_format::{CAPABILITY, Content, Entry, VolumeManifest, WriteOptions};
use fuser::FileType;
use namespace::NewKind;
use namespace::replication::Attributes;
use random::{Random, content};
use test_support::settings::histories;
use types::{Ino, Nanos};

use super::fixture::{MTIME, Target, attributes};
use crate::directory::OpenDirectory;
use crate::error::RequestError;
use crate::tree::ROOT;
use crate::volume::{COUNTED_INODES_MAX, system_time};

#[tokio::test]
async fn reads_and_seeks_agree_with_a_model() {
    const SIZE: u64 = 2000;
    for seed in histories(0..20) {
        let (target, mut random) = (Target::new().await, Random::new(seed));
        let mut draft = target.draft(WriteOptions { pack_bytes: 500, node_bytes: 300 });
        // `None` is a hole.
        let mut model: Vec<Option<u8>> = vec![None; SIZE as usize];
        let mut put = |offset: u64, bytes: Vec<Option<u8>>| {
            let (start, end) = (offset as usize, offset as usize + bytes.len());
            model.resize(end.max(model.len()), None);
            model[start..end].copy_from_slice(&bytes);
        };
        let some = |bytes: &[u8]| Vec::from_iter(bytes.iter().copied().map(Some));
        draft.inode("file", 2, attributes(NewKind::File, SIZE));
        if random.percent(50) {
            let bytes = content(seed, 50);
            let data = draft.slice(&bytes).await;
            draft.changes.put(Entry::Inline { ino: Ino(2), data });
            put(0, some(&bytes));
        }
        for _ in 0..random.below(30) {
            let (offset, len) = (50 + random.below(SIZE - 150), 1 + random.below(100));
            if random.percent(20) {
                draft.changes.put(Entry::Range { ino: Ino(2), offset, len, content: Content::Allocated });
                put(offset, vec![None; len as usize]);
            } else {
                let bytes = content(random.draw(), len as usize);
                draft.write(2, offset, &bytes).await;
                put(offset, some(&bytes));
            }
        }
        for sequence in 0..random.below(6) {
            let (offset, bytes) = (random.below(SIZE + 400), content(random.draw(), 80));
            let data = draft.slice(&bytes).await;
            draft.changes.put(Entry::Logged {
                ino: Ino(2),
                sequence,
                offset,
                time: MTIME,
                kill_priv: false,
                data,
            });
            put(offset, some(&bytes));
        }
        draft.file("next", 3, b"another file").await;

        let mounted = target.mount_volume(&draft.finish().await).await;
        let (file, size) = (mounted.open("file").await.unwrap(), model.len() as u64);
        assert_eq!(mounted.stat("file").await.unwrap().size, size);
        for _ in 0..100 {
            let (offset, len) = (random.below(size + 10), random.below(300));
            let rest = &model[offset.min(size) as usize..];
            let expected: Vec<u8> = rest.iter().take(len as usize).map(|byte| byte.unwrap_or(0)).collect();
            assert_eq!(file.read(offset, len as u32).await, Ok(expected), "{len} bytes at {offset}");
            let data = rest.iter().position(Option::is_some).map(|at| offset + at as u64);
            assert_eq!(file.next_data(offset).await, Ok(data), "data from {offset}");
            let hole = offset + rest.iter().position(Option::is_none).unwrap_or(rest.len()) as u64;
            assert_eq!(
                file.next_hole(offset).await,
                Ok((offset < size).then_some(hole)),
                "hole from {offset}"
            );
        }
    }
}

#[tokio::test]
async fn every_attribute_appears() {
    let target = Target::new().await;
    let (mut draft, far, later) = (target.draft(WriteOptions::default()), (1 << 63) + 2, Nanos(MTIME.0 + 1));
    draft.inode("tool", 2, Attributes { mode: 0o6755, ..attributes(NewKind::File, 0) });
    draft.inode("link", 3, attributes(NewKind::Symlink(b"tool".to_vec()), 0));
    draft.inode("disk", 4, Attributes { mtime: Nanos(-1), ..attributes(NewKind::BlockDevice(0x801), 0) });
    draft.inode("sparse", 5, attributes(NewKind::File, 1 << 40));
    draft.write(5, 1 << 30, &[1; 8192]).await;
    draft.file("one", far, b"linked").await;
    draft.name(1, "two", far);
    for (ino, name) in [(2, CAPABILITY), (2, &b"trusted.a"[..]), (2, &b"user.a"[..]), (5, CAPABILITY)] {
        draft.changes.put(Entry::Xattr { ino: Ino(ino), name: name.to_vec(), value: b"value".to_vec() });
    }
    let data = draft.slice(b"synced").await;
    draft.changes.put(Entry::Logged {
        ino: Ino(2),
        sequence: 1,
        offset: 4,
        time: later,
        kill_priv: true,
        data,
    });
    let volume = draft.finish().await;
    let mounted = target.mount_volume(&volume).await;

    let tool = mounted.stat("tool").await.unwrap();
    assert_eq!((tool.perm, tool.uid, tool.gid, tool.size, tool.nlink), (0o755, 7, 8, 10, 1));
    assert_eq!([tool.atime, tool.mtime, tool.ctime], [MTIME, later, later].map(system_time));
    assert_eq!(mounted.tree.xattr_names(2, true).await.unwrap(), b"trusted.a\0user.a\0");
    assert_eq!(mounted.tree.xattr_names(2, false).await.unwrap(), b"user.a\0");
    assert_eq!(mounted.tree.xattr(2, CAPABILITY).await, Ok(None));
    assert_eq!(mounted.tree.xattr(5, CAPABILITY).await, Ok(Some(b"value".to_vec())));
    assert_eq!((mounted.link("link").await.as_str(), mounted.stat("link").await.unwrap().size), ("tool", 4));
    let disk = mounted.stat("disk").await.unwrap();
    assert_eq!((disk.kind, disk.rdev, disk.mtime), (FileType::BlockDevice, 0x801, system_time(Nanos(-1))));
    assert_eq!(mounted.stat("sparse").await.unwrap().blocks, 16);
    assert_eq!(mounted.stat("none").await, Err(RequestError::NotFound));

    let one = mounted.stat("one").await.unwrap();
    assert_eq!((one.nlink, mounted.stat("two").await), (2, Ok(one)));
    assert_eq!(mounted.read("two").await.unwrap(), b"linked");
    let large = target.mount_volume(&VolumeManifest { inodes: COUNTED_INODES_MAX + 1, ..volume }).await;
    assert!(large.stat("one").await.unwrap().nlink > 1, "copies must keep the links that are not counted");
}

#[tokio::test]
async fn a_listing_has_each_name_once_from_any_offset() {
    let target = Target::new().await;
    let mut draft = target.draft(WriteOptions::default());
    let names: Vec<String> = (0..1300).map(|number| format!("{number:04}")).collect();
    for (ino, name) in (2..).zip(&names) {
        draft.inode(name, ino, attributes(NewKind::Fifo, 0));
    }
    let mounted = target.mount_volume(&draft.finish().await).await;
    assert_eq!(mounted.list("").await, names);
    let mut directory = OpenDirectory::new(&mounted.tree, ROOT);
    for offset in [1200, 1199, 2, 1301, 514, 513] {
        let first = &directory.read(&mounted.tree, offset).await.unwrap()[0];
        assert_eq!(
            (first.name.as_slice(), first.attributes.ino.0),
            (names[offset as usize - 2].as_bytes(), offset)
        );
    }
    assert!(directory.read(&mounted.tree, u64::MAX).await.unwrap().is_empty());
}
