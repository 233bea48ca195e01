//! Moves extents between the disks and the bucket, in a process that has the credentials.

mod runs;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use budget::{FairSemaphore, NO_VOLUME};
use clock::Clock;
use device::Bytes;
use extent_cache::ExtentCache;
use futures_util::{StreamExt, stream};
use heat::{Heat, Temperature};
use object::ObjectError;
use parking_lot::Mutex;
use store::{
    BucketError, BucketMover, Checksummed, FetchError, MoverReport, Origin, ReadError, Reader, StoreFuture,
};
use tokio::sync::{OnceCell, Semaphore, watch};
use types::{BlobKey, BlobRef, ExtentId, ObjectId};

use self::runs::{Run, Runs};
use crate::blob;
use crate::cache::Cache;
use crate::objects::Bucket;

/// The most GETs at a time.
fn gets_max() -> u64 {
    budget::sizing().plan.scale(64, 256)
}

/// The most uploads of a mover at a time. Each holds its blob in memory.
pub(crate) fn uploads_max() -> usize {
    budget::sizing().plan.scale(2, 8) as usize
}

/// A small upload takes only a part of one of those places: one share for each [`SHARE_BYTES`]. More bytes at once would time out
/// on a slow link.
const SHARES: usize = 16;
const SHARE_BYTES: u64 = 64 << 10;

/// Extents that an upload reads from the disks at a time.
const DISK_READS: usize = 4;

/// A read of at least so many bytes is part of a stream. It is cached only when it is repeated, so that a single scan
/// does not fill the cache.
const STREAMED_MIN: usize = 512 << 10;

/// The pause before a read fails as unavailable.
const PAUSE: Duration = Duration::from_millis(500);

/// How long a read waits for the keys after the start of the process. The leader sends them every 2 seconds.
const KEYS_WAIT: Duration = Duration::from_secs(5);

/// The most keys that are kept. The leader's record has room for fewer.
const KEYS_MAX: usize = 1_024;

/// A failed GET is reported for this long, unless another one succeeds.
const RECENT: Duration = Duration::from_secs(30);

/// The most extents whose heat is known, and the most entries of a report.
const HEATS_MAX: usize = 1 << 17;
const REPORTED_MAX: usize = 4_096;

/// The stored bytes of an extent, once a GET has brought them.
type Flight = OnceCell<Result<Bytes, BucketError>>;

/// The mover of this process.
pub struct LocalMover(Arc<Inner>);

struct Inner {
    bucket: Bucket,
    cache: Option<Cache>,
    clock: Arc<dyn Clock>,
    gets: FairSemaphore,
    uploads: Semaphore,
    /// The keys of blobs; none until the leader has sent them.
    keys: watch::Sender<Vec<BlobKey>>,
    /// Concurrent readers of an extent share one request.
    flights: Mutex<HashMap<(ExtentId, BlobRef, u32), Weak<Flight>>>,
    runs: Runs,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    heats: HashMap<ExtentId, Heat>,
    /// The keys of `heats`, the oldest first.
    order: VecDeque<ExtentId>,
    hot: BTreeSet<ExtentId>,
    damaged: BTreeSet<ObjectId>,
    fetched: u64,
    cached: u64,
    error: Option<(Duration, String)>,
}

impl Seen {
    /// Returns whether the extent was read before.
    fn note_read(&mut self, id: ExtentId, now: u64) -> bool {
        let before = self.heats.get(&id).copied();
        let heat = before.unwrap_or(Heat::cold(now)).read(now);
        if before == Some(heat) {
            return true;
        }
        if before.is_none() {
            self.order.push_back(id);
        }
        self.heats.insert(id, heat);
        if self.order.len() > HEATS_MAX {
            self.order.pop_front().map(|oldest| self.heats.remove(&oldest));
        }
        if heat.temperature(now) == Temperature::Hot && self.hot.len() < REPORTED_MAX {
            self.hot.insert(id);
        }
        before.is_some()
    }
}

impl LocalMover {
    /// Creates a mover that keeps what applications read in `cache`.
    pub fn new(bucket: Bucket, cache: Option<ExtentCache>, clock: Arc<dyn Clock>) -> LocalMover {
        let cache = cache.map(Cache::new);
        let timer = Arc::clone(&clock);
        let gets = FairSemaphore::new(gets_max(), move || timer.elapsed());
        let uploads = Semaphore::new(uploads_max() * SHARES);
        LocalMover(Arc::new(Inner {
            bucket,
            cache,
            clock,
            gets,
            uploads,
            keys: watch::Sender::new(Vec::new()),
            flights: Mutex::default(),
            runs: Runs::new(),
            seen: Mutex::default(),
        }))
    }
}

