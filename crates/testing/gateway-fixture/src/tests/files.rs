//! Data, open files, conditional replacement and bad input.

use std::task::{Context, Waker};
use std::time::Duration;

use gateway::{Access, CreateMode, Errno, Expect, File, Ino, LockRange, NewKind, SetAttr, Stability, Volume};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{ALICE, BOB, ROOT, create, start, volume_of, with_mode};

async fn nameless(volume: &Volume, data: Vec<u8>) -> File {
    let file = volume.create_nameless(&ALICE, Ino::ROOT, 0o644).await.unwrap();
    file.write(0, data, Stability::Unstable).await.unwrap();
    file
}

#[tokio::test(start_paused = true)]
async fn a_pod_sees_unstable_writes_and_each_moves_the_change_attribute() {
    let (_fixture, volume, pod) = start().await;
    let (ino, data) = (create(&volume, "f", 0o644).await, random::content(1, 5 << 20));
    let first = volume.write(&ALICE, ino, 0, data.clone(), Stability::Unstable).await.unwrap();
    let second = volume.write(&ALICE, ino, 0, data[..9].to_vec(), Stability::Unstable).await.unwrap();
    assert!(second.change > first.change);
    let read = pod.read(&BOB, ino, 0, u32::MAX).await.unwrap();
    assert!(read.eof && read.bytes == data && read.attr.change >= second.change);
    assert!(!pod.read(&BOB, ino, 0, 9).await.unwrap().eof);
}

#[tokio::test(start_paused = true)]
async fn stateless_io_follows_the_rules_of_nfs() {
    let (fixture, volume, _) = start().await;
    let (private, program) = (create(&volume, "private", 0).await, create(&volume, "program", 0o001).await);
    assert!(volume.write(&ALICE, private, 0, vec![1], Stability::Durable).await.is_ok());
    assert_eq!(volume.open(&ALICE, private, Access::READ).await.err(), Some(Errno::EACCES));
    assert_eq!(volume.read(&BOB, private, 0, 1).await, Err(Errno::EACCES));
    assert!(volume.read(&BOB, program, 0, 1).await.is_ok());
    assert_eq!(volume.write(&BOB, program, 0, vec![1], Stability::Durable).await, Err(Errno::EACCES));
    let empty = SetAttr { size: Some(0), ..SetAttr::default() };
    assert_eq!(volume.setattr(&BOB, private, empty).await, Err(Errno::EACCES));
    assert_eq!(
        volume.make(&ALICE, Ino::ROOT, b"disk", NewKind::BlockDevice(1), empty).await,
        Err(Errno::EPERM)
    );
    let as_root = SetAttr { uid: Some(0), ..with_mode(0o4755) };
    assert_eq!(
        volume.make(&ALICE, Ino::ROOT, b"shell", NewKind::File, as_root).await.unwrap().uid,
        ALICE.uid
    );

    let read_only = volume_of(&*fixture.read_only().await);
    assert_eq!(read_only.write(&ROOT, private, 0, vec![1], Stability::Durable).await, Err(Errno::EROFS));
    assert_eq!(read_only.setattr(&ROOT, private, empty).await, Err(Errno::EROFS));
    assert_eq!(read_only.unlink(&ROOT, Ino::ROOT, b"private").await, Err(Errno::EROFS));
    assert_eq!(read_only.create_nameless(&ROOT, Ino::ROOT, 0).await.err(), Some(Errno::EROFS));
}

