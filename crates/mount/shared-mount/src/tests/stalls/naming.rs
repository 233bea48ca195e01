//! Another mount gives a stalled file a new name.

use namespace::{NewKind, SetAttr};
use tokio::time::{sleep, timeout};
use types::{Consistency, Errno, Ino};
use vfs::{Filesystem, Op, Outcome, RenameFlags};

use super::{LONG, SOON, after_the_stall, cut_off, fsync, rename, set_attr, size, soon, unlink};
use crate::tests::{Mount, World, pattern};

async fn mkdir(mount: &Mount, parent: Ino, name: &str) -> Ino {
    let (name, kind) = (name.into(), NewKind::Directory);
    match mount.run(Op::Create { parent, name, kind, mode: 0o755, umask: 0, open: None }).await {
        Ok(Outcome::Entry { attr, .. }) => attr.ino,
        other => panic!("{other:?}"),
    }
}

fn link(ino: Ino, parent: Ino, name: &str) -> Op {
    Op::Link { ino, parent, name: name.into() }
}

/// The ways to publish the file `tmp`.
fn publications(ino: Ino) -> [Op; 4] {
    let (parent, flags) = (Ino::ROOT, RenameFlags { exchange: true, ..RenameFlags::default() });
    let exchange =
        Op::Rename { parent, name: "old".into(), new_parent: parent, new_name: "tmp".into(), flags };
    [rename("tmp", "new"), rename("tmp", "old"), link(ino, parent, "new"), exchange]
}

/// Evicts the writer while a call waits, and returns the call's result.
async fn after_a_crash<T>(world: &World, writer: &Mount, call: impl Future<Output = T>) -> T {
    let mut call = Box::pin(call);
    assert!(timeout(4 * SOON, &mut call).await.is_err(), "the call did not wait");
    world.evict(writer).await;
    timeout(LONG, call).await.expect("the call ends")
}

