//! User and group quotas on an exclusive mount.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use namespace::{Account, Answer, Command, FallocateMode, NewKind, Owner, OwnerLimits, Reply, SetAttr};
use types::{BLOCK, Errno, Ino};

use super::bench::{Bench, READ_WRITE};
use crate::{Handle, Op, Outcome};

const ANN: Owner = Owner::both(1000, 1000)[0];
const PIECE: u64 = 4 * BLOCK;

type File = (Ino, Handle);

fn pieces(count: u64) -> OwnerLimits {
    OwnerLimits { bytes: Some(count * PIECE), ..OwnerLimits::default() }
}

async fn limit(bench: &Bench, limits: OwnerLimits) {
    bench.vfs.change_quota(Command::OwnerQuota(ANN, Some(limits))).await.expect("a quota");
    bench.vfs.count_to_the_end().await.expect("counted");
}

async fn create(bench: &Bench, name: &str) -> Result<File, Errno> {
    let (name, open) = (name.into(), Some(READ_WRITE));
    let op = Op::Create { parent: Ino::ROOT, name, kind: NewKind::File, mode: 0o644, umask: 0, open };
    match bench.run_as(op, ANN.id).await? {
        Outcome::Created { attr, handle, .. } => Ok((attr.ino, handle)),
        other => panic!("create: {other:?}"),
    }
}

/// Appends up to `max` pieces, and returns how many were accepted.
async fn append(bench: &Bench, (ino, handle): File, max: u64) -> u64 {
    for count in 0..max {
        if let Err(error) = bench.write(ino, handle, bench.attr(ino).await.size, &[1; PIECE as usize]).await {
            assert_eq!(error, Errno::EDQUOT);
            return count;
        }
        tokio::task::yield_now().await;
    }
    max
}

/// The account after a flush, which must succeed.
async fn stored(bench: &Bench) -> Account {
    bench.vfs.flush_everything().await.expect("every accepted write is stored");
    bench.service.check(bench.volume);
    let Answer::Rows(rows) = bench.service.query(&namespace::rows_of_accounts(bench.volume, &[ANN])) else {
        panic!("no rows")
    };
    namespace::accounts(&rows).expect("an account")[0].1
}

#[tokio::test]
async fn writers_fill_a_quota_exactly_and_no_accepted_write_fails_later() {
    let bench = Bench::with_intents().await;
    limit(&bench, OwnerLimits { inodes: Some(2), ..pieces(50) }).await;
    let files = [create(&bench, "a").await, create(&bench, "b").await].map(|file| file.expect("create"));
    assert_eq!(create(&bench, "c").await, Err(Errno::EDQUOT));
    bench.service.slow.store(true, Ordering::Relaxed);
    assert_eq!(join_all(files.map(|file| append(&bench, file, 99))).await.iter().sum::<u64>(), 50);
    let (ino, handle) = files[0];
    bench.write(ino, handle, 0, &[2; PIECE as usize]).await.expect("overwriting needs no quota");
    let more = Op::Fallocate { ino, handle, mode: FallocateMode::Allocate, offset: 99 * PIECE, len: 1 };
    assert_eq!(bench.run(more).await, Err(Errno::EDQUOT));
    assert_eq!(stored(&bench).await.bytes.used, 50 * PIECE);
    assert_eq!(append(&bench, bench.create("of root").await, 60).await, 60);
}

#[tokio::test]
async fn buffered_writes_outlast_the_grace_period_and_a_lower_limit() {
    let bench = Bench::with_intents().await;
    limit(&bench, OwnerLimits { soft_bytes: Some(PIECE), grace_seconds: Some(3600), ..pieces(50) }).await;
    let file = create(&bench, "a").await.expect("create");
    assert_eq!(append(&bench, file, 2).await, 2);
    assert!(stored(&bench).await.bytes.over_since.is_some());
    assert_eq!(append(&bench, file, 3).await, 3);
    bench.clock.advance(Duration::from_secs(3601));
    assert_eq!(append(&bench, file, 1).await, 0);
    limit(&bench, OwnerLimits { soft_bytes: Some(u64::MAX), ..pieces(50) }).await;
    assert_eq!(append(&bench, file, 4).await, 4);
    limit(&bench, pieces(1)).await;
    assert_eq!((append(&bench, file, 1).await, stored(&bench).await.bytes.used), (0, 9 * PIECE));
}

#[tokio::test]
async fn chown_counts_the_buffered_writes_of_the_file_and_of_its_new_owner() {
    let bench = Bench::with_intents().await;
    limit(&bench, pieces(10)).await;
    let (own, gift) = (create(&bench, "a").await.expect("create"), bench.create("gift").await);
    let chown = |ino, uid| bench.set(ino, SetAttr { uid: Some(uid), ..SetAttr::default() });
    assert_eq!((append(&bench, own, 6).await, append(&bench, gift, 5).await), (6, 5));
    assert_eq!(chown(gift.0, ANN.id).await, Err(Errno::EDQUOT));
    chown(own.0, 0).await.expect("root has no quota");
    chown(gift.0, ANN.id).await.expect("there is room now");
    assert_eq!((append(&bench, gift, 99).await, stored(&bench).await.bytes.used), (5, 10 * PIECE));
}

#[tokio::test]
async fn writes_that_are_recovered_from_the_arena_or_the_intent_log_count() {
    let bench = Bench::with_intents().await;
    limit(&bench, pieces(3)).await;
    let (ino, handle) = create(&bench, "a").await.expect("create");
    append(&bench, (ino, handle), 2).await;
    assert!(bench.arena.record_count() > 0, "the writes are only in the arena");
    let (mut bench, _) = bench.taken_over().await;
    assert_eq!(append(&bench, (ino, handle), 9).await, 1);

    limit(&bench, pieces(6)).await;
    append(&bench, (ino, handle), 1).await;
    bench.fsync(ino, handle).await.expect("fsync");
    assert!(bench.arena.record_count() > 0, "the synced write is only in the intent log");
    bench.power_cut().await;
    assert_eq!(append(&bench, (ino, bench.open(ino).await), 9).await, 2);
    assert_eq!(stored(&bench).await.bytes.used, 6 * PIECE);
}

#[tokio::test]
async fn a_count_continues_after_a_power_cut() {
    let mut bench = Bench::with_intents().await;
    for name in ["a", "b", "c"] {
        append(&bench, create(&bench, name).await.expect("create"), 2).await;
    }
    bench.vfs.change_quota(Command::OwnerQuota(ANN, Some(pieces(7)))).await.expect("a quota");
    assert_eq!(bench.vfs.call(Command::CountQuota { steps: 2 }).await, Ok(Reply::Left(1)));
    assert_eq!(stored(&bench).await.inodes.used, 1);
    bench.power_cut().await;
    assert_eq!(stored(&bench).await.inodes.used, 3);
    assert_eq!(append(&bench, create(&bench, "d").await.expect("create"), 9).await, 1);
}

#[tokio::test]
async fn nothing_is_logged_below_feature_level_1() {
    let bench = Bench::new().await;
    for (limits, error) in [(Some(pieces(1)), Errno::EOPNOTSUPP), (None, Errno::ENODATA)] {
        assert_eq!(bench.vfs.change_quota(Command::OwnerQuota(ANN, limits)).await, Err(error));
    }
    assert_eq!(bench.service.calls("OwnerQuota"), 0);
}
