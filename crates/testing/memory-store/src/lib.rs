//! An object store in memory, for tests of volume backups.
//!
//! It never sleeps and needs no runtime. Each request yields once before it is served, so concurrent users interleave. A request
//! that is dropped before that has no effect. Unlike a real store, it repeats no request.
//!
//! | module | has |
//! |---|---|
//! | `bucket` | versions, delete markers, locks and the quota |
//! | `client` | the faults, rights and counters of one user |

mod bucket;
mod client;

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use clock::{Clock, SimClock};
use object::{
    BackupStore, Behavior, Cursor, DefaultRetention, Depth, Lifecycle, ObjectError, ObjectFuture,
    ObjectStore, Page,
};
use parking_lot::Mutex;
use random::Random;
use types::Nanos;

use bucket::Bucket;
pub use bucket::Kind;
pub use client::{Action, Counts, Fault, Request};
use client::{Client, Faults, unavailable};

/// A client of a bucket in memory. Its clones are the same client.
#[derive(Clone)]
pub struct MemoryStore {
    bucket: Arc<Mutex<Bucket>>,
    client: Arc<Mutex<Client>>,
    clock: SimClock,
}

impl MemoryStore {
    /// An empty bucket, whose upload times and locks follow `clock`.
    pub fn new(kind: Kind, clock: SimClock) -> MemoryStore {
        MemoryStore { bucket: Arc::new(Mutex::new(Bucket::new(kind))), client: Arc::default(), clock }
    }

    /// This client as a trait object.
    pub fn shared(&self) -> Arc<dyn BackupStore> {
        Arc::new(self.clone())
    }

    /// Another client of the same bucket, with its own faults, rights and counters.
    pub fn client(&self) -> MemoryStore {
        MemoryStore { client: Arc::default(), ..self.clone() }
    }

    /// A new client of a copy of the bucket. The clock is shared.
    pub fn copy(&self) -> MemoryStore {
        MemoryStore { bucket: Arc::new(Mutex::new(self.bucket.lock().clone())), ..self.client() }
    }

    /// Makes one request fail, after so many others.
    pub fn fail_at(&self, requests: u64, fault: Fault) {
        self.client.lock().faults = Faults::After { requests, fault, is_final: false };
    }

    /// The same, and all later requests fail without effect, as if the process had been killed.
    pub fn fail_from(&self, requests: u64, fault: Fault) {
        self.client.lock().faults = Faults::After { requests, fault, is_final: true };
    }

    /// Makes a share of the requests fail, half of them after they have taken effect.
    pub fn fail_randomly(&self, seed: u64, percent: u64) {
        self.client.lock().faults = Faults::Random(Random::new(seed), percent);
    }

    /// Makes all requests fail without effect until the clock has advanced by `span`.
    pub fn fail_for(&self, span: Duration) {
        self.client.lock().faults = Faults::Until(Nanos(self.clock.now().0 + span.as_nanos() as i64));
    }

    /// Lets this client list only current objects.
    pub fn deny_version_listings(&self) {
        self.client.lock().are_versions_denied = true;
    }

    /// Ends this client's faults, and completes its listings again.
    pub fn heal(&self) {
        let mut client = self.client.lock();
        (client.faults, client.hidden) = (Faults::None, None);
    }

    /// Denies all changes by this client, or allows them again.
    pub fn set_read_only(&self, is_read_only: bool) {
        self.client.lock().is_read_only = is_read_only;
    }

    /// Leaves these names out of this client's listings, without an error.
    pub fn hide_from_listings(&self, is_hidden: impl Fn(&str) -> bool + Send + Sync + 'static) {
        self.client.lock().hidden = Some(Arc::new(is_hidden));
    }

    /// Sets the most entries on a page of this client's listings. The default is 1,000.
    pub fn set_page_size(&self, entries: usize) {
        self.client.lock().page_size = Some(entries.max(1));
    }

