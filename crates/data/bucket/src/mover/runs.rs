//! GETs that the reads of adjacent extents share.
//!
//! A client sends one read for each extent, so that each is authorized and verified alone, and names their run in all of them.
//! The first read fetches the run and the others wait for it. A read may also arrive after the GET has ended, so the bytes are
//! kept until all reads of the run have arrived, or for [`LINGER`].

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use clock::Clock;
use device::Bytes;
use object::ObjectError;
use parking_lot::Mutex;
use store::{Reader, STORED_MAX};
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore, watch};
use types::ObjectId;

/// How long a run is kept for reads that have not arrived. Their client may have died.
const LINGER: Duration = Duration::from_secs(2);

/// How long a run waits for memory before its extents are fetched alone. The wait must end: the runs that have the memory may
/// be kept by reads that wait for an extent of this one.
const MEMORY_WAIT: Duration = Duration::from_secs(5);

/// The longest run: a span, and the entry of its last extent.
const RUN_MAX: u64 = Reader::RUN_SPAN as u64 + STORED_MAX as u64 + 16;

/// A blob, and the bytes of a run in it.
type RunKey = (ObjectId, Range<u64>);

/// The runs of a mover.
pub(super) struct Runs {
    /// One permit for each byte of the runs in memory.
    memory: Arc<Semaphore>,
    runs: Mutex<HashMap<RunKey, Weak<Run>>>,
}

/// Adjacent entries of a blob.
pub(super) struct Run {
    range: Range<u64>,
    /// The reads that have not arrived yet.
    expected: watch::Sender<u32>,
    fetched: OnceCell<Result<(Bytes, Option<OwnedSemaphorePermit>), ObjectError>>,
}

impl Runs {
    pub(super) fn new() -> Runs {
        let bytes = budget::sizing().plan.scale(64 << 20, 1 << 30);
        Runs { memory: Arc::new(Semaphore::new(bytes as usize)), runs: Mutex::default() }
    }

    /// Adds the read of `entry` to the run that it names. `None` if it names none, or one that cannot be its own.
    pub(super) fn join(&self, object: ObjectId, entry: &Range<u64>, reader: Reader) -> Option<Arc<Run>> {
        let Reader::InRun { start, end, reads } = reader else { return None };
        let range = u64::from(start)..u64::from(end);
        if range.start > entry.start || range.end < entry.end || range.end - range.start > RUN_MAX {
            return None;
        }
        let mut runs = self.runs.lock();
        let run = runs.get(&(object, range.clone())).and_then(Weak::upgrade).unwrap_or_else(|| {
            let run = Arc::new(Run {
                range: range.clone(),
                expected: watch::Sender::new(0),
                fetched: OnceCell::new(),
            });
            runs.retain(|_, run| run.strong_count() > 0);
            runs.insert((object, range), Arc::downgrade(&run));
            run
        });
        // A further read begins another client's pass over the same run.
        run.expected.send_modify(|left| *left = if *left == 0 { reads } else { *left }.saturating_sub(1));
        Some(run)
    }

    /// The unverified bytes of `entry`, which has joined `run`. The first caller fetches the run with `get`.
    pub(super) async fn entry<F: Future<Output = Result<Vec<u8>, ObjectError>>>(
        &self,
        run: &Arc<Run>,
        entry: Range<u64>,
        clock: &dyn Clock,
        get: impl FnOnce(Range<u64>) -> F,
    ) -> Result<Bytes, ObjectError> {
        let len = run.range.end - run.range.start;
        let fetch = || async {
            let permit = tokio::select! {
                biased;
                // Both waits are cancel safe: neither changes anything.
                permit = Arc::clone(&self.memory).acquire_many_owned(len as u32) => permit.ok(),
                () = async { clock.sleep(MEMORY_WAIT).await } => {
                    return Err(ObjectError::Unreadable("there is no memory for the run".into()));
                }
            };
            let bytes = get(run.range.clone()).await?;
            if bytes.len() as u64 != len {
                return Err(ObjectError::Unreadable("the store has returned another range".into()));
            }
            if *run.expected.borrow() > 0 {
                tokio::spawn(linger(Arc::clone(run), clock.sleep(LINGER)));
            }
            Ok((Bytes::from(bytes), permit))
        };
        let (bytes, _) = run.fetched.get_or_init(fetch).await.as_ref().map_err(Clone::clone)?;
        Ok(bytes.slice((entry.start - run.range.start) as usize..(entry.end - run.range.start) as usize))
    }
}

/// Keeps a run alive until its last read has joined it, or until `timeout`.
async fn linger(run: Arc<Run>, timeout: impl Future<Output = ()>) {
    let mut expected = run.expected.subscribe();
    tokio::select! {
        biased;
        // Both waits are cancel safe: neither changes anything.
        _ = expected.wait_for(|left| *left == 0) => {}
        () = timeout => {}
    }
}
