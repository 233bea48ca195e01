//! A volume on SSDs with a directory on hard disks.

use std::sync::Arc;

use extents::memory::MemoryStore;
use extents::{Group, GroupPlace};
use namespace::{Command, NewKind, PlacementChange, Reply};
use types::DeviceClass::{Hdd, Ssd};
use types::{BLOCK, Errno, Ino, PathPolicy, VolumeOptions};

use super::bench::Bench;
use crate::space::Charge;
use crate::{Op, Outcome};

const SSD: u64 = 1 << 20;
const HDD: u64 = 4 << 20;
const WRITE: u64 = 128 << 10;

/// The mount, and the directory. The hard disk is a file that has yet to grow.
async fn mixed() -> (Bench, Ino) {
    mixed_with(MemoryStore::growing(0, HDD)).await
}

pub(super) async fn mixed_with(hard_disk: MemoryStore) -> (Bench, Ino) {
    let mut bench = Bench::new().await;
    let archive = bench.make(Ino::ROOT, "archive", NewKind::Directory).await;
    bench.vfs.wait_durable().await.expect("durable");
    for (class, store) in [(Ssd, MemoryStore::new(SSD)), (Hdd, hard_disk)] {
        let disk = [class as u8; 16];
        bench.service.order(Command::AddDisk { disk, bytes: HDD });
        let Reply::Group(id) = bench.service.order(Command::AddGroup { disks: vec![disk] }) else {
            panic!("no group")
        };
        let mut group = Group::numbered(id, vec![Arc::new(store) as Arc<_>]);
        (group.place, group.slots[0].disk) =
            (GroupPlace::of(false, [(None, Some(class))]), store::DiskId(disk));
        bench.service.groups.lock().push(group);
    }
    let (volume, policy) = (bench.volume, PathPolicy { device_class: Some(Hdd), ..PathPolicy::INHERIT });
    for change in [
        PlacementChange::RaiseLevel { level: 2 },
        PlacementChange::SetOptions {
            volume,
            changes: vec![(VolumeOptions::DEVICE_CLASS.into(), "ssd".into())],
        },
        PlacementChange::SetPathPolicies { volume, policies: vec![(archive, policy)] },
    ] {
        assert_eq!(bench.service.order(Command::Placement(change)), Reply::Done);
    }
    bench.power_cut().await;
    bench.vfs.learn_size().await;
    (bench, archive)
}

/// Writes a new file until there is no space, and returns its size. All that was accepted must be stored.
async fn fill(bench: &Bench, dir: Ino) -> u64 {
    let ino = bench.make(dir, "file", NewKind::File).await;
    let (handle, mut size) = (bench.open(ino).await, 0);
    let error = loop {
        match bench.write(ino, handle, size, &vec![7; WRITE as usize]).await {
            Ok(bytes) => size += u64::from(bytes),
            Err(error) => break error,
        }
    };
    assert_eq!((error, bench.fsync(ino, handle).await), (Errno::ENOSPC, Ok(())));
    size
}

async fn free(bench: &Bench, ino: Ino) -> u64 {
    match bench.run(Op::StatFs { ino }).await {
        Ok(Outcome::StatFs(space)) => space.free * BLOCK,
        other => panic!("statfs: {other:?}"),
    }
}

#[tokio::test]
async fn a_directory_fills_its_own_class_although_that_of_the_volume_is_full() {
    let (bench, archive) = mixed().await;
    let on_ssd = fill(&bench, Ino::ROOT).await;
    assert!((SSD / 2..SSD).contains(&on_ssd), "other files do not use the hard disk: {on_ssd}");
    assert!(free(&bench, Ino::ROOT).await < SSD / 2 && free(&bench, archive).await > HDD - SSD / 2);
    let on_hdd = fill(&bench, archive).await;
    assert!(on_hdd > HDD - SSD, "{on_hdd}");
    assert!(free(&bench, archive).await < SSD);
    assert_eq!(bench.vfs.space.charged(), Charge::default());
}
