//! Recalls of files whose writes cannot be stored.

mod naming;

use std::sync::Arc;
use std::time::Duration;

use namespace::SetAttr;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock};
use tokio::time::{sleep, timeout};
use types::{Consistency, Errno, Ino};
use vfs::{Filesystem, Handle, Op, Outcome, RenameFlags, WriteFlags};

use super::{APPEND, Mount, World, pattern};
use crate::nodeid::NodeId;

/// Virtual time, far beyond every timeout of the protocol.
const LONG: Duration = Duration::from_secs(400);

/// Enough for a recall whose flush stalls.
const SOON: Duration = Duration::from_secs(3);

/// Enough for a call to reach what it waits for.
const MOMENT: Duration = Duration::from_millis(10);

/// A reader, and a writer with these files buffered while the disks hang.
async fn cut_off(names: &[&str]) -> (World, Mount, Mount, Vec<(Ino, Handle)>) {
    let world = World { level: 2, ..World::new() }.with_leases();
    let (reader, writer) =
        (world.mount_as(Consistency::Uncached).await, world.mount_as(Consistency::Cached).await);
    let mut files = Vec::new();
    for name in names {
        files.push(writer.create(name).await);
    }
    writer.shared.vfs.client().sync().await.expect("the reader can find them");
    world.store.set_hung(true);
    for (ino, _) in &files {
        assert_eq!(writer.write(*ino, 0, &pattern(100_000, 1)).await, Ok(100_000));
    }
    (world, reader, writer, files)
}

async fn fsync(mount: &Mount, (ino, handle): (Ino, Handle)) -> Result<Outcome, Errno> {
    mount.run(Op::Fsync { ino, handle, data_only: false }).await
}

async fn soon<T>(call: impl Future<Output = T>) -> T {
    timeout(SOON, call).await.expect("the call does not wait for the disks")
}

async fn size(mount: &Mount, ino: Ino) -> u64 {
    match soon(mount.run(Op::GetAttr { ino })).await {
        Ok(Outcome::Attr { attr, .. }) => attr.size,
        other => panic!("{other:?}"),
    }
}

/// Checks that a call waits for as long as the disks hang, and returns its result.
async fn after_the_stall<T>(world: &World, call: impl Future<Output = T>) -> T {
    let mut call = Box::pin(call);
    assert!(timeout(LONG, &mut call).await.is_err(), "the call did not wait");
    world.store.set_hung(false);
    timeout(LONG, call).await.expect("the call ends")
}

fn rename(name: &str, new_name: &str) -> Op {
    let (parent, flags) = (Ino::ROOT, RenameFlags::default());
    Op::Rename { parent, name: name.into(), new_parent: parent, new_name: new_name.into(), flags }
}

fn unlink(name: &str) -> Op {
    Op::Unlink { parent: Ino::ROOT, name: name.into() }
}

fn set_attr(ino: Ino, set: SetAttr) -> Op {
    Op::SetAttr { ino, set, kill_priv: false }
}

#[tokio::test(start_paused = true)]
async fn only_the_content_of_a_stalled_file_waits_and_nothing_is_lost() {
    let (world, reader, writer, files) = cut_off(&["first", "second", "third"]).await;
    let ino = files[0].0;
    let shown = soon(reader.lookup(Ino::ROOT, "first")).await.expect("it exists");
    assert_eq!((shown.size, size(&reader, files[1].0).await), (100_000, 100_000));
    assert_eq!(soon(reader.run(unlink("third"))).await, Ok(Outcome::Done));
    let chmod = soon(reader.run(set_attr(ino, SetAttr { mode: Some(0o600), ..SetAttr::default() }))).await;
    assert!(matches!(chmod, Ok(Outcome::Attr { attr, .. }) if attr.size == 100_000), "{chmod:?}");
    assert!(soon(writer.read(ino, 0, 1 << 20)).await == Ok(pattern(100_000, 1)), "the writer has the data");

    assert!(after_the_stall(&world, reader.read(ino, 0, 1 << 20)).await == Ok(pattern(100_000, 1)));
    for file in files {
        assert_eq!(fsync(&writer, file).await, Ok(Outcome::Done));
        assert!(reader.read(file.0, 0, 1 << 20).await == Ok(pattern(100_000, 1)));
    }
    let stored = reader.attr(ino).await.expect("attributes");
    assert_eq!((stored.mode & 0o777, stored.mtime), (0o600, shown.mtime));
    world.check();
}

