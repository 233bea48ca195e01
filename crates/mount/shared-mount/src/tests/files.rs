//! Single calls, and what others see of them.

use std::time::Duration;

use futures_util::future::join_all;
use namespace::{FallocateMode, SetAttr};
use store::FragmentStore;
use types::{Errno, FILE_SIZE_MAX, Ino};
use vfs::{Handle, Op, OpenFlags, Outcome, RenameFlags, SeekTo, WriteFlags};

use super::{READ_WRITE, World, create, pattern};

/// The files whose small writes share extents are among them.
#[tokio::test]
async fn appends_of_many_mounts_all_land_whole() {
    const EACH: usize = 60;
    let world = World::new();
    let mounts = [world.mount().await, world.mount().await, world.mount().await, world.mount().await];
    let (ino, _) = mounts[0].create("log").await;
    let record = |mount: usize, number: usize| {
        let mut text = format!("<{mount}:{number}:").into_bytes();
        text.resize(30 + (number * 97 + mount * 31) % 900, b'.');
        text.push(b'>');
        text
    };
    // Compaction leaves a window alone until its writes have paused.
    let (clock, pause) = (&world.clock, std::time::Duration::from_secs(2));
    let writers = mounts.iter().enumerate().map(|(at, mount)| async move {
        for number in 0..EACH {
            let record = record(at, number);
            assert_eq!(mount.append(ino, &record).await, Ok(record.len() as u32));
            if number % 20 == at {
                clock.advance(pause);
                mount.shared.tidy().await;
            }
        }
    });
    join_all(writers).await;
    clock.advance(pause);
    for mount in &mounts {
        mount.shared.tidy().await;
    }
    let size = mounts[1].attr(ino).await.expect("it is there").size;
    let text = String::from_utf8(mounts[2].read(ino, 0, size as u32).await.expect("read")).expect("text");
    let mut next = [0; 4];
    for found in text.split_inclusive('>') {
        let mount: usize = found[1..2].parse().expect("a mount");
        assert_eq!(found.as_bytes(), record(mount, next[mount]), "whole, and in the order of its mount");
        next[mount] += 1;
    }
    assert_eq!(next, [EACH; 4]);
    let segments = mounts[0].map_rows(ino).await;
    assert!(segments < 20, "{segments} extents for {size} bytes");
    world.check();
}

#[tokio::test]
async fn a_removed_file_stays_where_it_is_open() {
    let world = World::new();
    let [one, other] = [world.mount().await, world.mount().await];
    let (ino, _) = one.create("f").await;
    one.write(ino, 0, &pattern(9000, 1)).await.expect("write");
    assert_eq!(other.lookup(Ino::ROOT, "f").await.expect("there").ino, ino);
    let (parent, name) = (Ino::ROOT, b"f".to_vec());
    assert_eq!(one.run(Op::Unlink { parent, name: name.clone() }).await, Ok(Outcome::Done));
    assert_eq!(other.lookup(parent, "f").await, Err(Errno::ENOENT));
    assert_eq!(other.run(Op::Unlink { parent, name }).await, Err(Errno::ENOENT));
    one.forget(ino).await;
    for mount in [&one, &other] {
        mount.shared.tidy().await;
    }
    world.check();
    assert_eq!(other.read(ino, 0, 10_000).await, Ok(pattern(9000, 1)), "it has the file open");
    other.append(ino, b"more").await.expect("write");
    assert_eq!(other.attr(ino).await.map(|attr| (attr.size, attr.nlink)), Ok((9004, 0)));
    let again = Op::Link { ino, parent: Ino::ROOT, name: b"again".to_vec() };
    assert_eq!(other.run(again).await, Err(Errno::ENOENT));
    other.forget(ino).await;
    other.shared.tidy().await;
    world.check();
    assert_eq!(other.attr(ino).await, Err(Errno::ESTALE));
    assert_eq!(other.shared.nodes(), 0);
}

#[tokio::test]
async fn a_file_without_a_name_may_get_one() {
    let world = World::new();
    let [one, other] = [world.mount().await, world.mount().await];
    let made =
        one.run(Op::CreateNameless { parent: Ino::ROOT, mode: 0o600, umask: 0, open: READ_WRITE }).await;
    let Ok(Outcome::Created { attr, .. }) = made else { panic!("{made:?}") };
    one.write(attr.ino, 0, b"whole").await.expect("write");
    one.shared.tidy().await;
    other.shared.tidy().await;
    let link = Op::Link { ino: attr.ino, parent: Ino::ROOT, name: b"new".to_vec() };
    assert!(matches!(one.run(link.clone()).await, Ok(Outcome::Entry { .. })));
    let found = other.lookup(Ino::ROOT, "new").await.expect("there");
    assert_eq!(other.read(found.ino, 0, 99).await, Ok(b"whole".to_vec()));
    let (parent, name) = (Ino::ROOT, b"new".to_vec());
    assert_eq!(other.run(Op::Unlink { parent, name }).await, Ok(Outcome::Done));
    assert_eq!(one.run(link).await, Err(Errno::ENOENT), "it has had its name");
    world.check();
}

