//! An object store in memory whose requests are slow, lost, or take effect after they have failed. It can also be full,
//! and deny deletions. It notices if a name gets two contents.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use object::{ObjectError, ObjectFuture, ObjectStore};
use parking_lot::Mutex;
use random::Random;
use tokio::time::{Instant, sleep};

use crate::Counts;
use crate::cluster::key;

/// The latest that a request takes effect, in milliseconds.
pub(crate) const LATE_MAX: u64 = 8_000;

/// The limit of a bucket's size.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quota {
    pub(crate) bytes: usize,
    /// Whether a PUT needs room for all its bytes even if it replaces an object.
    pub(crate) is_strict: bool,
    /// Whether it has refused a PUT.
    pub(crate) is_reached: bool,
}

pub(crate) struct State {
    pub(crate) objects: BTreeMap<String, Arc<Vec<u8>>>,
    random: Random,
    /// The share of requests that meet a fault; `None` for a store that also answers at once.
    pub(crate) fault_percent: Option<u64>,
    pub(crate) away_until: Instant,
    pub(crate) quota: Option<Quota>,
    /// Objects whose DELETE is denied.
    pub(crate) held: BTreeSet<String>,
    /// Objects that older roots may lack: the store has lost them, or they were deleted from a full bucket.
    pub(crate) excused: BTreeSet<String>,
    /// What was first sent under each numbered name.
    first: BTreeMap<String, Arc<Vec<u8>>>,
    /// A name under which two contents were sent.
    pub(crate) reused: Option<String>,
    pub(crate) counts: Counts,
}

/// Whether a name is that of a blob or of metadata, whose content must never change.
pub(crate) fn is_numbered(name: &str) -> bool {
    !name.starts_with("owner") && !name.starts_with("root/")
}

impl State {
    /// The bytes of all objects.
    pub(crate) fn usage(&self) -> usize {
        self.objects.values().map(|bytes| bytes.len()).sum()
    }

    fn note_content(&mut self, name: &str, bytes: &Arc<Vec<u8>>) {
        let first = self.first.entry(name.to_owned()).or_insert_with(|| Arc::clone(bytes));
        // The same metadata may be sealed again with another salt.
        let plain = |sealed: &[u8]| key().open(name, sealed.to_vec());
        if first != bytes && plain(first).is_none_or(|first| Some(first) != plain(bytes)) {
            self.reused.get_or_insert_with(|| name.to_owned());
        }
    }

    /// Why the store refuses a PUT of so many bytes, or a DELETE.
    fn refusal(&mut self, name: &str, len: Option<usize>) -> Option<(&'static str, ObjectError)> {
        let Some(len) = len else {
            return self
                .held
                .contains(name)
                .then(|| ("denied DELETEs", ObjectError::Denied("a hold".into())));
        };
        let quota = self.quota?;
        let freed = self.objects.get(name).filter(|_| !quota.is_strict).map_or(0, |old| old.len());
        (len > freed && self.usage() + len - freed > quota.bytes).then(|| {
            self.quota = Some(Quota { is_reached: true, ..quota });
            ("PUTs to a full bucket", ObjectError::Full("over quota".into()))
        })
    }

    fn remove(&mut self, name: String) {
        if self.objects.remove(&name).is_some() && self.quota.is_some_and(|quota| quota.is_reached) {
            self.excused.insert(name);
        }
    }
}

#[derive(Clone)]
pub(crate) struct Objects(pub(crate) Arc<Mutex<State>>);

fn unavailable() -> ObjectError {
    ObjectError::Unavailable("a simulated fault".into())
}

impl Objects {
    pub(crate) fn new(seed: u64, fault_percent: Option<u64>) -> Objects {
        let state = State {
            objects: BTreeMap::new(),
            random: Random::new(seed),
            fault_percent,
            away_until: Instant::now(),
            quota: None,
            held: BTreeSet::new(),
            excused: BTreeSet::new(),
            first: BTreeMap::new(),
            reused: None,
            counts: Counts::new(),
        };
        Objects(Arc::new(Mutex::new(state)))
    }