#[tokio::test(start_paused = true)]
async fn a_held_write_delays_no_recall() {
    let (world, reader, writer, files) = cut_off(&["stalled"]).await;
    // Puts wait instead of failing, as they do for agents that are away.
    let disks = Arc::new(RwLock::new(()));
    let away = Arc::clone(&disks).write_owned().await;
    world.store.set_hung(false);
    world.store.before_puts(move |_| {
        let disks = Arc::clone(&disks);
        Box::pin(async move { drop(disks.read().await) })
    });
    let vfs = Arc::clone(&writer.shared.vfs);
    tokio::spawn(async move { vfs.watch_stalls().await });
    assert_eq!(size(&reader, files[0].0).await, 100_000);
    sleep(SOON).await;
    let (ino, _) = soon(writer.create("held")).await;
    let bytes = pattern(100_000, 2);
    let mut write = Box::pin(writer.write(ino, 0, &bytes));
    assert!(timeout(SOON, &mut write).await.is_err(), "the write was accepted");
    assert_eq!(soon(reader.lookup(Ino::ROOT, "held")).await.map(|attr| attr.size), Ok(0));
    drop(away);
    assert_eq!(soon(write).await, Ok(100_000));
    assert!(reader.read(ino, 0, 1 << 20).await == Ok(bytes));
}

#[tokio::test(start_paused = true)]
async fn a_sync_and_an_append_follow_the_stalled_writes() {
    let (world, reader, _writer, files) = cut_off(&["file"]).await;
    assert_eq!(size(&reader, files[0].0).await, 100_000);
    assert_eq!(after_the_stall(&world, fsync(&reader, files[0])).await, Ok(Outcome::Done));

    let (world, reader, _writer, files) = cut_off(&["file"]).await;
    assert_eq!(after_the_stall(&world, reader.append(files[0].0, b"end")).await, Ok(3));
    assert!(reader.read(files[0].0, 0, 1 << 20).await == Ok([pattern(100_000, 1), b"end".to_vec()].concat()));
}