#[tokio::test(start_paused = true)]
async fn one_of_many_conditional_writers_wins() {
    let (_fixture, volume, other) = start().await;
    let mut expect = Expect::Absent;
    for _ in 0..3 {
        let mut racing = JoinSet::new();
        for number in 0..16 {
            let volume = if number % 2 == 0 { volume.clone() } else { other.clone() };
            racing.spawn(async move {
                (
                    number,
                    nameless(&volume, vec![number; 9_000]).await.publish(Ino::ROOT, b"key", expect).await,
                )
            });
        }
        let mut results = racing.join_all().await;
        results.retain(|(_, result)| *result != Err(Errno::EEXIST));
        let [(winner, Ok(attr))] = results[..] else { panic!("{results:?}") };
        assert_eq!(other.lookup(&BOB, Ino::ROOT, b"key").await, Ok(attr));
        assert_eq!(volume.read(&BOB, attr.ino, 0, 1).await.unwrap().bytes, [winner]);
        expect = Expect::Version { ino: attr.ino, change: attr.change };
    }
    let (file, current) =
        (nameless(&volume, vec![1]).await, other.lookup(&BOB, Ino::ROOT, b"key").await.unwrap());
    other.write(&ALICE, current.ino, 0, vec![99], Stability::Unstable).await.unwrap();
    assert_eq!(file.publish(Ino::ROOT, b"key", expect).await, Err(Errno::EEXIST));
    assert_eq!(file.publish(Ino::ROOT, b"none", expect).await, Err(Errno::ENOENT));
    volume.setattr(&ROOT, Ino::ROOT, with_mode(0o1777)).await.unwrap();
    let foreign = volume.create_nameless(&BOB, Ino::ROOT, 0o644).await.unwrap();
    assert_eq!(foreign.publish(Ino::ROOT, b"key", Expect::Anything).await, Err(Errno::EPERM));
}

#[tokio::test(start_paused = true)]
async fn a_removed_file_lasts_while_it_is_open() {
    let (_fixture, volume, pod) = start().await;
    let (ino, unpublished) = (create(&volume, "f", 0o644).await, nameless(&volume, vec![7; 50_000]).await);
    let file = volume.open(&ALICE, ino, Access::READ | Access::WRITE).await.unwrap();
    pod.unlink(&ALICE, Ino::ROOT, b"f").await.unwrap();
    sleep(Duration::from_secs(5)).await;
    assert_eq!(file.copy_from(&unpublished, 0, 3, u64::MAX).await, Ok(50_000));
    assert_eq!(file.read(2, 2).await.unwrap().bytes, [0, 7]);
    assert_eq!(pod.getattr(ino).await, Err(Errno::ESTALE));
    let inos = [ino, unpublished.ino()];
    drop((file, unpublished));
    sleep(Duration::from_secs(5)).await;
    for ino in inos {
        assert_eq!(volume.read(&ALICE, ino, 0, 1).await, Err(Errno::ESTALE));
    }
}

#[tokio::test(start_paused = true)]
async fn extreme_arguments_are_errors() {
    let (_fixture, volume, _) = start().await;
    let file = create(&volume, "f", 0o644).await;
    for ino in [0, 999_999, 1 << 63, u64::MAX].map(Ino) {
        assert_eq!(volume.getattr(ino).await, Err(Errno::ESTALE));
        assert_eq!(volume.commit(ino).await, Err(Errno::ESTALE));
        assert_eq!(volume.lock(ino, 1, LockRange::whole(true)).await, Err(Errno::ESTALE));
    }
    assert!(volume.read(&ALICE, file, u64::MAX, u32::MAX).await.unwrap().eof);
    assert_eq!(volume.write(&ALICE, file, u64::MAX, vec![1], Stability::Unstable).await, Err(Errno::EFBIG));
    assert_eq!(volume.readdir(&ALICE, Ino::ROOT, u64::MAX, u32::MAX, true).await.unwrap().entries, []);
    assert_eq!(volume.lookup(&ALICE, Ino::ROOT, b"..").await.unwrap().ino, Ino::ROOT);
    for name in [&b""[..], b"a/b", b"a\0", b".", b"..", &[b'a'; 256]] {
        assert!(volume.create(&ALICE, Ino::ROOT, name, CreateMode::Unchecked(with_mode(0))).await.is_err());
        assert!(nameless(&volume, vec![1]).await.publish(Ino::ROOT, name, Expect::Anything).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_that_is_no_longer_polled_holds_up_no_other() {
    let (_fixture, volume, _) = start().await;
    let file = volume.open(&ALICE, create(&volume, "f", 0o644).await, Access::WRITE).await.unwrap();
    let mut parked = Box::pin(file.truncate(1));
    assert!(parked.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    assert_eq!(timeout(Duration::from_secs(60), file.truncate(2)).await.unwrap().unwrap().size, 2);
}