    /// The objects of this moment, without faults.
    pub(crate) fn frozen(&self) -> Objects {
        let frozen = Objects::new(0, None);
        {
            let (mut to, from) = (frozen.0.lock(), self.0.lock());
            (to.objects, to.held, to.excused) =
                (from.objects.clone(), from.held.clone(), from.excused.clone());
        }
        frozen
    }

    /// The same, but nothing may be missing.
    pub(crate) fn frozen_without_excuses(&self) -> Objects {
        let frozen = self.frozen();
        frozen.0.lock().excused.clear();
        frozen
    }

    pub(crate) fn is_excused(&self, name: &str) -> bool {
        self.0.lock().excused.contains(name)
    }

    pub(crate) fn count(&self, event: &'static str, times: u64) {
        *self.0.lock().counts.entry(event).or_default() += times;
    }

    /// How long a request takes, and whether it fails.
    fn fate(&self) -> (Duration, bool) {
        let state = &mut *self.0.lock();
        let Some(percent) = state.fault_percent else { return (Duration::ZERO, false) };
        let longest = state.random.pick(&[20, 20, 20, 600]);
        (
            Duration::from_millis(state.random.below(longest)),
            state.random.below(100) < percent || Instant::now() < state.away_until,
        )
    }

    /// A PUT, or a DELETE. It takes effect even if its future is dropped.
    fn change(&self, name: &str, bytes: Option<Vec<u8>>) -> ObjectFuture<()> {
        let ((time, fails), name, store) = (self.fate(), name.to_owned(), self.clone());
        let bytes = bytes.map(Arc::new);
        let delay = {
            let state = &mut *self.0.lock();
            if let Some((event, error)) = state.refusal(&name, bytes.as_ref().map(|bytes| bytes.len())) {
                *state.counts.entry(event).or_default() += 1;
                return Box::pin(async move {
                    sleep(time).await;
                    Err(if fails { unavailable() } else { error })
                });
            }
            if let Some(bytes) = bytes.as_ref().filter(|_| is_numbered(&name)) {
                state.note_content(&name, bytes);
            }
            let (event, delay) = match (fails, state.random.percent(50)) {
                (false, _) => (if bytes.is_some() { "PUTs" } else { "DELETEs" }, Some(time / 2)),
                (true, true) => ("late requests", Some(Duration::from_millis(state.random.below(LATE_MAX)))),
                (true, false) => ("lost requests", None),
            };
            *state.counts.entry(event).or_default() += 1;
            delay
        };
        let effect = delay.map(|delay| {
            tokio::spawn(async move {
                sleep(delay).await;
                match bytes {
                    Some(bytes) => _ = store.0.lock().objects.insert(name, bytes),
                    None => store.0.lock().remove(name),
                }
            })
        });
        Box::pin(async move {
            sleep(time).await;
            effect.filter(|_| !fails).ok_or_else(unavailable)?.await.map_err(|_| unavailable())
        })
    }
}

impl ObjectStore for Objects {
    fn location(&self) -> String {
        "s3://simulated".into()
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> ObjectFuture<Vec<u8>> {
        let ((time, fails), found) = (self.fate(), self.0.lock().objects.get(name).cloned());
        Box::pin(async move {
            if !time.is_zero() {
                sleep(time).await;
            }
            let found = if fails { Err(unavailable()) } else { found.ok_or(ObjectError::NotFound) }?;
            let range = range.map_or(0..found.len(), |range| range.start as usize..range.end as usize);
            found.get(range).map(<[u8]>::to_vec).ok_or(ObjectError::Unreadable("it is too short".into()))
        })
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> ObjectFuture<()> {
        self.change(name, Some(bytes))
    }

    fn delete(&self, name: &str) -> ObjectFuture<()> {
        self.change(name, None)
    }
}
