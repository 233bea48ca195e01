//! Repeats the requests of long work through an outage of the store.
//!
//! A store gives a request up after a few seconds, so that a wrong setting gets a quick error. A backup or an extraction would then
//! lose its uploads or downloads at each hiccup. So once a repository is open, which proves the settings, long work waits instead.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ::bytes::Bytes;
use clock::Clock;
use object::{
    BackupStore, Behavior, Cursor, DefaultRetention, Depth, ObjectError, ObjectFuture, ObjectStore, Page,
};
use parking_lot::Mutex;
use types::{Backoff, Nanos};

const PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

/// How long one piece of work waits for its store, and what its requests are doing.
pub struct Patience {
    clock: Arc<dyn Clock>,
    limit: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    activity: Activity,
    /// When the first request failed after the last answer, and when the latest did.
    failures: Option<(Duration, Duration)>,
}

/// What the requests of a piece of work are doing.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Activity {
    /// Those that have begun.
    pub begun: u64,
    /// Those that have not ended.
    pub pending: u64,
    /// Why the store is being waited for.
    pub outage: Option<String>,
}

/// A request that counts as pending until this is dropped.
struct Pending(Arc<Patience>);

impl Drop for Pending {
    fn drop(&mut self) {
        let activity = &mut self.0.state.lock().activity;
        activity.pending -= 1;
        if activity.pending == 0 {
            activity.outage = None;
        }
    }
}

impl Patience {
    /// The limit for work that nobody is waiting for interactively.
    pub const LONG: Duration = Duration::from_secs(15 * 60);

    /// Requests fail once they, or all requests together, have failed for `limit`.
    pub fn new(clock: Arc<dyn Clock>, limit: Duration) -> Arc<Patience> {
        Arc::new(Patience { clock, limit, state: Mutex::default() })
    }

    /// What the requests are doing now.
    pub fn activity(&self) -> Activity {
        self.state.lock().activity.clone()
    }

    fn begin(self: &Arc<Self>) -> Pending {
        let activity = &mut self.state.lock().activity;
        (activity.begun, activity.pending) = (activity.begun + 1, activity.pending + 1);
        Pending(Arc::clone(self))
    }

    fn note_answer(&self) {
        let mut state = self.state.lock();
        (state.failures, state.activity.outage) = (None, None);
    }

    /// Notes a failure of a request that first failed at `since`, and returns whether to repeat it. After a long outage, the requests
    /// that clean up must not wait as long again.
    fn note_failure(&self, since: Duration, why: &str) -> bool {
        let (now, mut state) = (self.clock.elapsed(), self.state.lock());
        let continued = state.failures.filter(|(_, latest)| now < *latest + self.limit);
        let first = continued.map_or(now, |(first, _)| first);
        (state.failures, state.activity.outage) = (Some((first, now)), Some(why.to_owned()));
        now < first.min(since) + self.limit
    }
}

/// A store whose requests are repeated.
pub(crate) struct PatientStore {
    pub(crate) store: Arc<dyn BackupStore>,
    pub(crate) patience: Arc<Patience>,
}

impl PatientStore {
    fn repeat<T: Send + 'static>(
        &self,
        name: &str,
        attempt: impl Fn(&dyn BackupStore, &str) -> ObjectFuture<T> + Send + 'static,
    ) -> ObjectFuture<T> {
        let (store, patience, name) = (Arc::clone(&self.store), Arc::clone(&self.patience), name.to_owned());
        Box::pin(async move {
            let (_pending, mut pauses, mut since) = (patience.begin(), PAUSES, None);
            loop {
                let request = attempt(store.as_ref(), &name);
                match request.await {
                    Err(ObjectError::Unavailable(why)) => {
                        if !patience.note_failure(*since.get_or_insert(patience.clock.elapsed()), &why) {
                            return Err(ObjectError::Unavailable(why));
                        }
                    }
                    answer => {
                        patience.note_answer();
                        return answer;
                    }
                }
                patience.clock.sleep(pauses.next_pause()).await;
            }
        })
    }
}

impl ObjectStore for PatientStore {
    fn location(&self) -> String {
        self.store.location()
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>> {
        self.repeat(name, move |store, name| store.get(name, range.clone()))
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> ObjectFuture<()> {
        self.put_locked(name, bytes, None)
    }

    fn replace(&self, name: &str, bytes: Vec<u8>) -> ObjectFuture<()> {
        self.store.replace(name, bytes)
    }

    fn delete(&self, name: &str) -> ObjectFuture<()> {
        self.repeat(name, |store, name| store.delete(name))
    }

    fn behavior(&self, scratch: &str) -> ObjectFuture<Behavior> {
        self.store.behavior(scratch)
    }
}

impl BackupStore for PatientStore {
    fn list_page(&self, prefix: &str, depth: Depth, after: Option<Cursor>) -> ObjectFuture<Page> {
        self.repeat(prefix, move |store, prefix| store.list_page(prefix, depth, after.clone()))
    }

    fn get_version(&self, name: &str, id: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>> {
        let id = id.to_owned();
        self.repeat(name, move |store, name| store.get_version(name, &id, range.clone()))
    }

    fn upload(&self, name: &str, bytes: Bytes, until: Option<Nanos>) -> ObjectFuture<()> {
        self.repeat(name, move |store, name| store.upload(name, bytes.clone(), until))
    }

    fn delete_version(&self, name: &str, id: &str) -> ObjectFuture<()> {
        let id = id.to_owned();
        self.repeat(name, move |store, name| store.delete_version(name, &id))
    }

    fn locked_until(&self, name: &str, id: &str) -> ObjectFuture<Option<Nanos>> {
        let id = id.to_owned();
        self.repeat(name, move |store, name| store.locked_until(name, &id))
    }

    fn extend_lock(&self, name: &str, id: &str, until: Nanos) -> ObjectFuture<()> {
        let id = id.to_owned();
        self.repeat(name, move |store, name| store.extend_lock(name, &id, until))
    }

    fn has_object_lock(&self) -> ObjectFuture<Option<bool>> {
        self.store.has_object_lock()
    }

    fn default_retention(&self) -> ObjectFuture<Option<DefaultRetention>> {
        self.store.default_retention()
    }
}
