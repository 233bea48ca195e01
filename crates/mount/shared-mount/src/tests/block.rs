//! Block volumes on shared mounts.

use std::sync::Arc;
use std::time::Duration;

use namespace::{Command, Reply};
use tokio::time::{sleep, timeout};
use types::block::{CONSISTENCY, FILE_NAME};
use types::{BLOCK, EXTENT_MAX, Errno, Ino, VolumeOptions};
use vfs::{Ctx, Handle, Op, OpenFlags, Outcome, WriteFlags};

use super::resume::Node;
use super::{Mount, READ_WRITE, ROOT, World, pattern};

const MIB: usize = EXTENT_MAX as usize;

/// Virtual time, far beyond every timeout of the protocol.
const LONG: Duration = Duration::from_secs(60);

/// A block volume, two mounts, and its file.
async fn device() -> (World, Mount, Mount, Ino) {
    mount_twice(block_volume()).await
}

fn block_volume() -> World {
    let mut world = World { level: 2, ..World::new() }.with_leases();
    let mut options = VolumeOptions::default();
    options.set_block();
    let (name, limit) = (b"disk".to_vec(), 64 << 20);
    let create =
        Command::CreateWithOptions { options, name, limit, hash_key: [3; 16], mode: 0o777, cred: ROOT };
    let Reply::Volume(volume) = world.service.order(create) else { panic!("no volume") };
    world.volume = volume;
    world
}

async fn mount_twice(world: World) -> (World, Mount, Mount, Ino) {
    let (one, other) = (world.mount_as(CONSISTENCY).await, world.mount_as(CONSISTENCY).await);
    let lookup = Op::Lookup { parent: Ino::ROOT, name: FILE_NAME.into() };
    let Ok(Outcome::Entry { attr, .. }) = one.shared.vfs.handle(lookup, one.ctx(0)).await else {
        panic!("no file")
    };
    (world, one, other, attr.ino)
}

async fn flush(mount: &Mount, ino: Ino, handle: Handle) -> Result<(), Errno> {
    mount.run(Op::Fsync { ino, handle, data_only: false }).await.map(drop)
}

fn first_handle() -> Handle {
    Handle::new(READ_WRITE, 0, 0)
}

#[tokio::test(start_paused = true)]
async fn a_write_that_is_stored_in_parts_is_whole_also_when_it_is_resent() {
    // Without leases, every write is written through.
    let (world, mount, other, ino) = mount_twice(World { leases: None, ..block_volume() }).await;
    world.store.set_longest(300_000);
    let (data, flags, ctx) = (pattern(MIB, 1), WriteFlags::default(), mount.ctx(0));
    let write = Op::Write { ino, handle: first_handle(), offset: BLOCK, data: data.clone(), flags };
    assert_eq!(mount.shared.serve(write.clone(), ctx).await, Ok(Outcome::Written(MIB as u32)));
    let fragments = world.store.fragments();
    assert!(fragments >= 4, "{fragments} parts");
    let mount = world.taken_over(mount).await;
    let again = mount.shared.serve(write, Ctx { resent: true, ..ctx }).await;
    assert_eq!((again, world.store.fragments()), (Ok(Outcome::Written(MIB as u32)), fragments));
    assert!(other.read(ino, BLOCK, MIB as u32).await == Ok(data));
}

#[tokio::test(start_paused = true)]
async fn a_flush_covers_the_writes_of_another_node() {
    let (world, writer, other, ino) = device().await;
    writer.write(ino, 0, &pattern(100_000, 1)).await.expect("write");
    assert!(writer.shared.vfs.is_dirty(ino));
    assert_eq!(flush(&other, ino, first_handle()).await, Ok(()));
    assert!(!writer.shared.vfs.is_dirty(ino));

    sleep(LONG).await;
    world.store.set_hung(true);
    writer.write(ino, 0, &pattern(100_000, 2)).await.expect("write");
    let mut flushing = Box::pin(flush(&other, ino, first_handle()));
    assert!(timeout(LONG, &mut flushing).await.is_err(), "the flush has passed stalled writes");
    world.store.set_hung(false);
    assert_eq!((flushing.await, writer.shared.vfs.is_dirty(ino)), (Ok(()), false));
}

#[tokio::test(start_paused = true)]
async fn after_lost_writes_all_io_fails_until_the_device_is_opened_again() {
    let (world, writer, other, ino) = device().await;
    writer.write(ino, 0, &pattern(100_000, 1)).await.expect("write");
    let mut node = Node::of(world, writer, other);
    assert_eq!(node.fence_and_resume().await, 1);
    let Node { mount: writer, other, .. } = node;
    assert_eq!(other.read(ino, 0, 1).await, Ok(vec![0]), "the write is lost");
    for _ in 0..2 {
        assert_eq!(flush(&writer, ino, first_handle()).await, Err(Errno::EIO));
        assert_eq!(writer.write(ino, 0, &[1; 512]).await, Err(Errno::EIO));
        assert_eq!(writer.read(ino, 0, 512).await, Err(Errno::EIO));
    }
    let open = Op::Open { ino, flags: OpenFlags { direct: true, ..READ_WRITE } };
    let Ok(Outcome::Opened { handle, .. }) = writer.shared.vfs.handle(open, writer.ctx(0)).await else {
        panic!("no handle")
    };
    assert_eq!(flush(&writer, ino, handle).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_writer_buffers_only_what_it_can_hand_over_quickly() {
    let (_world, writer, other, ino) = device().await;
    let mut count = 0;
    while timeout(Duration::from_millis(10), writer.write(ino, BLOCK, &[count as u8; 512])).await.is_ok() {
        count += 1;
        assert!(count <= 4_096, "the backlog has no limit");
    }
    assert_eq!(other.read(ino, BLOCK, 1).await, Ok(vec![255]));
}

#[tokio::test(start_paused = true)]
async fn only_the_writer_compacts() {
    let (world, old, new, ino) = device().await;
    let mut model = pattern(MIB, 1);
    let mut fragment = async |mount: &Mount, byte: u8| {
        for at in (0..MIB).step_by(2 * BLOCK as usize) {
            model[at..][..BLOCK as usize].fill(byte);
            mount.write(ino, at as u64, &[byte; BLOCK as usize]).await.expect("write");
        }
        mount.shared.vfs.flush_everything().await.expect("flush");
    };
    let compact = async |mount: &Mount| {
        let vfs = Arc::clone(&mount.shared.vfs);
        let mut yields = 0..500;
        let stop = async {
            while yields.next().is_some() {
                tokio::task::yield_now().await;
            }
        };
        vfs.run_compactor(stop).await;
        vfs.stats().compaction.windows
    };
    old.write(ino, 0, &pattern(MIB, 1)).await.expect("write");
    old.shared.vfs.flush_everything().await.expect("flush");
    fragment(&old, 2).await;
    fragment(&new, 3).await;
    assert_eq!((compact(&old).await, compact(&new).await), (0, 1));
    assert_eq!(new.map_rows(ino).await, 1);
    assert!(old.read(ino, 0, MIB as u32).await == Ok(model));
    world.check();
}
