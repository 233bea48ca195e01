//! Writes to a file that is open with `O_DIRECT` and `O_DSYNC`, which the kernel sends in parallel and without an fsync.

use futures_util::future::{join, join_all};
use namespace::XattrMode;
use types::{Errno, Ino};

use super::bench::{Bench, READ_WRITE};
use crate::{Handle, Op, OpenFlags, Outcome, WriteFlags};

const PAGE: u32 = 4096;

async fn opened(bench: &Bench) -> (Ino, Handle) {
    let (ino, handle) = bench.create("file").await;
    bench.write(ino, handle, 0, &vec![0; 16 * PAGE as usize]).await.expect("write");
    bench.vfs.flush_everything().await.expect("flushed");
    (ino, bench.open_as(ino, OpenFlags { direct: true, sync: true, ..READ_WRITE }).await)
}

async fn write(bench: &Bench, (ino, handle): (Ino, Handle), page: u8) -> Result<Outcome, Errno> {
    let flags = WriteFlags { direct: true, sync: true, ..WriteFlags::default() };
    let (offset, data) = (u64::from(page) * u64::from(PAGE), vec![page; PAGE as usize]);
    bench.run(Op::Write { ino, handle, offset, data, flags }).await
}

/// Runs eight writes while the service holds back its replies, and calls `meanwhile` once all of them wait.
async fn write_in_parallel(
    bench: &Bench,
    file: (Ino, Handle),
    meanwhile: impl FnOnce(),
) -> Vec<Result<Outcome, Errno>> {
    assert_eq!(write(bench, file, 0).await, Ok(Outcome::Written(PAGE)));
    bench.service.silent.send_replace(true);
    let answer = async {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        meanwhile();
        bench.service.silent.send_replace(false);
    };
    join(join_all((1..=8).map(|page| write(bench, file, page))), answer).await.0
}

#[tokio::test(start_paused = true)]
async fn parallel_writes_share_two_round_trips_and_are_durable() {
    let mut bench = Bench::with_intents().await;
    let file = opened(&bench).await;
    let before = bench.service.calls("Journal");
    assert_eq!(write_in_parallel(&bench, file, || ()).await, vec![Ok(Outcome::Written(PAGE)); 8]);
    let round_trips = bench.service.calls("Journal") - before;
    assert!((2..=3).contains(&round_trips), "{round_trips}, including that of the first write");
    bench.power_cut().await;
    let expected: Vec<u8> = (0..=8).flat_map(|page| [page; PAGE as usize]).collect();
    assert!(bench.read(file.0, bench.open(file.0).await, 0, 9 * PAGE).await == Ok(expected));
}

#[tokio::test(start_paused = true)]
async fn a_loss_fails_all_writes_in_flight_or_else_the_next_one() {
    let bench = Bench::with_intents().await;
    let file = opened(&bench).await;
    let lose = || _ = bench.arena.raise_late_error(file.0, Errno::EIO).expect("raised");
    assert_eq!(write_in_parallel(&bench, file, lose).await, vec![Err(Errno::EIO); 8]);
    assert_eq!(write(&bench, file, 1).await, Ok(Outcome::Written(PAGE)));
    lose();
    assert_eq!(write(&bench, file, 1).await, Err(Errno::EIO));
    assert_eq!(write(&bench, file, 1).await, Ok(Outcome::Written(PAGE)));
}

#[tokio::test]
async fn a_write_by_root_removes_capabilities() {
    let bench = Bench::new().await;
    let (file, name) = (opened(&bench).await, || b"security.capability".to_vec());
    for _ in 0..2 {
        let set =
            Op::SetXattr { ino: file.0, name: name(), value: vec![1], mode: XattrMode::Set, in_group: None };
        assert_eq!(bench.run(set).await, Ok(Outcome::Done));
        assert_eq!(write(&bench, file, 1).await, Ok(Outcome::Written(PAGE)));
        assert_eq!(bench.run(Op::GetXattr { ino: file.0, name: name() }).await, Err(Errno::ENODATA));
        assert_eq!(bench.run(Op::ListXattr { ino: file.0 }).await, Ok(Outcome::Names(Vec::new())));
    }
}
