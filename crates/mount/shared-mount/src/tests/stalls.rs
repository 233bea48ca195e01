//! Recalls of files whose writes cannot be stored.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use types::{Consistency, Errno, Ino};
use vfs::{Handle, Op, Outcome};

use super::{Mount, World, pattern};

/// Virtual time, far beyond every timeout of the protocol.
const LONG: Duration = Duration::from_secs(60);

/// A reader, and a writer with these files buffered while the disks hang.
async fn cut_off(names: &[&str]) -> (World, Mount, Mount, Vec<(Ino, Handle)>) {
    let world = World { level: 2, ..World::new() }.with_leases();
    let (reader, writer) =
        (world.mount_as(Consistency::Uncached).await, world.mount_as(Consistency::Cached).await);
    let mut files = Vec::new();
    for name in names {
        files.push(writer.create(name).await);
    }
    world.store.set_hung(true);
    for (ino, _) in &files {
        assert_eq!(writer.write(*ino, 0, &pattern(100_000, 1)).await, Ok(100_000));
    }
    (world, reader, writer, files)
}

async fn fsync(mount: &Mount, (ino, handle): (Ino, Handle)) -> Result<Outcome, Errno> {
    mount.run(Op::Fsync { ino, handle, data_only: false }).await
}

#[tokio::test(start_paused = true)]
async fn a_stuck_flush_costs_only_the_recalled_files() {
    let (world, reader, writer, files) = cut_off(&["first", "second", "kept"]).await;
    let (small, _) = writer.create("small").await;
    writer.shared.vfs.client().sync().await.expect("the reader can find it");
    assert_eq!(writer.write(small, 0, b"inline").await, Ok(6));
    let size = async |ino| reader.attr(ino).await.map(|attr| attr.size);
    let began = Instant::now();
    let both = async { tokio::join!(size(files[0].0), async { (size(small).await, began.elapsed()) }) };
    let (first, (other, waited)) = timeout(LONG, both).await.expect("the writer gives the file up");
    assert_eq!((first, other, size(files[1].0).await), (Ok(0), Ok(6), Ok(0)));
    assert!(waited < Duration::from_secs(2), "another file waited for {waited:?}");
    assert!(began.elapsed() < Duration::from_secs(11), "the second file waited again");
    assert!(!writer.shared.is_over());

    assert_eq!(reader.write(files[0].0, 0, b"theirs").await, Ok(6));
    world.store.set_hung(false);
    sleep(LONG).await;
    assert_eq!(
        (fsync(&writer, files[0]).await, fsync(&writer, files[0]).await),
        (Err(Errno::EIO), Ok(Outcome::Done))
    );
    assert_eq!(fsync(&writer, files[2]).await, Ok(Outcome::Done));
    for mount in [&reader, &writer] {
        assert_eq!(mount.read(files[0].0, 0, 1 << 20).await, Ok(b"theirs".to_vec()));
        assert!(mount.read(files[2].0, 0, 1 << 20).await == Ok(pattern(100_000, 1)));
    }
    world.check();
}

#[tokio::test(start_paused = true)]
async fn writes_that_nobody_waits_for_outlast_the_stall() {
    let (world, reader, writer, files) = cut_off(&["file"]).await;
    sleep(LONG).await;
    world.store.set_hung(false);
    assert_eq!(fsync(&writer, files[0]).await, Ok(Outcome::Done));
    assert!(reader.read(files[0].0, 0, 1 << 20).await == Ok(pattern(100_000, 1)));
}

#[tokio::test(start_paused = true)]
async fn a_stuck_mount_with_intents_gets_no_second_term() {
    let (world, reader, writer, _) = cut_off(&[]).await;
    world.store.set_hung(false);
    let ((buffered, _), logged) = (writer.create("buffered").await, writer.create("logged").await);
    assert_eq!(writer.write(logged.0, 0, &pattern(8_000, 1)).await, Ok(8_000));
    assert_eq!(fsync(&writer, logged).await, Ok(Outcome::Done));
    world.store.set_hung(true);
    assert_eq!(writer.write(buffered, 0, &pattern(100_000, 1)).await, Ok(100_000));
    assert!(writer.shared.vfs.stats().intent_bytes > 0);

    let attr = timeout(Duration::from_secs(15), reader.attr(buffered)).await.expect("the lease ends");
    assert_eq!(attr.map(|attr| attr.size), Ok(0));
    sleep(LONG).await;
    assert!(writer.shared.is_over(), "it kept a lease that it cannot return");
}
