use core::time::Duration;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use proptest::prelude::{any, prop, proptest};
use types::VolumeId;

use super::{FairSemaphore, Permit};
use crate::{Contention, NO_VOLUME, queued};

/// A semaphore, and its clock in seconds.
fn semaphore(capacity: u64) -> (FairSemaphore, Arc<AtomicU64>) {
    let seconds = Arc::new(AtomicU64::new(0));
    let clock = Arc::clone(&seconds);
    let clock = move || Duration::from_secs(clock.load(Ordering::Relaxed));
    (FairSemaphore::new(capacity, clock), seconds)
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A request that is polled only when it has been woken.
struct Task {
    future: Pin<Box<dyn Future<Output = Option<Permit>>>>,
    woken: Arc<Woken>,
    result: Poll<Option<Permit>>,
}

impl Task {
    fn start(semaphore: &FairSemaphore, volume: u32, units: u64) -> Task {
        let semaphore = semaphore.clone();
        let future = Box::pin(async move { semaphore.acquire(VolumeId(volume), units).await });
        let mut task = Task { future, woken: Arc::new(Woken(true.into())), result: Poll::Pending };
        task.is_granted();
        task
    }

    fn is_granted(&mut self) -> bool {
        if self.result.is_pending() && self.woken.0.swap(false, Ordering::Relaxed) {
            let waker = Waker::from(Arc::clone(&self.woken));
            self.result = self.future.as_mut().poll(&mut Context::from_waker(&waker));
        }
        matches!(self.result, Poll::Ready(Some(_)))
    }
}

fn granted(tasks: &mut [Task]) -> usize {
    tasks.iter_mut().filter_map(|task| task.is_granted().then_some(())).count()
}

#[test]
fn a_volume_holds_all_while_it_is_alone_and_four_fifths_while_others_are_active() {
    let (semaphore, seconds) = semaphore(10);
    drop(semaphore.try_acquire(NO_VOLUME, 1));
    let mut flood: Vec<Task> = (0..100).map(|_| Task::start(&semaphore, 101, 1)).collect();
    seconds.store(1, Ordering::Relaxed);
    flood.remove(0);
    assert_eq!((granted(&mut flood), queued(VolumeId(101))), (10, Duration::ZERO));

    let mut victim = Task::start(&semaphore, 102, 1);
    seconds.store(3, Ordering::Relaxed);
    assert!(!victim.is_granted());
    flood.remove(0);
    assert!(victim.is_granted(), "it passes the backlog");
    assert_eq!(queued(VolumeId(102)), Duration::from_secs(2));
    drop(victim);
    flood.drain(..5);
    assert_eq!(granted(&mut flood), 8);
    assert!(semaphore.try_acquire(VolumeId(102), 2).is_some(), "its next request does not wait");

    seconds.fetch_add(Contention::RECENT.as_secs(), Ordering::Relaxed);
    flood.remove(0);
    assert_eq!(granted(&mut flood), 10);
}

#[test]
fn a_large_request_is_granted_despite_its_share_and_a_stream_of_small_ones() {
    let (semaphore, _) = semaphore(10);
    let mut small: Vec<Task> = (0..100).map(|_| Task::start(&semaphore, 1, 1)).collect();
    let mut large = Task::start(&semaphore, 2, 1_000);
    small.drain(..11);
    assert!(large.is_granted() && granted(&mut small) == 0);
}

#[test]
fn closing_fails_those_that_wait() {
    let (semaphore, _) = semaphore(1);
    let (holder, mut waiter) = (Task::start(&semaphore, 1, 1), Task::start(&semaphore, 1, 1));
    semaphore.close();
    drop(holder);
    assert!(!waiter.is_granted() && waiter.result.is_ready());
    assert!(matches!(Task::start(&semaphore, 1, 1).result, Poll::Ready(None)));
    assert!(semaphore.try_acquire(VolumeId(1), 1).is_none());
}

proptest! {
    #[test]
    fn no_unit_and_no_wake_up_is_lost_whatever_is_dropped(
        capacity in 1_u64..20,
        steps in prop::collection::vec((0_u8..8, 0_u32..4, 1_u64..8, any::<prop::sample::Index>()), 1..100),
    ) {
        let (semaphore, seconds) = semaphore(capacity);
        let mut tasks: Vec<Task> = Vec::new();
        for (action, volume, units, which) in steps {
            match action {
                0..3 => tasks.push(Task::start(&semaphore, volume, units)),
                // It may be waiting, holding, or granted and not yet polled.
                3 | 4 if !tasks.is_empty() => drop(tasks.remove(which.index(tasks.len()))),
                5 => semaphore.update_share(|_| units),
                6 => drop(semaphore.try_acquire(VolumeId(volume), units)),
                _ => {
                    seconds.fetch_add(units, Ordering::Relaxed);
                    assert!(granted(&mut tasks) > 0 || tasks.is_empty());
                }
            }
            assert!(semaphore.0.state.lock().holdings.held.total() <= capacity);
        }
        while !tasks.is_empty() {
            let holder = tasks.iter_mut().position(Task::is_granted);
            tasks.remove(holder.expect("a request is granted and woken"));
        }
        let state = semaphore.0.state.lock();
        assert!(state.waiters.is_empty() && state.queue.is_empty() && state.holdings.free() == capacity);
    }
}