impl Inner {
    /// Sends a GET, and notes whether the store is available.
    async fn request(&self, object: ObjectId, range: Range<u64>) -> Result<Vec<u8>, ObjectError> {
        let _turn = self.gets.acquire(budget::current_volume(), 1).await;
        let got = self.bucket.store.get(&self.bucket.name(object), Some(range)).await;
        self.seen.lock().error = match &got {
            Err(ObjectError::Unavailable(why)) => Some((self.clock.elapsed(), why.clone())),
            _ => None,
        };
        got
    }

    /// Sends a GET for a range that must exist, and reports the blob as damaged if it does not.
    async fn get(&self, object: ObjectId, range: Range<u64>) -> Result<Vec<u8>, BucketError> {
        self.request(object, range).await.map_err(|error| match error {
            ObjectError::Unavailable(why) => BucketError::Unavailable(why),
            error => self.damaged(object, &error.to_string()),
        })
    }

    fn damaged(&self, object: ObjectId, why: &str) -> BucketError {
        let (name, mut seen) = (self.bucket.name(object), self.seen.lock());
        if seen.damaged.len() < REPORTED_MAX && seen.damaged.insert(object) {
            tracing::error!(object = name, why, "a blob in the bucket is missing or damaged");
        }
        BucketError::Lost(format!("{name}: {why}"))
    }

    /// The keys that entries need: none if all are plain. Without keys, an encrypted entry must not count as damaged.
    async fn keys_unless(&self, are_plain: bool) -> Result<Vec<BlobKey>, BucketError> {
        if are_plain {
            return Ok(Vec::new());
        }
        let mut known = self.keys.subscribe();
        tokio::select! {
            biased;
            // Both waits are cancel safe: neither changes anything.
            _ = known.wait_for(|keys| !keys.is_empty()) => {}
            () = async { self.clock.sleep(KEYS_WAIT).await } => {}
        }
        let keys = self.keys.borrow().to_vec();
        match keys.is_empty() {
            true => Err(BucketError::Unavailable(
                "the metadata leader has not sent the keys of the blobs yet".into(),
            )),
            false => Ok(keys),
        }
    }

    /// The stored bytes in an entry; `None` if they are not those of the extent.
    async fn open(
        &self,
        extent: &Checksummed,
        at: BlobRef,
        entry: Bytes,
    ) -> Result<Option<Bytes>, BucketError> {
        let keys = self.keys_unless(blob::is_plain(extent, &entry)).await?;
        Ok(blob::verified(extent, at, &entry, &keys))
    }

    /// The verified bytes of an extent. It is read twice before it counts as damaged.
    async fn fetch(&self, extent: &Checksummed, at: BlobRef) -> Result<Bytes, BucketError> {
        for _ in 0..2 {
            let entry = self.get(at.object, blob::entry(extent, at.offset)).await?;
            if let Some(stored) = self.open(extent, at, entry.into()).await? {
                return Ok(stored);
            }
        }
        Err(self.damaged(at.object, "an extent has a wrong checksum"))
    }

    /// The verified bytes of an extent, from the shared GET of its run. A client has named the run, so only a GET of the extent itself can show damage.
    async fn fetch_in(
        &self,
        run: &Arc<Run>,
        extent: &Checksummed,
        at: BlobRef,
    ) -> Result<Bytes, BucketError> {
        let get = |range| self.request(at.object, range);
        let stored = match self.runs.entry(run, blob::entry(extent, at.offset), &*self.clock, get).await {
            Ok(entry) => self.open(extent, at, entry).await?,
            Err(ObjectError::Unavailable(why)) => return Err(BucketError::Unavailable(why)),
            Err(_) => None,
        };
        match stored {
            Some(stored) => Ok(stored),
            None => self.fetch(extent, at).await,
        }
    }