#[tokio::test(start_paused = true)]
async fn a_mark_hides_no_change_that_its_mount_makes_between_two_commits() {
    let truncation = SetAttr { size: Some(50_000), ..SetAttr::default() };
    let chmod = SetAttr { mode: Some(0o4700), ..SetAttr::default() };
    for (set, expected) in [(chmod, (100_000, 0o4700)), (truncation, (50_000, 0o755))] {
        let world = World { level: 2, ..World::new() }.with_leases();
        let (reader, writer) =
            (world.mount_as(Consistency::Uncached).await, world.mount_as(Consistency::Cached).await);
        let (ino, _) = reader.create("file").await;
        assert_eq!(reader.write(ino, 0, &pattern(99_999, 1)).await, Ok(99_999));
        reader.run(set_attr(ino, SetAttr { mode: Some(0o4755), ..SetAttr::default() })).await.expect("chmod");
        writer.lookup(Ino::ROOT, "file").await.expect("it exists");
        let clears_set_id = WriteFlags { kill_priv: true, ..WriteFlags::default() };
        assert_eq!(writer.write_as(ino, 99_999, b"1", clears_set_id).await, Ok(1));
        // A flush reads the rest of a block.
        world.store.before_reads(|_| Box::pin(sleep(2 * SOON)));

        // This flush lacks the second write. The change queues behind it, and ahead of the recall's flush.
        let inos = [ino];
        let mut flush = Box::pin(writer.shared.vfs.flush_files(&inos));
        assert!(timeout(MOMENT, &mut flush).await.is_err());
        assert_eq!(writer.write(ino, 0, b"second").await, Ok(6));
        let mut change = Box::pin(writer.run(set_attr(ino, set)));
        assert!(timeout(MOMENT, &mut change).await.is_err());
        assert_eq!(size(&reader, ino).await, 100_000);
        assert!(writer.shared.leases().is_marked(ino));

        assert_eq!(flush.await, Ok(()));
        change.await.expect("the change");
        let shown = soon(reader.attr(ino)).await.expect("attributes");
        assert_eq!((shown.size, shown.mode & 0o7777), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_whose_caller_is_killed_ends_and_is_never_applied() {
    let (world, reader, _writer, files) = cut_off(&["file"]).await;
    let (ino, handle) = files[0];
    let append = Op::Write { ino, handle, offset: 0, data: b"end".to_vec(), flags: APPEND };
    for op in [append, set_attr(ino, SetAttr { size: Some(0), ..SetAttr::default() })] {
        let ctx = reader.ctx(0);
        let mut call = Box::pin(reader.shared.serve(op, ctx));
        assert!(timeout(4 * SOON, &mut call).await.is_err());
        assert_eq!(reader.shared.interrupt(ctx.unique, true), None, "its command is at the service");
        assert_eq!(soon(call).await, Err(Errno::EINTR));
    }
    assert!(after_the_stall(&world, reader.read(ino, 0, 1 << 20)).await == Ok(pattern(100_000, 1)));
    sleep(SOON).await;
    assert_eq!(reader.append(ino, b"end").await, Ok(3));
    assert_eq!(size(&reader, ino).await, 100_003);
}

#[tokio::test(start_paused = true)]
async fn deleting_a_stalled_file_frees_its_writes_and_ends_its_mark() {
    let (world, reader, writer, files) = cut_off(&["file"]).await;
    let (ino, handle) = files[0];
    assert_eq!(writer.run(Op::Release { ino, handle }).await, Ok(Outcome::Done));
    assert_eq!(soon(reader.run(unlink("file"))).await, Ok(Outcome::Done));
    writer.forget(ino).await;
    for (mount, is_kept) in [(&writer, true), (&reader, false)] {
        soon(mount.shared.tidy()).await;
        world.check();
        soon(writer.shared.tidy()).await;
        sleep(SOON).await;
        assert_eq!(
            (writer.shared.vfs.is_dirty(ino), writer.shared.leases().is_marked(ino)),
            (is_kept, is_kept)
        );
    }
    world.store.set_hung(false);
    sleep(SOON).await;
    assert!(!writer.shared.is_over());
    world.check();
}

#[tokio::test(start_paused = true)]
async fn a_waiting_truncation_keeps_no_deleted_file_stalled() {
    let (world, reader, writer, files) = cut_off(&["cut", "other"]).await;
    let (ino, handle) = files[1];
    assert_eq!(writer.run(Op::Release { ino, handle }).await, Ok(Outcome::Done));
    let set = SetAttr { size: Some(0), ..SetAttr::default() };
    let mut truncation = Box::pin(reader.run(set_attr(files[0].0, set)));
    assert!(timeout(SOON, &mut truncation).await.is_err());
    assert_eq!(soon(reader.run(unlink("other"))).await, Ok(Outcome::Done));
    writer.forget(ino).await;
    for mount in [&writer, &reader, &writer] {
        soon(mount.shared.tidy()).await;
        world.check();
    }
    assert!(!writer.shared.vfs.is_dirty(ino) && writer.shared.vfs.is_dirty(files[0].0));
}

#[tokio::test(start_paused = true)]
async fn a_reader_keeps_a_deleted_file_stalled_until_it_gives_up() {
    for gives_up in [false, true] {
        let (world, reader, writer, files) = cut_off(&["file"]).await;
        let (ino, handle) = files[0];
        assert_eq!(writer.run(Op::Release { ino, handle }).await, Ok(Outcome::Done));
        soon(reader.lookup(Ino::ROOT, "file")).await.expect("it exists");
        // The read of a killed program stays in the engine.
        let mut read = Box::pin(reader.read(ino, 0, 1 << 20));
        assert!(timeout(SOON, &mut read).await.is_err());
        assert_eq!(soon(writer.run(unlink("file"))).await, Ok(Outcome::Done));
        writer.forget(ino).await;
        if gives_up {
            reader.forget(ino).await;
        }
        for mount in [&writer, &reader, &writer] {
            soon(mount.shared.tidy()).await;
            world.check();
        }
        if gives_up {
            assert_eq!(soon(read).await, Err(Errno::ESTALE));
            assert!(!writer.shared.leases().has_marks());
        } else {
            assert!(after_the_stall(&world, read).await == Ok(pattern(100_000, 1)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_writer_with_intents_returns_the_volume_and_keeps_its_writes() {
    let world = World { level: 2, ..World::new() }.with_leases();
    let writer = world.mount_as(Consistency::Cached).await;
    let ((buffered, _), logged) = (writer.create("buffered").await, writer.create("logged").await);
    world.store.set_hung(true);
    assert_eq!(writer.write(logged.0, 0, &pattern(8_000, 1)).await, Ok(8_000));
    assert_eq!(fsync(&writer, logged).await, Ok(Outcome::Done));
    assert_eq!(writer.write(buffered, 0, &pattern(100_000, 1)).await, Ok(100_000));
    assert!(writer.shared.vfs.stats().intent_bytes > 0);
    assert!(writer.shared.leases().holds(namespace::WHOLE_VOLUME, namespace::Lease::Write));

    let reader = soon(world.mount_as(Consistency::Uncached)).await;
    assert_eq!((size(&reader, buffered).await, size(&reader, logged.0).await), (100_000, 8_000));
    assert!(after_the_stall(&world, reader.read(logged.0, 0, 1 << 20)).await == Ok(pattern(8_000, 1)));
    assert!(reader.read(buffered, 0, 1 << 20).await == Ok(pattern(100_000, 1)) && !writer.shared.is_over());
}

/// A writer with a mapped page of a file. Its kernel cannot drop pages until the guard is dropped.
async fn with_stuck_page(world: &World) -> (Mount, Ino, OwnedRwLockWriteGuard<()>) {
    let write_back = Arc::new(RwLock::new(()));
    let lock = Arc::clone(&write_back);
    *world.page_cache.lock() = Some(Arc::new(move |notices| {
        let lock = Arc::clone(&lock);
        Box::pin(async move {
            if notices.iter().any(|notice| matches!(notice, vfs::Notice::Pages(..))) {
                drop(lock.read().await);
            }
            Vec::new()
        })
    }));
    let writer = world.mount().await;
    let (ino, handle) = writer.create("mapped").await;
    assert_eq!(writer.write(ino, 0, b"old").await, Ok(3));
    let flags = vfs::ReadFlags { fills_pages: true, ..Default::default() };
    writer.run(Op::Read { ino, handle, offset: 0, len: 4_096, flags }).await.expect("a page");
    (writer, ino, write_back.write_owned().await)
}

#[tokio::test(start_paused = true)]
async fn the_writer_can_stat_a_file_whose_pages_are_stuck() {
    let (world, reader, _, _) = cut_off(&[]).await;
    let (writer, ino, _stuck) = with_stuck_page(&world).await;
    // A new engine does not know what size the kernel has.
    let forget_size = || writer.shared.pages.as_ref().expect("a page cache").note_size(NodeId(ino), 0);
    forget_size();
    assert_eq!(tokio::join!(size(&writer, ino), size(&reader, ino)), (3, 3));
    assert!(writer.shared.leases().is_marked(ino));
    forget_size();
    let found = soon(writer.run(Op::Lookup { parent: Ino::ROOT, name: "mapped".into() })).await;
    assert!(matches!(found, Ok(Outcome::Entry { attr, .. }) if attr.size == 3), "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn a_stat_under_an_expired_lease_waits_only_until_stuck_pages_are_marked() {
    let (world, reader, _, _) = cut_off(&[]).await;
    let (writer, ino, _stuck) = with_stuck_page(&world).await;
    writer.shared.leases().invalidate();
    assert!(writer.shared.leases().is_doubtful(ino));
    // The removal takes the whole lease away, as a new join would.
    let removed = soon(reader.run(unlink("mapped")));
    assert_eq!(tokio::join!(size(&writer, ino), removed), (3, Ok(Outcome::Done)));
    assert!(writer.shared.leases().is_marked(ino));
}

#[tokio::test(start_paused = true)]
async fn a_mapped_file_is_marked_until_the_kernel_has_written_its_pages() {
    let (world, reader, _, _) = cut_off(&[]).await;
    let (writer, ino, stuck) = with_stuck_page(&world).await;
    assert_eq!(size(&reader, ino).await, 3);
    let kernel = async {
        sleep(LONG).await;
        let flags = vfs::WriteFlags { write_back: true, ..Default::default() };
        assert_eq!(writer.write_as(ino, 0, b"new", flags).await, Ok(3));
        drop(stuck);
    };
    assert_eq!(tokio::join!(reader.read(ino, 0, 9), kernel).0, Ok(b"new".to_vec()));
}
