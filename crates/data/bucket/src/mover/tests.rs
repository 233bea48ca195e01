//! Reads through movers, with a store that counts its GETs. Time is paused.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use checksum::{block_crcs, content_crc};
use clock::SystemClock;
use extents::{Access, BadCopy, Extents, Group, Placement, ReadExtentError, bucket_span, checksummed};
use futures_util::future::join_all;
use namespace::ExtentRow;
use object::{ObjectError, ObjectFuture, ObjectStore};
use parking_lot::Mutex;
use store::{BucketError, BucketMover, DiskId, Reader, StoreFuture};
use types::{BlobKey, BlobRef, Codec, ExtentId, GroupId, LayoutId, ObjectId, SessionId, VolumeId};

use super::LocalMover;
use crate::blob;
use crate::objects::Bucket;

const MIB: usize = 1 << 20;
const KEY: BlobKey = BlobKey([1; 32]);

/// A store in which every object has the same content.
#[derive(Default)]
struct Store {
    blob: Mutex<Vec<u8>>,
    /// The length of each GET.
    gets: Mutex<Vec<u64>>,
}

impl ObjectStore for Store {
    fn location(&self) -> String {
        "memory".into()
    }

    fn get(&self, _: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>> {
        let range = range.expect("a mover reads ranges");
        self.gets.lock().push(range.end - range.start);
        let bytes = self.blob.lock().get(range.start as usize..range.end as usize).map(<[u8]>::to_vec);
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(20)).await;
            bytes.ok_or(ObjectError::Unreadable("too short".into()))
        })
    }

    fn put(&self, _: &str, _: Vec<u8>) -> ObjectFuture<()> {
        unreachable!("the tests only read")
    }

    fn delete(&self, _: &str) -> ObjectFuture<()> {
        unreachable!("the tests only read")
    }
}

/// Three agents, and one blob.
struct Cluster {
    store: Arc<Store>,
    movers: Vec<Arc<dyn BucketMover>>,
    extents: Vec<(ExtentRow, Vec<u8>)>,
}

impl Placement for Cluster {
    fn groups(&self) -> Arc<Vec<Group>> {
        Arc::default()
    }

    fn changed(&self, _: &Arc<Vec<Group>>) -> StoreFuture<bool> {
        Box::pin(std::future::ready(false))
    }

    fn lost(&self, _: Vec<DiskId>) -> StoreFuture<()> {
        Box::pin(std::future::ready(()))
    }

    fn bad_copy(&self, _: BadCopy) {}

    fn movers(&self) -> Option<Vec<(DiskId, Arc<dyn BucketMover>)>> {
        Some((1..).map(|number| DiskId([number; 16])).zip(self.movers.clone()).take(3).collect())
    }
}

impl Cluster {
    /// The blob is encrypted, and the agents have its key.
    fn new(count: u64, len: usize) -> Arc<Cluster> {
        let cluster = Cluster::just_started(count, len, Some(KEY));
        for mover in &cluster.movers {
            drop(mover.report(&[KEY]));
        }
        cluster
    }

    /// The agents have no keys.
    fn just_started(count: u64, len: usize, key: Option<BlobKey>) -> Arc<Cluster> {
        let extent = |counter| {
            let bytes = random::content(counter, len);
            let row = ExtentRow {
                id: ExtentId { volume: VolumeId(1), session: SessionId(1), counter },
                group: GroupId(0),
                layout: LayoutId(0),
                codec: Codec::PLAIN,
                plain_len: len as u32,
                stored_len: len as u32,
                content_crc: content_crc(&block_crcs(&bytes)),
                blob: None,
                packed: None,
            };
            (row, bytes)
        };
        let mut extents: Vec<_> = (1..=count).map(extent).collect();
        let listed: Vec<_> = extents.iter().map(|(row, _)| checksummed(row)).collect();
        let mut builder = blob::Builder::new(ObjectId(1), key, &listed);
        for ((row, bytes), (_, offset)) in extents.iter_mut().zip(blob::layout(&listed).0) {
            builder.add(&checksummed(row), bytes);
            row.blob = Some(BlobRef { object: ObjectId(1), offset });
        }
        let store = Arc::new(Store { blob: Mutex::new(builder.finish()), ..Store::default() });
        let mover = |_| {
            let bucket = Bucket { store: store.clone(), cluster: uuid::Uuid::nil() };
            Arc::new(LocalMover::new(bucket, None, Arc::new(SystemClock::new()))) as _
        };
        Arc::new(Cluster { movers: (0..3).map(mover).collect(), store, extents })
    }

    /// Reads whole extents with one call, and returns whether each was right.
    async fn read(self: &Arc<Self>, extents: &[(ExtentRow, Vec<u8>)]) -> Vec<Result<bool, ReadExtentError>> {
        let reader = Extents::new(VolumeId(1), SessionId(2), 1, self.clone(), None);
        let ranges: Vec<_> = extents.iter().map(|(row, _)| (*row, 0..row.plain_len)).collect();
        let reads = reader.read_ranges(&ranges, Access::Stream).await;
        reads.into_iter().zip(extents).map(|(read, (_, bytes))| Ok(read? == *bytes)).collect()
    }

