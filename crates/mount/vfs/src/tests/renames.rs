//! A new name never becomes durable before the content of its file.

use namespace::{NewKind, SetAttr, SetTime};
use types::{Errno, Ino, Nanos};

use super::bench::{BEGIN, Bench};
use crate::{Op, Outcome, RenameFlags};

/// The sizes of files that are inline, fit an intent, and need an extent.
const INLINE: usize = 100;
const SMALL: usize = 20_000;
const LARGE: usize = 200_000;

fn rename_with(from: &str, to: &str, flags: RenameFlags) -> Op {
    Op::Rename { parent: Ino::ROOT, name: from.into(), new_parent: Ino::ROOT, new_name: to.into(), flags }
}

fn rename(from: &str, to: &str) -> Op {
    rename_with(from, to, RenameFlags::default())
}

async fn fill(bench: &Bench, ino: Ino, len: usize) {
    let handle = bench.open(ino).await;
    bench.write(ino, handle, 0, &vec![7; len]).await.expect("write");
    bench.release(ino, handle).await;
}

async fn closed_file(bench: &Bench, parent: Ino, name: &str, len: usize) -> Ino {
    let ino = bench.make(parent, name, NewKind::File).await;
    fill(bench, ino, len).await;
    ino
}

/// Cuts the power at the worst time: the names are durable, and the flusher has not run.
async fn crash(bench: &mut Bench) {
    bench.vfs.wait_durable().await.expect("durable");
    bench.power_cut().await;
}

async fn is_whole(bench: &Bench, ino: Ino, len: usize) -> bool {
    bench.read(ino, bench.open(ino).await, 0, 1 << 20).await == Ok(vec![7; len])
}

#[tokio::test]
async fn a_file_is_whole_under_its_new_name() {
    let exchange = RenameFlags { exchange: true, ..RenameFlags::default() };
    let no_replace = RenameFlags { no_replace: true, ..RenameFlags::default() };
    for len in [INLINE, SMALL, LARGE] {
        for mut bench in [Bench::new().await, Bench::with_intents().await, Bench::encrypted(true).await] {
            let mut files = Vec::new();
            for name in ["a", "b", "c", "d", "e"] {
                files.push(closed_file(&bench, Ino::ROOT, name, len).await);
            }
            let untouched = closed_file(&bench, Ino::ROOT, "untouched", len).await;
            files.push(bench.nameless().await.0);
            fill(&bench, files[5], len).await;
            for op in [rename("a", "A"), rename_with("b", "B", no_replace), rename_with("c", "d", exchange)] {
                bench.run(op).await.expect("rename");
            }
            bench.link(files[4], "E").await.expect("link");
            bench.link(files[5], "F").await.expect("link");
            crash(&mut bench).await;
            for (name, ino) in ["A", "B", "d", "c", "E", "F"].into_iter().zip(files) {
                assert_eq!(bench.lookup(Ino::ROOT, name).await.map(|attr| attr.ino), Some(ino));
                assert!(is_whole(&bench, ino, len).await, "{name} of {len} bytes");
            }
            assert_eq!(bench.attr(untouched).await.size, 0, "the crash lost nothing");
        }
    }
}

#[tokio::test]
async fn a_renamed_directory_waits_for_its_own_files_only() {
    let mut bench = Bench::with_intents().await;
    let other = bench.make(Ino::ROOT, "other", NewKind::Directory).await;
    let top = bench.make(Ino::ROOT, "staging", NewKind::Directory).await;
    let deep = bench.make(top, "deep", NewKind::Directory).await;
    let linked = bench.make(other, "linked", NewKind::File).await;
    bench.run(Op::Link { ino: linked, parent: deep, name: "link".into() }).await.expect("link");
    fill(&bench, linked, LARGE).await;
    fill(&bench, bench.nameless().await.0, LARGE).await;
    let outside = closed_file(&bench, other, "file", LARGE).await;
    let mut files = vec![(linked, LARGE)];
    for (dir, len) in [(top, INLINE), (deep, SMALL), (deep, LARGE)] {
        files.push((closed_file(&bench, dir, &len.to_string(), len).await, len));
    }
    bench.run(rename("staging", "done")).await.expect("rename");
    crash(&mut bench).await;
    for (ino, len) in files {
        assert!(is_whole(&bench, ino, len).await, "{ino:?}");
    }
    assert_eq!(bench.attr(outside).await.size, 0);
}

/// These are the calls of rsync(1).
#[tokio::test]
async fn a_small_file_keeps_its_mtime_and_needs_no_disk_unless_that_is_in_the_future() {
    for (mtime, fragments) in [(Nanos(-5), 0), (Nanos(BEGIN.0 - 1), 0), (Nanos(2 * BEGIN.0), 1)] {
        let mut bench = Bench::with_intents().await;
        let ino = closed_file(&bench, Ino::ROOT, "part", SMALL).await;
        bench.set(ino, SetAttr { mtime: Some(SetTime::To(mtime)), ..SetAttr::default() }).await.expect("set");
        bench.run(rename("part", "file")).await.expect("rename");
        assert_eq!(bench.store.fragments(), fragments);
        crash(&mut bench).await;
        assert_eq!(bench.attr(ino).await.mtime, mtime);
        bench.vfs.flush_everything().await.expect("flush");
        assert_eq!(bench.attr(ino).await.mtime, mtime);
        assert!(is_whole(&bench, ino, SMALL).await);
    }
}

#[tokio::test]
async fn a_rename_that_waits_for_the_disks_holds_up_nothing_and_can_be_killed() {
    let bench = Bench::with_intents().await;
    let node = bench.vfs.node(closed_file(&bench, Ino::ROOT, "part", LARGE).await);
    let stuck_flush = node.flush.lock().await;
    let (unique, waiting) = bench.start_and_wait(rename("part", "file")).await;
    let small = closed_file(&bench, Ino::ROOT, "small", SMALL).await;
    assert_eq!(bench.run(rename("small", "file")).await, Ok(Outcome::Done));
    bench.vfs.wait_durable().await.expect("the journal does not wait for data");
    assert_eq!(bench.vfs.interrupt(unique, true), Some(Err(Errno::EINTR)));
    drop(stuck_flush);
    assert_eq!(waiting.await.expect("no panic"), Err(Errno::EINTR));
    assert_eq!(bench.lookup(Ino::ROOT, "file").await.map(|attr| attr.ino), Some(small));
}

#[tokio::test]
async fn a_file_that_cannot_be_stored_keeps_its_name() {
    let bench = Bench::new().await;
    closed_file(&bench, Ino::ROOT, "part", LARGE).await;
    bench.store.set_broken(true);
    assert_eq!(bench.run(rename("part", "file")).await, Err(Errno::EIO));
    bench.store.set_broken(false);
    assert_eq!(bench.run(rename("part", "file")).await, Ok(Outcome::Done));
}
