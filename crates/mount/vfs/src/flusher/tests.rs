//! Tests the flusher while the flush of one file is stuck.

use std::pin::pin;

use types::Ino;

use crate::tests::bench::Bench;

async fn until_flushed(bench: &Bench, ino: Ino) {
    for _ in 0..100_000 {
        if bench.vfs.arena.summary(ino).is_none() {
            return;
        }
        tokio::task::yield_now().await;
    }
    panic!("inode {} is not flushed", ino.0);
}

#[tokio::test]
async fn a_file_whose_flush_is_stuck_holds_up_no_later_one() {
    let bench = Bench::new().await;
    let (slow, handle) = bench.create("slow").await;
    bench.write(slow, handle, 0, &[1; 100_000]).await.expect("accepted");
    let node = bench.vfs.node(slow);
    let stuck = node.flush.lock().await;
    let mut flusher = pin!(bench.vfs.run_flusher(std::future::pending()));
    let others = async {
        for n in 0..20 {
            let (ino, handle) = bench.create(&format!("file{n}")).await;
            bench.write(ino, handle, 0, &[n; 100_000]).await.expect("accepted");
            bench.release(ino, handle).await;
            until_flushed(&bench, ino).await;
            let handle = bench.open(ino).await;
            assert_eq!(bench.read(ino, handle, 99_998, 10).await.expect("read"), [n; 2]);
        }
        assert!(bench.vfs.arena.summary(slow).is_some());
        drop(stuck);
        until_flushed(&bench, slow).await;
    };
    tokio::select! {
        biased;
        () = &mut flusher => unreachable!("it is never stopped"),
        () = others => {}
    }
}
