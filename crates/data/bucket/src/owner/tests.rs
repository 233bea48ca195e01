//! Handovers and probes, and a store for the tests of ownership.

use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use codec::RecoveryKey;
use object::{ObjectError, ObjectFuture, ObjectStore};
use parking_lot::Mutex;
use random::Random;
use test_support::settings::histories;
use tokio::time::{Instant, sleep};
use types::Nanos;
use uuid::Uuid;

use super::probe::{self, Liveness, probe_owner};
use super::{CLAIM, OWNER, Owner, Registers, Stamp, hand_over, latest_generation, write};
use crate::{Bucket, RecoveryPoint};

pub(crate) const CLUSTER: Uuid = Uuid::from_u128(1);

/// Follows the paused time of the runtime.
pub(crate) struct Paused(pub(crate) Instant);

impl Clock for Paused {
    fn now(&self) -> Nanos {
        Nanos(self.elapsed().as_nanos() as i64)
    }

    fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }

    fn sleep(&self, span: Duration) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(sleep(span))
    }
}

struct State {
    objects: BTreeMap<String, Vec<u8>>,
    random: Random,
    fault_percent: u64,
    /// Every GET of this object fails.
    broken: Option<&'static str>,
}

/// A store whose requests take a random time. A PUT that fails takes effect later, also if its caller is gone.
#[derive(Clone)]
struct Store(Arc<Mutex<State>>);

pub(crate) fn bucket(seed: u64, fault_percent: u64) -> Bucket {
    with_broken_object(seed, fault_percent, None)
}

fn with_broken_object(seed: u64, fault_percent: u64, broken: Option<&'static str>) -> Bucket {
    let state = State { objects: BTreeMap::new(), random: Random::new(seed), fault_percent, broken };
    Bucket { store: Arc::new(Store(Arc::new(Mutex::new(state)))), cluster: CLUSTER }
}

impl Store {
    /// The time until a request takes effect, and whether it fails.
    fn fate(&self) -> (Duration, bool) {
        let state = &mut *self.0.lock();
        let fails = state.random.percent(state.fault_percent);
        let longest = if fails { 600 } else { state.random.pick(&[4, 4, 40]) };
        (Duration::from_millis(state.random.below(longest)), fails)
    }
}

impl ObjectStore for Store {
    fn location(&self) -> String {
        "s3://test".into()
    }

    fn get(&self, name: &str, _: Option<Range<u64>>) -> ObjectFuture<Vec<u8>> {
        let (store, name, (delay, fails)) = (self.clone(), name.to_owned(), self.fate());
        let is_broken = self.0.lock().broken == Some(name.as_str());
        Box::pin(async move {
            if fails || is_broken {
                return Err(ObjectError::Unavailable("a fault".into()));
            }
            sleep(delay).await;
            store.0.lock().objects.get(&name).cloned().ok_or(ObjectError::NotFound)
        })
    }

    fn put(&self, name: &str, bytes: Vec<u8>) -> ObjectFuture<()> {
        let (store, name, (delay, fails)) = (self.clone(), name.to_owned(), self.fate());
        let effect = tokio::spawn(async move {
            sleep(delay).await;
            store.0.lock().objects.insert(name, bytes);
        });
        Box::pin(async move {
            if fails {
                return Err(ObjectError::Unavailable("a fault".into()));
            }
            effect.await.map_err(|error| ObjectError::Unavailable(error.to_string()))
        })
    }

    fn delete(&self, name: &str) -> ObjectFuture<()> {
        self.0.lock().objects.remove(name);
        Box::pin(std::future::ready(Ok(())))
    }
}

/// An owner of this generation. Turn 0 stands for one without a stamp.
pub(crate) fn owner_of(generation: u32, turn: u64) -> Owner {
    let writer = (turn > 0).then_some(Stamp { series: 7, turn, token: turn, place: 1, poll_ms: 500 });
    Owner { format: 1, cluster: CLUSTER, generations: [(generation, 64)].into(), writer }
}