    /// Reads an extent from the first mover, as part of a run.
    async fn read_in(&self, at: usize, run: Reader) -> Result<bool, BucketError> {
        let (row, bytes) = &self.extents[at];
        let read = self.movers[0].read(checksummed(row), row.blob.expect("a place"), 0..row.stored_len, run);
        Ok(read.await? == *bytes)
    }

    fn take_gets(&self) -> Vec<u64> {
        std::mem::take(&mut self.store.gets.lock())
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_takes_one_get_for_each_span_and_fetches_no_byte_twice() {
    let cluster = Cluster::new(32, MIB);
    let spans = cluster.extents.chunk_by(|(a, _), (b, _)| bucket_span(a) == bucket_span(b));
    let began = tokio::time::Instant::now();
    let reads = join_all(spans.map(|span| cluster.read(span))).await.concat();
    assert_eq!(reads, vec![Ok(true); 32]);
    assert_eq!(cluster.take_gets(), [8 * (MIB as u64 + 16); 4], "128 GETs for each GiB");
    assert!(began.elapsed() < Duration::from_millis(40), "the runs are in flight together");

    let scattered: Vec<_> = [3, 0, 1].map(|at| cluster.extents[at].clone()).into();
    assert_eq!(cluster.read(&scattered).await, vec![Ok(true); 3]);
    assert_eq!(cluster.take_gets(), [1, 2].map(|count| count * (MIB as u64 + 16)), "a gap is not fetched");
}

#[tokio::test(start_paused = true)]
async fn each_extent_of_a_run_is_verified_alone() {
    let cluster = Cluster::new(4, 5_000);
    cluster.store.blob.lock()[6_000] ^= 1;
    let mut extents = cluster.extents.clone();
    // A client names the place and the checksum of another volume's extent.
    extents[2].0.id.volume = VolumeId(2);
    let reads = cluster.read(&extents).await;
    assert_eq!(
        reads.iter().map(|read| read.clone().ok()).collect::<Vec<_>>(),
        [Some(true), None, None, Some(true)]
    );
}

#[tokio::test(start_paused = true)]
async fn a_run_is_kept_for_its_late_reads_but_not_for_long() {
    let cluster = Cluster::new(2, 5_000);
    let run = Reader::InRun { start: 12, end: 12 + 2 * 5_016, reads: 2 };
    for (pause, gets) in [(1, 1), (3, 2)] {
        assert_eq!(cluster.read_in(0, run).await, Ok(true));
        tokio::time::sleep(Duration::from_secs(pause)).await;
        assert_eq!(cluster.read_in(1, run).await, Ok(true));
        assert_eq!(cluster.take_gets().len(), gets);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_wrong_run_costs_no_read_and_marks_no_blob_as_damaged() {
    let cluster = Cluster::new(2, 5_000);
    for (start, end, reads) in [(13, 9_000, 2), (0, 100, 2), (9_000, 0, 2), (0, u32::MAX, 2), (0, 1 << 20, 0)]
    {
        assert_eq!(cluster.read_in(0, Reader::InRun { start, end, reads }).await, Ok(true));
    }
    assert_eq!(cluster.take_gets(), [5_016, 5_016, 5_016, 5_016, 1 << 20, 5_016]);
    assert_eq!(cluster.movers[0].report(&[]).await.expect("a report").damaged, []);
}

#[tokio::test(start_paused = true)]
async fn overlapping_runs_do_not_wait_for_each_other_forever() {
    let cluster = Cluster::new(9, MIB);
    let run =
        |number: usize| Reader::InRun { start: 12, end: (12 + 8 * (MIB + 16) + number) as u32, reads: 2 };
    // Seven runs take the memory. The eighth waits for it, and is the first to ask for the extent that the others need too.
    let firsts = (0..8).map(|number| (number, run(number)));
    let seconds = (0..7).map(|number| (7, run(number)));
    let reads = join_all(firsts.chain(seconds).map(|(at, run)| cluster.read_in(at, run)));
    let reads = tokio::time::timeout(Duration::from_secs(60), reads).await.expect("no deadlock");
    assert_eq!(reads, vec![Ok(true); 15]);
}

#[tokio::test(start_paused = true)]
async fn an_agent_waits_for_its_keys_and_does_not_forget_them() {
    assert_eq!(Cluster::just_started(1, 5_000, None).read_in(0, Reader::Cluster).await, Ok(true));

    let cluster = Cluster::just_started(1, 5_000, Some(KEY));
    let read = cluster.read_in(0, Reader::Cluster).await;
    assert!(matches!(read, Err(BucketError::Unavailable(_))), "{read:?}");
    let send_keys = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.movers[0].report(&[KEY]).await.expect("a report").damaged
    };
    let (read, damaged) = tokio::join!(cluster.read_in(0, Reader::Cluster), send_keys);
    assert_eq!((read, damaged), (Ok(true), Vec::new()));

    cluster.movers[0].report(&[BlobKey([2; 32])]).await.expect("a report");
    assert_eq!(cluster.read_in(0, Reader::Cluster).await, Ok(true));
}
