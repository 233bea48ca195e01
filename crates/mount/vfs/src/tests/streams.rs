//! Tests of flushes that seal several batches concurrently.

use std::sync::atomic::Ordering;

use meta_client::CallError;
use types::{EXTENT_MAX, Errno, Ino};

use super::bench::Bench;
use crate::Handle;

const MIB: usize = EXTENT_MAX as usize;

/// Writes 20 MiB, which make three batches. The last one overwrites parts of the first. Returns what the file should contain.
async fn stream(bench: &Bench, ino: Ino, handle: Handle) -> Vec<u8> {
    let mut expected = vec![0; 17 * MIB];
    for number in 0..20 {
        let (at, data) = (number % 17 * MIB, vec![number as u8 + 1; MIB]);
        bench.write(ino, handle, at as u64, &data).await.expect("write");
        expected[at..at + MIB].copy_from_slice(&data);
    }
    expected
}

#[tokio::test]
async fn the_next_batch_is_sealed_before_the_first_is_committed_and_commits_keep_their_order() {
    let mut bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    bench.write(ino, handle, 0, b"inline").await.expect("write");
    bench.write(ino, handle, 30 << 20, b"end").await.expect("write");
    bench.fsync(ino, handle).await.expect("fsync");
    let expected = stream(&bench, ino, handle).await;
    let (fragments, commits) = (bench.store.fragments(), bench.service.calls("Commit"));
    bench.service.slow.store(true, Ordering::Relaxed);
    let overlap = async {
        while bench.service.calls("Commit") == commits {
            tokio::task::yield_now().await;
        }
        bench.store.fragments() - fragments
    };
    let (synced, sealed) = tokio::join!(bench.fsync(ino, handle), overlap);
    assert_eq!((synced, bench.service.calls("Commit") - commits), (Ok(()), 3));
    assert!(sealed >= 16, "only {sealed} extents were sealed before the first commit");
    bench.power_cut().await;
    assert!(bench.read(ino, handle, 0, 17 << 20).await == Ok(expected));
}

#[tokio::test]
async fn a_refused_commit_discards_the_later_batches_and_loses_nothing() {
    let mut bench = Bench::new().await;
    let (ino, handle) = bench.create("file").await;
    bench.write(ino, handle, 8192, b"x").await.expect("write");
    bench.fsync(ino, handle).await.expect("fsync");
    let expected = stream(&bench, ino, handle).await;
    bench.service.refuse(Some(CallError::ReadOnly("full".into())));
    assert_eq!(bench.fsync(ino, handle).await, Err(Errno::ENOSPC));
    assert_eq!(bench.vfs.volume.extents.in_flight(), 0);
    bench.service.refuse(None);
    bench.fsync(ino, handle).await.expect("fsync");
    bench.power_cut().await;
    assert!(bench.read(ino, handle, 0, 17 << 20).await == Ok(expected));
}