#[tokio::test]
async fn the_kernel_is_told_to_drop_what_others_have_removed() {
    let world = World::new();
    let [one, other] = [world.mount().await, world.mount().await];
    let pruned = || std::mem::take(&mut *world.pruned.lock());
    let (ino, _) = one.create("f").await;
    one.forget(ino).await;
    other.lookup(Ino::ROOT, "f").await.expect("there");
    let (parent, name) = (Ino::ROOT, b"f".to_vec());
    assert_eq!(one.run(Op::Unlink { parent, name: name.clone() }).await, Ok(Outcome::Done));
    one.shared.tidy().await;
    other.shared.tidy().await;
    assert_eq!(pruned(), [(ino, Some((parent, name)))], "the kernel keeps what was looked up once");
    other.forget(ino).await;
    other.shared.tidy().await;
    world.check();
    assert_eq!((pruned(), other.attr(ino).await), (vec![], Err(Errno::ESTALE)));
}

#[tokio::test]
async fn holes_space_and_copies_are_as_on_a_volume_of_ones_own() {
    let world = World::new();
    let [one, other] = [world.mount().await, world.mount().await];
    let (ino, handle) = one.create("f").await;
    one.write(ino, 0, b"start").await.expect("write");
    one.write(ino, 100_000, &pattern(50_000, 2)).await.expect("write");
    let seek = async |offset, to| match other.run(Op::Seek { ino, handle, offset, to }).await {
        Ok(Outcome::Offset(found)) => Ok(found),
        Err(errno) => Err(errno),
        other => panic!("{other:?}"),
    };
    assert_eq!([seek(0, SeekTo::Data).await, seek(0, SeekTo::Hole).await], [Ok(0), Ok(4096)]);
    assert_eq!(
        [seek(4096, SeekTo::Data).await, seek(100_000, SeekTo::Hole).await],
        [Ok(98_304), Ok(150_000)]
    );
    assert_eq!(seek(150_000, SeekTo::Hole).await, Err(Errno::ENXIO));

    let (to, to_handle) = other.create("copy").await;
    let copy = |offset, to_offset, len| Op::CopyRange { ino, handle, offset, to, to_handle, to_offset, len };
    let mut at = 0;
    while at < 150_000 {
        match other.run(copy(at, at, 1 << 20)).await {
            Ok(Outcome::Written(bytes @ 1..)) => at += u64::from(bytes),
            other => panic!("{other:?} at {at}"),
        }
    }
    assert_eq!(other.run(copy(150_000, 0, 9)).await, Ok(Outcome::Written(0)));
    let whole = one.read(ino, 0, 200_000).await.expect("read");
    assert!(one.read(to, 0, 200_000).await == Ok(whole));
    let over_itself =
        Op::CopyRange { ino, handle, offset: 0, to: ino, to_handle: handle, to_offset: 9, len: 99 };
    assert_eq!(one.run(over_itself).await, Err(Errno::EINVAL));

    let punch = Op::Fallocate { ino, handle, mode: FallocateMode::PunchHole, offset: 2, len: 120_000 };
    assert_eq!(one.run(punch).await, Ok(Outcome::Done));
    let bytes = other.read(ino, 0, 200_000).await.expect("read");
    assert!(bytes.starts_with(b"st\0\0") && bytes[2..120_002].iter().all(|byte| *byte == 0));
    assert!(bytes[120_002..] == pattern(50_000, 2)[20_002..]);
    world.check();
}

#[tokio::test]
async fn what_cannot_be_is_refused() {
    let world = World::new();
    let one = world.mount().await;
    let (ino, handle) = one.create("f").await;
    let (reader, flags) = (OpenFlags { read: true, ..OpenFlags::default() }, WriteFlags::default());
    let reader = Handle::new(reader, 0, 1);
    let rename = |flags| Op::Rename {
        parent: Ino::ROOT,
        name: b"f".to_vec(),
        new_parent: Ino::ROOT,
        new_name: b"g".to_vec(),
        flags,
    };
    let size = SetAttr { size: Some(1 << 63), ..SetAttr::default() };
    for (op, errno) in [
        (Op::Write { ino, handle: reader, offset: 0, data: vec![1], flags }, Errno::EBADF),
        (Op::Write { ino, handle, offset: i64::MAX as u64, data: vec![1], flags }, Errno::EFBIG),
        (Op::Write { ino: Ino::ROOT, handle, offset: 0, data: vec![1], flags }, Errno::EISDIR),
        (Op::Open { ino: Ino::ROOT, flags: READ_WRITE }, Errno::EISDIR),
        (Op::OpenDir { ino }, Errno::ENOTDIR),
        (Op::SetAttr { ino, set: size, kill_priv: false }, Errno::EFBIG),
        (rename(RenameFlags { exchange: true, ..RenameFlags::default() }), Errno::ENOENT),
        (rename(RenameFlags { exchange: true, no_replace: true, ..RenameFlags::default() }), Errno::EINVAL),
        (Op::GetXattr { ino, name: b"user.x".to_vec() }, Errno::ENODATA),
        (Op::GetXattr { ino, name: b"odd.x".to_vec() }, Errno::EOPNOTSUPP),
        (Op::Unlink { parent: Ino::ROOT, name: b".".to_vec() }, Errno::EISDIR),
    ] {
        assert_eq!(one.run(op.clone()).await, Err(errno), "{op:?}");
    }
    assert_eq!(one.attr(ino).await.map(|attr| attr.size), Ok(0));
}

