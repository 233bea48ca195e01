//! Requests and bytes, with the real sizes of packs and nodes.

use backup_format::{Content, Entry, VolumeManifest, WriteOptions};
use namespace::NewKind;
use random::content;
use types::Ino;

use super::fixture::{Target, attributes, backup};
use crate::Scope;
use crate::read_ahead::Stream;
use crate::volume::COUNTED_INODES_MAX;

const MIB: usize = 1 << 20;

#[tokio::test]
async fn one_plan_costs_the_same_beside_many() {
    let target = Target::new().await;
    let mut draft = target.draft(WriteOptions::default());
    draft.file("file", 2, b"bytes").await;
    target.publish(&backup("db", 1, 1, vec![draft.finish().await])).await;
    let requests = async || {
        target.store.take_counts();
        let mounted = target.mount(Scope::Target).await;
        let latest = mounted.link("db/latest").await;
        assert_eq!(mounted.read(&format!("db/{latest}/data/file")).await.unwrap(), b"bytes");
        target.store.take_counts().requests
    };
    let alone = requests().await;
    for series in 2..200 {
        target.publish(&backup(&format!("plan-{series}"), series, 1, Vec::new())).await;
    }
    assert_eq!(requests().await, alone);
}

#[tokio::test]
async fn a_copy_takes_few_requests_and_one_read_few_bytes() {
    let (target, bytes) = (Target::new().await, content(1, 24 * MIB));
    let mut draft = target.draft(WriteOptions::default());
    draft.file("large", 2, &bytes).await;
    let volume = draft.finish().await;

    let file = target.mount_volume(&volume).await.open("large").await.unwrap();
    target.store.take_counts();
    for offset in [20 * MIB, 3 * MIB, 11 * MIB] {
        assert_eq!(file.read(offset as u64, 100).await.unwrap(), bytes[offset..offset + 100]);
    }
    assert!(target.store.take_counts().bytes_read < 4 * MIB as u64);

    assert!(target.mount_volume(&volume).await.read("large").await.unwrap() == bytes);
    let counts = target.store.take_counts();
    assert!(counts.gets <= 16 && counts.bytes_read < 25 * MIB as u64, "{counts:?}");
}

#[tokio::test]
async fn small_files_are_fetched_together_and_one_of_them_alone() {
    const FILES: u64 = 4000;
    let target = Target::new().await;
    let mut draft = target.draft(WriteOptions::default());
    let all: Vec<Vec<u8>> = (0..FILES).map(|number| content(number, 5000)).collect();
    let slices = draft.writer.write(&Vec::from_iter(all.iter().map(Vec::as_slice))).await.unwrap();
    for (ino, data) in (2_u64..).zip(slices) {
        draft.inode(&format!("{ino:04}"), ino, attributes(NewKind::File, 5000));
        draft.changes.put(Entry::Range { ino: Ino(ino), offset: 0, len: 5000, content: Content::Data(data) });
    }
    let volume = VolumeManifest { inodes: COUNTED_INODES_MAX + 1, ..draft.finish().await };
    target.store.take_counts();
    assert!(target.mount_volume(&volume).await.read("2000").await.unwrap() == all[1998]);
    let counts = target.store.take_counts();
    assert!(counts.gets <= 8 && counts.bytes_read < 200 << 10, "{counts:?}");

    let mounted = target.mount_volume(&volume).await;
    let names = mounted.list("").await;
    target.store.take_counts();
    for (name, bytes) in names.iter().zip(&all).take(700) {
        assert!(mounted.read(name).await.unwrap() == *bytes);
    }
    // These files are in 27 chunks.
    let counts = target.store.take_counts();
    assert!(counts.gets <= 15, "{counts:?}");
}

#[test]
fn the_windows_of_many_readers_fit_the_cache() {
    let ahead = |open_files: u64| {
        let mut stream = Stream::default();
        let reads = (0..1000_u64).map(|number| number << 17..(number + 1) << 17);
        reads.filter_map(|read| Some(stream.advance(&read, open_files)?.end - read.end)).max()
    };
    assert_eq!([ahead(1), ahead(48)], [Some(32 << 20), Some(2 << 20)]);
}
