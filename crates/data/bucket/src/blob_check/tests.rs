//! Checks of blobs against a store that fails as each test says. Time is paused.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use clock::SystemClock;
use object::{ObjectError, ObjectFuture, ObjectStore};
use tokio::time::Instant;
use types::ObjectId;
use uuid::Uuid;

use super::{AT_ONCE, BlobCheck, UNREADABLE_MAX};
use crate::blob;
use crate::objects::Bucket;

const DELAY: Duration = Duration::from_millis(50);

/// The failure of a GET, given the name and the number of GETs before it.
type Fault = Box<dyn Fn(&str, usize) -> Option<ObjectError> + Send + Sync>;

/// A store in which every object is an empty blob.
struct Store {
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
        Box::pin(async move {
            tokio::time::sleep(DELAY).await;
            fault.map_or(Ok(empty_blob()[range.start as usize..range.end as usize].to_vec()), Err)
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

/// Also returns the last progress that was reported.
async fn check(count: usize, fault: Fault) -> (BlobCheck, usize) {
    let bucket = Bucket { store: Arc::new(Store { fault, gets: AtomicUsize::new(0) }), cluster: Uuid::nil() };
    let blobs: Vec<_> = (0..count as u64).map(|id| (ObjectId(id), empty_blob().len() as u32)).collect();
    let mut last = 0;
    (BlobCheck::run(&bucket, &blobs, &SystemClock::new(), &mut |done| last = done).await, last)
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
