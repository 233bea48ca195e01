//! Checks of blobs against a store that fails as each test says. Time is paused.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use checksum::{block_crcs, content_crc};
use clock::SystemClock;
use object::{ObjectError, ObjectFuture, ObjectStore};
use store::Checksummed;
use tokio::time::Instant;
use types::{BlobKey, BlobRef, ExtentId, ObjectId, SessionId, VolumeId};
use uuid::Uuid;

use super::{AT_ONCE, BlobCheck, NeededExtents, UNREADABLE_MAX, WINDOW};
use crate::blob;
use crate::objects::{Bucket, RecoveryPoint};

const DELAY: Duration = Duration::from_millis(50);

/// The failure of a GET, given the name and the number of GETs before it.
type Fault = Box<dyn Fn(&str, usize) -> Option<ObjectError> + Send + Sync>;

/// A store in which every object is the same blob.
struct Store {
    blob: Vec<u8>,
    fault: Fault,
    gets: AtomicUsize,
}

fn empty_blob() -> Vec<u8> {
    blob::Builder::new(ObjectId(0), None, &[]).finish()
}

impl ObjectStore for Store {
    fn location(&self) -> String {
        "memory".into()
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>> {
        let range = range.expect("the check reads ranges");
        let fault = (self.fault)(name, self.gets.fetch_add(1, Relaxed));
        let bytes = self.blob[range.start as usize..range.end as usize].to_vec();
        Box::pin(async move {
            tokio::time::sleep(DELAY).await;
            fault.map_or(Ok(bytes), Err)
        })
    }

    fn put(&self, _: &str, _: Vec<u8>) -> ObjectFuture<()> {
        unreachable!("the check only reads")
    }

    fn delete(&self, _: &str) -> ObjectFuture<()> {
        unreachable!("the check only reads")
    }
}

fn failure() -> ObjectError {
    ObjectError::Unavailable("500".into())
}

fn is_blob(name: &str, number: u64) -> bool {
    name.ends_with(&format!("/{}", ObjectId(number)))
}

fn bucket_of(blob: Vec<u8>, fault: Fault) -> Bucket {
    Bucket { store: Arc::new(Store { blob, fault, gets: AtomicUsize::new(0) }), cluster: Uuid::nil() }
}

/// Also returns the last progress that was reported.
async fn check(count: usize, fault: Fault) -> (BlobCheck, usize) {
    let bucket = bucket_of(empty_blob(), fault);
    let blobs: Vec<_> = (0..count as u64).map(|id| (ObjectId(id), empty_blob().len() as u32)).collect();
    let mut last = 0;
    (BlobCheck::run(&bucket, &blobs, None, &SystemClock::new(), &mut |done| last = done).await, last)
}

#[tokio::test(start_paused = true)]
async fn blobs_are_checked_concurrently() {
    let began = Instant::now();
    assert_eq!(check(4 * AT_ONCE, Box::new(|_, _| None)).await, (BlobCheck::default(), 4 * AT_ONCE));
    assert!(began.elapsed() < 5 * DELAY, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_blob_that_keeps_failing_is_unreadable_but_not_missing() {
    let fault = |name: &str, earlier| match name {
        _ if is_blob(name, 3) => Some(failure()),
        _ if is_blob(name, 4) => Some(ObjectError::Unreadable("archived".into())),
        _ if is_blob(name, 5) => Some(ObjectError::NotFound),
        "owner" => Some(failure()),
        _ => (earlier == 7).then(failure),
    };
    let (found, done) = check(10, Box::new(fault)).await;
    assert_eq!(found.unreadable, [(ObjectId(3), "500".into()), (ObjectId(4), "archived".into())].into());
    assert_eq!((found.missing, found.unchecked, done), ([ObjectId(5)].into(), 0, 10));
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_not_damage() {
    let ends = Instant::now() + Duration::from_secs(60);
    let (found, _) = check(100, Box::new(move |_, _| (Instant::now() < ends).then(failure))).await;
    assert_eq!(found, BlobCheck::default());

    let (found, _) = check(5, Box::new(|_, earlier| (earlier >= 2).then(failure))).await;
    assert_eq!(found, BlobCheck { unchecked: 3, stopped: Some("500".into()), ..BlobCheck::default() });
}

#[tokio::test(start_paused = true)]
async fn the_check_stops_if_no_blob_can_be_read() {
    let (found, _) = check(2 * UNREADABLE_MAX, Box::new(|name, _| (name != "owner").then(failure))).await;
    assert_eq!((found.unreadable.len(), found.unchecked), (UNREADABLE_MAX, UNREADABLE_MAX));
    assert!(found.stopped.is_some());
}

#[tokio::test(start_paused = true)]
async fn a_flipped_bit_costs_exactly_the_needed_extent_that_has_it() {
    const OBJECT: ObjectId = ObjectId(1);
    // The last entry is read with a GET of its own.
    let contents = [100, 100, WINDOW as usize, 100].map(|len| vec![7_u8; len]);
    let extent = |(counter, bytes): (u64, &Vec<u8>)| Checksummed {
        id: ExtentId { volume: VolumeId(1), session: SessionId(1), counter },
        stored_len: bytes.len() as u32,
        content_crc: content_crc(&block_crcs(bytes)),
    };
    let extents: Vec<Checksummed> = (1..).zip(&contents).map(extent).collect();
    let (places, size) = blob::layout(&extents);
    for key in [None, Some(BlobKey([1; 32]))] {
        let mut builder = blob::Builder::new(OBJECT, key, &extents);
        extents.iter().zip(&contents).for_each(|(extent, bytes)| builder.add(extent, bytes));
        let (intact, mut root) = (builder.finish(), RecoveryPoint::default());
        root.blob_keys.add(key.as_slice());
        let mut needed = NeededExtents::new(&root);
        // No file uses extent 1 any more.
        for index in [3, 0, 2] {
            needed.add(extents[index], BlobRef { object: OBJECT, offset: places[index].1 });
        }
        for (index, &(id, offset)) in places.iter().enumerate() {
            let mut flipped = intact.clone();
            flipped[offset as usize + 50] ^= 1;
            let (bucket, blobs) = (bucket_of(flipped, Box::new(|_, _| None)), [(OBJECT, size as u32)]);
            let found =
                BlobCheck::run(&bucket, &blobs, Some(&needed), &SystemClock::new(), &mut |_| ()).await;
            let mut expected = BlobCheck::default();
            if index != 1 {
                expected.corrupt.entry(OBJECT).or_default().insert(id);
            }
            assert_eq!(found, expected, "extent {index} with {key:?}");
        }
    }
}
