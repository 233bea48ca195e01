//! An object store in memory whose requests are slow, lost, or take effect after they have failed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use object::{ObjectError, ObjectFuture, ObjectStore};
use random::Random;
use tokio::time::{Instant, sleep};

use crate::{Counts, locked};

/// The latest that a request takes effect, in milliseconds.
const LATE_MAX: u64 = 8_000;

pub(crate) struct State {
    pub(crate) objects: BTreeMap<String, Arc<Vec<u8>>>,
    random: Random,
    /// The share of requests that meet a fault; `None` for a store that also answers at once.
    pub(crate) fault_percent: Option<u64>,
    pub(crate) away_until: Instant,
    pub(crate) counts: Counts,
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
            counts: Counts::new(),
        };
        Objects(Arc::new(Mutex::new(state)))
    }

    /// The objects of this moment, without faults.
    pub(crate) fn frozen(&self) -> Objects {
        let frozen = Objects::new(0, None);
        locked(&frozen.0).objects = locked(&self.0).objects.clone();
        frozen
    }

    /// How long a request takes, and whether it fails.
    fn fate(&self) -> (Duration, bool) {
        let state = &mut *locked(&self.0);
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
        let delay = {
            let state = &mut *locked(&self.0);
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
                    Some(bytes) => locked(&store.0).objects.insert(name, Arc::new(bytes)),
                    None => locked(&store.0).objects.remove(&name),
                };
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
        let ((time, fails), found) = (self.fate(), locked(&self.0).objects.get(name).cloned());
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