    /// Limits the bytes of all versions in the bucket.
    pub fn set_quota(&self, bytes: Option<u64>) {
        self.bucket.lock().quota = bytes;
    }

    /// Makes the bucket report a lifecycle rule that deletes current objects. The rule has no effect.
    pub fn add_harmful_rule(&self, name: &str) {
        self.bucket.lock().harmful_rules.push(name.into());
    }

    /// Makes the bucket report a default retention, which has no effect.
    pub fn set_default_retention(&self, retention: DefaultRetention) {
        self.bucket.lock().default_retention = Some(retention);
    }

    /// Denies shorter locks, as a bucket policy can.
    pub fn set_least_lock(&self, span: Duration) {
        self.bucket.lock().least_lock = span;
    }

    /// Moves all versions of an existing object to an archive, or back.
    pub fn set_archived(&self, name: &str, is_archived: bool) {
        let mut bucket = self.bucket.lock();
        for stored in bucket.objects.get_mut(name).expect("the object exists") {
            stored.is_archived = is_archived;
        }
    }

    /// Does what a lifecycle rule for noncurrent versions does once its days have passed.
    pub fn expire_noncurrent(&self) {
        self.bucket.lock().expire_noncurrent(self.clock.now());
    }

    /// Calls `hook` before each request of this client. It may use the store.
    pub fn before_request(&self, hook: impl FnMut(&Request) + Send + 'static) {
        self.client.lock().hook = Some(Box::new(hook));
    }

    /// What this client has sent.
    pub fn counts(&self) -> Counts {
        self.client.lock().counts
    }

    /// The same, and starts counting again.
    pub fn take_counts(&self) -> Counts {
        std::mem::take(&mut self.client.lock().counts)
    }

    /// The names that have a version or a delete marker, in order.
    pub fn names(&self) -> Vec<String> {
        self.bucket.lock().objects.keys().cloned().collect()
    }

    /// The bytes of all versions.
    pub fn usage(&self) -> u64 {
        self.bucket.lock().usage()
    }

    /// Removes all versions of an existing object, even locked ones.
    pub fn lose(&self, name: &str) {
        self.bucket.lock().objects.remove(name).expect("the object exists");
    }

    /// Flips one bit in all versions of an existing object. The offset wraps around.
    pub fn flip(&self, name: &str, offset: u64) {
        let mut bucket = self.bucket.lock();
        let versions = bucket.objects.get_mut(name).expect("the object exists");
        for bytes in versions.iter_mut().filter_map(|stored| stored.bytes.as_mut()) {
            let at = offset as usize % bytes.len();
            Arc::make_mut(bytes)[at] ^= 1;
        }
    }

    /// Overwrites every object with other bytes of the same length, and then deletes it with a plain DELETE.
    pub fn overwrite_and_delete_all(&self) {
        let (mut bucket, now) = (self.bucket.lock(), self.clock.now());
        for (name, versions) in bucket.objects.clone() {
            bucket.add(&name, Some(vec![b'x'; versions[0].size() as usize]), None, now);
            bucket.add(&name, None, None, now);
        }
    }

    /// Serves one request. `effect` gets the bucket, the object's name and the time.
    fn serve<T: Send + 'static>(
        &self,
        action: Action,
        name: &str,
        effect: impl FnOnce(&mut Bucket, &str, Nanos) -> Result<T, ObjectError> + Send + 'static,
    ) -> ObjectFuture<T> {
        let (store, request) = (self.clone(), Request { action, name: name.into() });
        Box::pin(async move {
            yield_once().await;
            // The hook runs without the lock, because it may use this client.
            let hook = store.client.lock().hook.take();
            if let Some(mut hook) = hook {
                hook(&request);
                store.client.lock().hook.get_or_insert(hook);
            }
            let is_answer_lost = store.client.lock().admit(action, store.clock.now())?;
            let answer = effect(&mut store.bucket.lock(), &request.name, store.clock.now());
            if is_answer_lost { Err(unavailable()) } else { answer }
        })
    }

    fn download(&self, name: &str, id: Option<String>, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>> {
        let client = Arc::clone(&self.client);
        self.serve(Action::Get, name, move |bucket, name, _| {
            let bytes = bucket.get(name, id.as_deref(), range)?;
            client.lock().counts.bytes_read += bytes.len() as u64;
            Ok(bytes)
        })
    }
}