fn key() -> RecoveryKey {
    RecoveryKey::new(&"k".repeat(32)).expect("long enough")
}

async fn liveness(bucket: &Bucket) -> Liveness {
    probe_owner(bucket.store.as_ref(), &key(), &Paused(Instant::now())).await.expect("the store works")
}

#[test]
fn the_owner_of_release_0_2_opens() {
    let text = r#"{"format":1,"cluster":"00000000-0000-0000-0000-000000000001","generations":{"0":64}}"#;
    assert_eq!(serde_json::from_str::<Owner>(text).ok(), Some(owner_of(0, 0)));
}

#[tokio::test(start_paused = true)]
async fn a_handover_outlasts_faults_and_keeps_the_reservations() {
    for seed in histories(0..40) {
        let bucket = bucket(seed, 5);
        let store = bucket.store.as_ref();
        while write(store, OWNER, &owner_of(3, 9)).await.is_err() {
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(hand_over(&bucket, 8).await, Ok(()), "seed {seed}");
        for owner in Registers::read(store).await.iter().flat_map(Registers::iter) {
            assert_eq!(owner.generations, [(3, 64), (8, 0)].into(), "seed {seed}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_handover_does_not_undo_a_later_takeover() {
    let bucket = bucket(0, 0);
    write(bucket.store.as_ref(), CLAIM, &owner_of(8, 1)).await.unwrap();
    assert!(hand_over(&bucket, 8).await.is_err());
    assert_eq!(latest_generation(&bucket).await, Ok(8));
}

#[tokio::test(start_paused = true)]
async fn a_handover_needs_only_one_readable_owner_object() {
    for (broken, other) in [(OWNER, CLAIM), (CLAIM, OWNER)] {
        let bucket = with_broken_object(0, 0, Some(broken));
        let store = bucket.store.as_ref();
        write(store, broken, &owner_of(3, 9)).await.unwrap();
        assert!(hand_over(&bucket, 8).await.is_err(), "the reservations are unknown");
        write(store, other, &owner_of(3, 9)).await.unwrap();
        assert_eq!((latest_generation(&bucket).await, bucket.is_of_cluster().await), (Ok(3), Ok(true)));
        assert_eq!(hand_over(&bucket, 8).await, Ok(()), "without {broken}");
        let handed = super::read(store, other).await.unwrap().unwrap();
        assert_eq!(handed.generations, [(3, 64), (8, 0)].into());
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_answer_shows_that_the_owner_is_alive() {
    let bucket = bucket(0, 0);
    let store = bucket.store.as_ref();
    assert_eq!(liveness(&bucket).await, Liveness::Silent);

    // The owner was killed while the second PUT of its turn was on its way.
    write(store, OWNER, &owner_of(0, 1)).await.unwrap();
    write(store, CLAIM, &owner_of(0, 2)).await.unwrap();
    for (turn, expected) in [(2, Liveness::Silent), (3, Liveness::Alive)] {
        let owner = async {
            sleep(Duration::from_secs(2)).await;
            assert!(probe::receive(store).await.unwrap().is_some());
            write(store, OWNER, &owner_of(0, turn)).await.unwrap();
        };
        assert_eq!(tokio::join!(liveness(&bucket), owner).0, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn an_owner_of_release_0_2_is_alive_if_it_writes_roots() {
    let (bucket, key) = (bucket(0, 0), key());
    write(bucket.store.as_ref(), OWNER, &owner_of(0, 0)).await.unwrap();
    let put = async |slot: usize| {
        let root = RecoveryPoint { cut: slot as u64 + 1, time: 30 * slot as u64, ..RecoveryPoint::default() };
        bucket.put_root(&key, slot, &root).await.unwrap();
    };
    put(0).await;
    put(1).await;
    assert_eq!(liveness(&bucket).await, Liveness::Silent);
    let owner = async {
        sleep(Duration::from_secs(29)).await;
        put(2).await;
    };
    assert_eq!(tokio::join!(liveness(&bucket), owner).0, Liveness::Alive);
}