    /// The verified bytes of an extent that an application reads.
    async fn fetch_and_cache(
        &self,
        extent: &Checksummed,
        at: BlobRef,
        run: Option<&Arc<Run>>,
        is_worth_caching: bool,
    ) -> Result<Bytes, BucketError> {
        let stored = match run {
            Some(run) => self.fetch_in(run, extent, at).await?,
            None => self.fetch(extent, at).await?,
        };
        self.seen.lock().fetched += 1;
        if let Some(cache) = &self.cache {
            cache.fetched(extent, &stored, is_worth_caching);
        }
        Ok(stored)
    }

    fn flight(&self, extent: &Checksummed, at: BlobRef) -> Arc<Flight> {
        let (key, mut flights) = ((extent.id, at, extent.content_crc), self.flights.lock());
        flights.retain(|_, flight| flight.strong_count() > 0);
        let flight = flights.get(&key).and_then(Weak::upgrade).unwrap_or_default();
        flights.insert(key, Arc::downgrade(&flight));
        flight
    }

    async fn read(
        &self,
        extent: Checksummed,
        at: BlobRef,
        range: Range<u32>,
        reader: Reader,
    ) -> Result<Bytes, BucketError> {
        let stored = match reader {
            Reader::Cluster => self.fetch(&extent, at).await,
            Reader::Application | Reader::InRun { .. } => {
                let run = self.runs.join(at.object, &blob::entry(&extent, at.offset), reader);
                let is_repeated = self.seen.lock().note_read(extent.id, self.clock.now().unix_secs());
                if let Some(cache) = &self.cache
                    && let Some(bytes) = cache.read(&extent, range.clone()).await
                {
                    self.seen.lock().cached += 1;
                    return Ok(bytes);
                }
                let is_worth_caching = is_repeated || range.len() < STREAMED_MIN;
                let fetch = || self.fetch_and_cache(&extent, at, run.as_ref(), is_worth_caching);
                self.flight(&extent, at).get_or_init(fetch).await.clone()
            }
        };
        if let Err(BucketError::Unavailable(_)) = stored {
            self.clock.sleep(PAUSE).await;
        }
        let stored = stored?;
        let bytes = stored.get(range.start as usize..range.end as usize);
        let bytes = bytes.ok_or_else(|| BucketError::Lost("the range is outside the extent".into()))?;
        // A small slice must not keep a large buffer in memory.
        Ok(if bytes.len() * 2 > stored.len() {
            stored.slice_ref(bytes)
        } else {
            Bytes::copy_from_slice(bytes)
        })
    }

    /// Reads the stored bytes of one extent from the disks, or of several extents from one blob with one GET. The error of an extent
    /// says whether it may be readable later.
    async fn gather(&self, extents: Vec<(Checksummed, Origin)>) -> Vec<(Checksummed, Result<Bytes, bool>)> {
        let mut places = Vec::new();
        for (extent, origin) in &extents {
            match origin {
                Origin::Bucket(at) => places.push((*extent, *at)),
                Origin::Disks(sources) => {
                    let read = store::assemble(sources, extent.stored_len, Some(extent.content_crc)).await;
                    let read = read.map_err(|error| matches!(error, FetchError::Read(ReadError::Io(_))));
                    return vec![(*extent, read.map(Bytes::from))];
                }
            }
        }
        match self.fetch_together(&places).await {
            Ok(read) => {
                places.iter().zip(read).map(|((extent, _), stored)| (*extent, stored.ok_or(false))).collect()
            }
            Err(error) => {
                let may_return = matches!(error, BucketError::Unavailable(_));
                places.iter().map(|(extent, _)| (*extent, Err(may_return))).collect()
            }
        }
    }

    /// The verified bytes of some extents of one blob, with one GET; `None` for each that is damaged.
    async fn fetch_together(
        &self,
        places: &[(Checksummed, BlobRef)],
    ) -> Result<Vec<Option<Bytes>>, BucketError> {
        let ranges: Vec<Range<u64>> =
            places.iter().map(|(extent, at)| blob::entry(extent, at.offset)).collect();
        let start = ranges.iter().map(|range| range.start).min().unwrap_or(0);
        let end = ranges.iter().map(|range| range.end).max().unwrap_or(0);
        let span = Bytes::from(self.get(places[0].1.object, start..end).await?);
        let mut read = Vec::with_capacity(places.len());
        for ((extent, at), range) in places.iter().zip(&ranges) {
            let entry = span.slice((range.start - start) as usize..(range.end - start) as usize);
            read.push(self.open(extent, *at, entry).await?);
        }
        if read.iter().any(Option::is_none) {
            self.damaged(places[0].1.object, "an extent has a wrong checksum");
        }
        Ok(read)
    }