async fn yield_once() {
    let mut has_yielded = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

impl ObjectStore for MemoryStore {
    fn location(&self) -> String {
        "s3://memory".into()
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>> {
        self.download(name, None, range)
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> ObjectFuture<()> {
        self.put_locked(name, bytes, None)
    }

    fn delete(&self, name: &str) -> ObjectFuture<()> {
        self.serve(Action::Delete, name, |bucket, name, now| {
            bucket.add(name, None, None, now);
            Ok(())
        })
    }

    fn behavior(&self, scratch: &str) -> ObjectFuture<Behavior> {
        self.serve(Action::Settings, scratch, |bucket, _, _| {
            let lifecycle = Lifecycle { harmful_rules: bucket.harmful_rules.clone(), ..Lifecycle::default() };
            Ok(Behavior {
                checks_uploads: Some(true),
                is_versioned: Some(bucket.is_versioned()),
                lifecycle: Some(lifecycle),
            })
        })
    }
}

impl BackupStore for MemoryStore {
    fn list_page(&self, prefix: &str, depth: Depth, after: Option<Cursor>) -> ObjectFuture<Page> {
        let client = Arc::clone(&self.client);
        self.serve(Action::List, prefix, move |bucket, prefix, _| {
            let (hidden, limit, are_versions_denied) = {
                let client = client.lock();
                (client.hidden.clone(), client.page_size.unwrap_or(1_000), client.are_versions_denied)
            };
            let is_deleted =
                |name: &str| bucket.objects[name].last().is_some_and(|last| last.bytes.is_none());
            let mut page = bucket.list(prefix, depth, after, limit, &|name| {
                hidden.as_ref().is_some_and(|hidden| hidden(name)) || are_versions_denied && is_deleted(name)
            });
            if are_versions_denied {
                page.listing.versions.dedup_by(|older, newer| older.name == newer.name);
                page.listing.versions.iter_mut().for_each(|version| version.id = None);
                page.listing.are_versions_denied = true;
            }
            Ok(page)
        })
    }

    fn get_version(&self, name: &str, id: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>> {
        self.download(name, Some(id.into()), range)
    }

    fn upload(&self, name: &str, bytes: Bytes, until: Option<Nanos>) -> ObjectFuture<()> {
        self.client.lock().counts.bytes_written += bytes.len() as u64;
        self.serve(Action::Put, name, move |bucket, name, now| bucket.put(name, bytes.into(), until, now))
    }

    fn delete_version(&self, name: &str, id: &str) -> ObjectFuture<()> {
        let id = id.to_owned();
        self.serve(Action::Delete, name, move |bucket, name, now| bucket.delete_version(name, &id, now))
    }

    fn locked_until(&self, name: &str, id: &str) -> ObjectFuture<Option<Nanos>> {
        let id = id.to_owned();
        self.serve(Action::ReadLock, name, move |bucket, name, _| bucket.locked_until(name, &id))
    }

    fn extend_lock(&self, name: &str, id: &str, until: Nanos) -> ObjectFuture<()> {
        let id = id.to_owned();
        self.serve(Action::ExtendLock, name, move |bucket, name, now| {
            bucket.extend_lock(name, &id, until, now)
        })
    }

    fn has_object_lock(&self) -> ObjectFuture<Option<bool>> {
        self.serve(Action::Settings, "", |bucket, _, _| Ok(Some(bucket.kind == Kind::Locking)))
    }

    fn default_retention(&self) -> ObjectFuture<Option<DefaultRetention>> {
        self.serve(Action::Settings, "", |bucket, _, _| Ok(bucket.default_retention))
    }
}