#[tokio::test(start_paused = true)]
async fn a_new_name_waits_for_the_content_and_is_refused_if_that_is_lost() {
    for (way, is_gateway) in (0..4).flat_map(|way| [(way, false), (way, true)]) {
        for crashes in [false, true] {
            let (world, mover, writer, files) = cut_off(&["tmp"]).await;
            let (ino, op) = (files[0].0, publications(files[0].0)[way].clone());
            mover.create("old").await;
            let before = mover.names(Ino::ROOT).await;
            let call = async {
                match is_gateway {
                    true => mover.shared.serve_direct(op.clone(), mover.ctx(0)).await,
                    false => mover.run(op.clone()).await,
                }
            };
            if crashes {
                assert_eq!(after_a_crash(&world, &writer, call).await, Err(Errno::EIO), "{op:?}");
                assert_eq!((mover.names(Ino::ROOT).await, size(&mover, ino).await), (before, 0));
            } else {
                assert!(after_the_stall(&world, call).await.is_ok(), "{op:?}");
                world.evict(&writer).await;
                assert_ne!(mover.names(Ino::ROOT).await, before);
                assert!(mover.read(ino, 0, 1 << 20).await == Ok(pattern(100_000, 1)));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_was_queued_until_after_the_loss_is_refused_too() {
    for (way, is_touched) in (0..4).flat_map(|way| [(way, false), (way, true)]) {
        let (world, _, writer, files) = cut_off(&["tmp"]).await;
        let (mover, ino) = (world.mount_as(Consistency::Cached).await, files[0].0);
        mover.create("old").await;
        assert_eq!(size(&mover, ino).await, 100_000);
        world.evict(&writer).await;
        assert_eq!(size(&mover, ino).await, 0);
        let publish = || soon(mover.run(publications(ino)[way].clone()));
        assert_eq!(publish().await, Err(Errno::EIO));
        assert_eq!(soon(fsync(&mover, files[0])).await, Ok(Outcome::Done));
        if is_touched {
            world.clock.advance(SOON);
            let set = SetAttr { mode: Some(0o600), ..SetAttr::default() };
            assert!(soon(mover.run(set_attr(ino, set))).await.is_ok());
        } else {
            sleep(LONG).await;
        }
        assert!(publish().await.is_ok());
    }
}

#[tokio::test(start_paused = true)]
async fn the_empty_file_of_a_silent_writer_replaces_no_data() {
    let world = World { level: 2, ..World::new() }.with_leases();
    let mover = world.mount_as(Consistency::Cached).await;
    let old = mover.create("old").await;
    assert_eq!(mover.write(old.0, 0, b"good").await, Ok(4));
    assert_eq!(fsync(&mover, old).await, Ok(Outcome::Done));
    let writer = world.mount_as(Consistency::Cached).await;
    let (tmp, _) = (writer.create("tmp").await, writer.create("empty").await);
    writer.shared.vfs.client().sync().await.expect("the mover can find them");
    world.store.set_hung(true);
    assert_eq!(writer.write(tmp.0, 0, &pattern(100_000, 1)).await, Ok(100_000));
    writer.fall_silent();
    // The kernel's lookup waits until the writer is fenced.
    let found = mover.run(Op::Lookup { parent: Ino::ROOT, name: "tmp".into() }).await;
    assert!(matches!(found, Ok(Outcome::Entry { attr, .. }) if attr.size == 0), "{found:?}");
    assert_eq!(soon(mover.run(rename("tmp", "old"))).await, Err(Errno::EIO));
    assert_eq!(soon(mover.run(rename("empty", "new"))).await, Ok(Outcome::Done));
    assert_eq!(size(&mover, old.0).await, 4);
    sleep(LONG).await;
    assert_eq!(soon(mover.run(rename("tmp", "old"))).await, Ok(Outcome::Done));
}

#[tokio::test(start_paused = true)]
async fn a_sync_fails_if_the_writes_that_it_waits_for_are_lost() {
    let (world, reader, writer, files) = cut_off(&["file"]).await;
    assert_eq!(size(&reader, files[0].0).await, 100_000);
    assert_eq!(after_a_crash(&world, &writer, fsync(&reader, files[0])).await, Err(Errno::EIO));
}

#[tokio::test(start_paused = true)]
async fn writes_that_survive_in_the_intent_log_are_not_taken_for_lost() {
    let (world, mover, writer, _) = cut_off(&[]).await;
    let file = writer.create("tmp").await;
    assert_eq!(writer.write(file.0, 0, &pattern(8_000, 1)).await, Ok(8_000));
    assert_eq!(fsync(&writer, file).await, Ok(Outcome::Done));
    let mut renamed = Box::pin(mover.run(rename("tmp", "new")));
    assert!(timeout(SOON, &mut renamed).await.is_err());
    world.evict(&writer).await;
    assert!(timeout(SOON, &mut renamed).await.is_err(), "the replay needs the disks too");
    world.store.set_hung(false);
    assert_eq!(soon(renamed).await, Ok(Outcome::Done));
    assert!(mover.read(file.0, 0, 1 << 20).await == Ok(pattern(8_000, 1)));
}

#[tokio::test(start_paused = true)]
async fn a_renamed_directory_waits_for_the_stalled_files_below_it_only() {
    for crashes in [false, true] {
        let (world, mover, writer, _) = cut_off(&["beside"]).await;
        mkdir(&mover, Ino::ROOT, "other").await;
        let outer = mkdir(&writer, Ino::ROOT, "outer").await;
        let parent = mkdir(&writer, outer, "inner").await;
        let create = Op::Create {
            parent,
            name: "file".into(),
            kind: NewKind::File,
            mode: 0o644,
            umask: 0,
            open: None,
        };
        let Ok(Outcome::Entry { attr, .. }) = writer.run(create).await else { panic!("no file") };
        assert_eq!(writer.write(attr.ino, 0, &pattern(100_000, 1)).await, Ok(100_000));
        for (dir, name) in [(Ino::ROOT, "beside"), (parent, "file")] {
            assert_eq!(soon(mover.lookup(dir, name)).await.map(|attr| attr.size), Ok(100_000));
        }
        assert_eq!(soon(mover.run(rename("other", "moved"))).await, Ok(Outcome::Done));
        let renamed = mover.run(rename("outer", "published"));
        match crashes {
            true => assert_eq!(after_a_crash(&world, &writer, renamed).await, Err(Errno::EIO)),
            false => assert_eq!(after_the_stall(&world, renamed).await, Ok(Outcome::Done)),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_call_holds_up_nothing_and_ends_with_its_caller_or_its_file() {
    for (way, is_killed) in (0..3).flat_map(|way| [(way, false), (way, true)]) {
        let (world, mover, _writer, files) = cut_off(&["tmp"]).await;
        let (third, ctx) = (world.mount_as(Consistency::Cached).await, mover.ctx(0));
        let (old, handle) = mover.create("old").await;
        let mut call = Box::pin(mover.shared.serve(publications(files[0].0)[way].clone(), ctx));
        assert!(timeout(4 * SOON, &mut call).await.is_err());

        assert_eq!(soon(third.names(Ino::ROOT)).await.map(|names| names.len()), Ok(2));
        assert_eq!(soon(third.run(unlink("old"))).await, Ok(Outcome::Done));
        assert_eq!(mover.run(Op::Release { ino: old, handle }).await, Ok(Outcome::Done));
        mover.forget(old).await;
        assert_eq!(soon(mover.shared.give_up_forgotten()).await, Ok(1));
        if is_killed {
            assert_eq!(mover.shared.interrupt(ctx.unique, true), Some(Err(Errno::EINTR)));
            assert_eq!(soon(call).await, Err(Errno::EINTR));
            world.store.set_hung(false);
            sleep(SOON).await;
            assert_eq!(mover.names(Ino::ROOT).await, Ok(vec![("tmp".into(), files[0].0)]));
        } else {
            assert_eq!(soon(third.run(unlink("tmp"))).await, Ok(Outcome::Done));
            assert_eq!(soon(call).await, Err(Errno::ENOENT));
        }
    }
}
