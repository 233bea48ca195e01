//! Reads over cached file maps.

use std::time::Duration;

use namespace::{Answer, Command, ExtentRow, Query, Reply, Segment};
use store::FragmentStore;
use types::Ino;

use super::bench::Bench;
use crate::Handle;

/// A file size that is too large for the first read to fetch the whole file.
const LEN: u32 = 512 << 10;

async fn stored_file(bench: &Bench, name: &str) -> (Ino, Handle, ExtentRow) {
    let (ino, handle) = bench.create(name).await;
    bench.write(ino, handle, 0, &vec![7; LEN as usize]).await.expect("write");
    bench.fsync(ino, handle).await.expect("fsync");
    let query = Query::Map { volume: bench.volume, ino, start: 0, end: 1, max: 1 };
    let Answer::Map { segments, .. } = bench.service.query(&query) else { panic!("no map") };
    (ino, handle, segments[0].data.expect("an extent").0)
}

#[tokio::test(start_paused = true)]
async fn reads_continue_while_the_metadata_service_is_paused() {
    let bench = Bench::new().await;
    let (ino, handle, _) = stored_file(&bench, "file").await;
    assert_eq!(bench.read(ino, handle, 0, 10).await, Ok(vec![7; 10]));
    let misses = bench.vfs.stats().map_misses;
    bench.service.thinks.send_replace(true);
    bench.service.silent.send_replace(true);
    bench.write(ino, handle, 8192, &[8; 4096]).await.expect("write");
    let reads = async {
        // By now the commit of the write and the atime update of the first read are both waiting for the
        // service.
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(bench.read(ino, handle, 8191, 2).await, Ok(vec![7, 8]));
        assert_eq!(bench.read(ino, handle, 40_000, 10).await, Ok(vec![7; 10]));
        assert_eq!(bench.attr(ino).await.size, u64::from(LEN));
    };
    let node = bench.vfs.node(ino);
    tokio::select! {
        read = tokio::time::timeout(Duration::from_secs(60), reads) => read.expect("the reads wait"),
        () = bench.vfs.store_touch(&node) => panic!("the service is not paused"),
    }
    assert_eq!((misses, bench.vfs.stats().map_misses), (1, 1));
}

#[tokio::test]
async fn a_cached_segment_whose_extent_was_freed_is_fetched_again() {
    let bench = Bench::new().await;
    let (ino, handle, old) = stored_file(&bench, "file").await;
    let (.., twin) = stored_file(&bench, "twin").await;
    assert_eq!(bench.read(ino, handle, 0, 10).await, Ok(vec![7; 10]));

    // The session's own calls bypass the cache.
    let segments = |row: ExtentRow| vec![Segment { start: 0, len: LEN, extent: row.id, offset: 0 }];
    let rewrite = Command::Rewrite { ino, from: segments(old), extents: Vec::new(), to: segments(twin) };
    assert!(matches!(bench.vfs.client().session().call(rewrite).await, Ok(Reply::Attr(_))));
    let fragment = extents::Group::numbered(old.group, Vec::new()).fragment(old.id, old.layout, 0);
    bench.store.delete(vec![fragment]).await.expect("deleted");

    for offset in [400_000, 200_000] {
        assert_eq!(bench.read(ino, handle, offset, 10).await, Ok(vec![7; 10]));
        assert_eq!(bench.vfs.stats().map_misses, 2);
    }
}