    async fn upload(
        self: Arc<Self>,
        object: ObjectId,
        key: Option<BlobKey>,
        extents: Vec<(Checksummed, Origin)>,
    ) -> Result<Vec<(ExtentId, bool)>, BucketError> {
        let listed: Vec<_> = extents.iter().map(|(extent, _)| *extent).collect();
        let (_, size) = blob::layout(&listed);
        if size > blob::BYTES_MAX || extents.len() > blob::EXTENTS_MAX {
            return Err(BucketError::Lost("the blob would be too large".into()));
        }
        let _permit = self.uploads.acquire_many(size.div_ceil(SHARE_BYTES).min(SHARES as u64) as u32).await;
        let (mut builder, mut unread) = (blob::Builder::new(object, key, &listed), Vec::new());
        let of_one_blob = |a: &(_, Origin), b: &(_, Origin)| matches!((&a.1, &b.1), (Origin::Bucket(a), Origin::Bucket(b)) if a.object == b.object);
        let reads: Vec<_> =
            extents.chunk_by(of_one_blob).map(|extents| self.gather(extents.to_vec())).collect();
        let has_blobs = extents.iter().any(|(_, origin)| matches!(origin, Origin::Bucket(_)));
        let mut reads = stream::iter(reads).buffered(if has_blobs { 1 } else { DISK_READS });
        while let Some(read) = reads.next().await {
            for (extent, stored) in read {
                match stored {
                    Ok(stored) => builder.add(&extent, &stored),
                    Err(may_return) => unread.push((extent.id, may_return)),
                }
            }
        }
        if !unread.is_empty() {
            return Ok(unread);
        }
        let (bytes, name, store) = (builder.finish(), self.bucket.name(object), &self.bucket.store);
        let footer = bytes[bytes.len() - blob::FOOTER..].to_vec();
        store.put(&name, bytes).await.map_err(|error| match error {
            ObjectError::Full(why) => BucketError::Full(why),
            error => BucketError::Unavailable(error.to_string()),
        })?;
        match store.get(&name, Some(size - footer.len() as u64..size)).await {
            Ok(found) if found == footer => Ok(Vec::new()),
            Err(ObjectError::Unavailable(why)) => Err(BucketError::Unavailable(why)),
            _ => {
                Err(BucketError::Unavailable("the store does not return an object as it was written".into()))
            }
        }
    }
}

impl BucketMover for LocalMover {
    fn read(
        &self,
        extent: Checksummed,
        at: BlobRef,
        range: Range<u32>,
        reader: Reader,
    ) -> StoreFuture<Result<Bytes, BucketError>> {
        let inner = Arc::clone(&self.0);
        let volume = match reader {
            Reader::Cluster => NO_VOLUME,
            Reader::Application | Reader::InRun { .. } => budget::current_volume_or(extent.id.volume),
        };
        let read = Box::pin(async move { inner.read(extent, at, range, reader).await });
        Box::pin(budget::volume_scope(volume, read))
    }

    fn upload(
        &self,
        blob: ObjectId,
        key: Option<BlobKey>,
        extents: Vec<(Checksummed, Origin)>,
    ) -> StoreFuture<Result<Vec<(ExtentId, bool)>, BucketError>> {
        Box::pin(Arc::clone(&self.0).upload(blob, key, extents))
    }

    fn report(&self, keys: &[BlobKey]) -> StoreFuture<Result<MoverReport, BucketError>> {
        // A deposed leader may know fewer keys than its successor.
        self.0.keys.send_modify(|known| {
            known.retain(|key| !keys.contains(key));
            *known = keys.iter().chain(known.iter()).copied().take(KEYS_MAX).collect();
        });
        let (now, seen) = (self.0.clock.elapsed(), &mut *self.0.seen.lock());
        Box::pin(std::future::ready(Ok(MoverReport {
            hot: std::mem::take(&mut seen.hot).into_iter().collect(),
            damaged: std::mem::take(&mut seen.damaged).into_iter().collect(),
            fetched: std::mem::take(&mut seen.fetched),
            cached: std::mem::take(&mut seen.cached),
            error: seen.error.clone().filter(|(at, _)| now < *at + RECENT).map(|(_, why)| why),
        })))
    }
}