#[tokio::test]
async fn limits_refuse_at_once_and_what_is_removed_makes_room() {
    let world = World::of_size(64 << 20);
    let [one, other] = [world.mount().await, world.mount().await];
    one.shared.vfs.set_quota(Ino::ROOT, Some(4 << 20), Some(4)).await.expect("a limit");
    let (ino, _) = one.create("f").await;
    for at in 0..4 {
        assert_eq!(other.write(ino, at << 20, &pattern(1 << 20, at)).await, Ok(1 << 20));
    }
    assert_eq!(one.append(ino, b"more").await, Err(Errno::ENOSPC));
    assert_eq!(one.write(ino, 5000, b"over what is there").await, Ok(18));
    let Ok(Outcome::StatFs(space)) = other.run(Op::StatFs { ino }).await else { panic!("no space") };
    assert_eq!((space.blocks, space.free, space.files), (1024 + 2, 0, 4));
    for name in ["a", "b"] {
        other.create(name).await;
    }
    assert_eq!(one.run(create("c")).await, Err(Errno::ENOSPC));
    let (parent, name) = (Ino::ROOT, b"f".to_vec());
    assert_eq!(one.run(Op::Unlink { parent, name }).await, Ok(Outcome::Done));
    assert_eq!(one.run(create("c")).await, Err(Errno::ENOSPC), "the removed file is in use still");
    one.forget(ino).await;
    other.forget(ino).await;
    other.shared.tidy().await;
    one.shared.tidy().await;
    world.check();
    one.create("c").await;
    assert!(world.store.fragments() > 0);
}

#[tokio::test]
async fn statfs_shows_a_removed_file_as_free_at_once() {
    let world = World::of_size(64 << 20);
    let [one, other] = [world.mount().await, world.mount().await];
    let free = async || match one.run(Op::StatFs { ino: Ino::ROOT }).await {
        Ok(Outcome::StatFs(space)) => space.free,
        other => panic!("{other:?}"),
    };
    let empty = free().await;
    let (ino, _) = one.create("f").await;
    one.write(ino, 0, &pattern(1 << 20, 0)).await.expect("write");
    one.run(Op::Unlink { parent: Ino::ROOT, name: b"f".to_vec() }).await.expect("unlink");
    assert_eq!(free().await, empty - 256, "it is open here");
    one.forget(ino).await;
    assert_eq!(free().await, empty);
    world.clock.advance(Duration::from_secs(3));
    assert_eq!(free().await, empty - 256, "the other mount still keeps it");
    other.shared.tidy().await;
    assert_eq!(free().await, empty);
}

#[tokio::test]
async fn lost_data_in_a_busy_file_is_an_error() {
    let world = World::new();
    let [one, other] = [world.mount().await, world.mount().await];
    let (ino, _) = one.create("log").await;
    one.write(ino, 0, &pattern(100_000, 0)).await.expect("write");
    let stored = world.store.list(world.group, None, 10).await.expect("listed");
    world.store.delete(stored.iter().map(|fragment| fragment.id).collect()).await.expect("deleted");
    let busy = async {
        for _ in 0..100 {
            other.append(ino, b"line").await.expect("append");
        }
    };
    tokio::select! {
        read = one.read(ino, 0, 200_000) => assert_eq!(read, Err(Errno::EIO)),
        () = busy => panic!("the read retries as long as the file changes"),
    }
}

/// An asynchronous write with `O_DIRECT` that fails behind the end has the kernel set the size that it knows.
#[tokio::test]
async fn the_rollback_of_a_failed_write_takes_nothing_from_others() {
    let world = World::new();
    let [one, other] = [world.mount().await, world.mount().await];
    let (ino, _) = one.create("log").await;
    one.append(ino, b"one").await.expect("write");
    other.append(ino, b"other").await.expect("write");
    let direct = WriteFlags { direct: true, ..WriteFlags::default() };
    assert_eq!(one.write_as(ino, FILE_SIZE_MAX, b"x", direct).await, Err(Errno::EFBIG));
    let set = SetAttr { size: Some(3), ..SetAttr::default() };
    let cut = || Op::SetAttr { ino, set, kill_priv: false };
    assert_eq!(one.run(cut()).await, Err(Errno::EAGAIN));
    assert_eq!(other.read(ino, 0, 100).await, Ok(b"oneother".to_vec()));
    assert!(one.run(cut()).await.is_ok(), "a truncate of an application");
    assert_eq!(other.read(ino, 0, 100).await, Ok(b"one".to_vec()));
}
