//! A semaphore whose waiters take turns by volume. It works with any executor.
//!
//! Turns alone are not enough where requests hold their units for long: a volume that holds them all makes the others wait for one
//! of its requests. So while other volumes are active, one volume may hold only a share. A volume that is alone may hold all.

use core::time::Duration;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::{Mutex, MutexGuard};
use types::VolumeId;

use crate::{ByVolume, Contention, FairQueue};

/// A turn lasts for this part of the capacity.
const TURNS: u64 = 128;

/// Limits the units, such as calls or bytes, that are in use at once. Clones are the same semaphore.
#[derive(Clone)]
pub struct FairSemaphore(Arc<Shared>);

/// Units of a [`FairSemaphore`], which are returned when this is dropped.
pub struct Permit {
    shared: Arc<Shared>,
    volume: VolumeId,
    units: u64,
    /// The number of its request, until it is known to be granted.
    ticket: Option<u64>,
}

struct Shared {
    capacity: u64,
    clock: Box<dyn Fn() -> Duration + Send + Sync>,
    state: Mutex<State>,
}

struct State {
    holdings: Holdings,
    /// The tickets of `waiters`, until the semaphore is closed.
    queue: FairQueue<u64>,
    /// The requests that have not been granted, by ticket.
    waiters: BTreeMap<u64, Waiter>,
    last_ticket: u64,
    is_closed: bool,
}

struct Holdings {
    capacity: u64,
    /// The most that a volume may hold while others are active.
    share: u64,
    held: ByVolume,
    contention: Contention,
}

struct Waiter {
    since: Duration,
    waker: Option<Waker>,
}

impl Holdings {
    /// A volume that holds nothing may exceed its share, or a large request would never be granted.
    fn is_within_share(&self, volume: VolumeId, units: u64, now: Duration) -> bool {
        let held = self.held.of(volume);
        held == 0 || held + units <= self.share || !self.contention.has_others(volume, now)
    }

    fn free(&self) -> u64 {
        self.capacity - self.held.total()
    }
}

impl State {
    /// Grants a request if nothing is in its way. It may pass other volumes that wait only because they hold their share.
    fn try_take(&mut self, volume: VolumeId, units: u64, now: Duration) -> bool {
        let State { holdings, queue, .. } = self;
        holdings.contention.note(volume, now);
        let is_ahead = |other, units| other == volume || holdings.is_within_share(other, units, now);
        let is_free = units <= holdings.free()
            && holdings.is_within_share(volume, units, now)
            && queue.next_turn(is_ahead).is_none();
        if is_free {
            holdings.held.add(volume, units);
        }
        is_free
    }
}

impl Shared {
    /// Grants the requests that fit, in turn. A large request keeps its turn until it fits, so it cannot starve.
    fn grant(&self, mut state: MutexGuard<'_, State>) {
        if state.queue.is_empty() {
            return;
        }
        let (State { holdings, queue, waiters, .. }, now) = (&mut *state, (self.clock)());
        let mut wakers = Vec::new();
        while let Some((volume, units)) =
            queue.next_turn(|volume, units| holdings.is_within_share(volume, units, now))
            && units <= holdings.free()
            && let Some(waiter) = queue.pop_of(volume).and_then(|ticket| waiters.remove(&ticket))
        {
            holdings.held.add(volume, units);
            holdings.contention.count_wait(volume, waiter.since, now);
            wakers.extend(waiter.waker);
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }
}

impl FairSemaphore {
    /// A semaphore of `capacity` units, at least one, with a share of four fifths. `clock` must be monotonic.
    pub fn new(capacity: u64, clock: impl Fn() -> Duration + Send + Sync + 'static) -> FairSemaphore {
        let (capacity, contention) = (capacity.max(1), Contention::new());
        let share = capacity - capacity / 5;
        let state = Mutex::new(State {
            holdings: Holdings { capacity, share, held: ByVolume::new(), contention },
            queue: FairQueue::new(u32::try_from(capacity.div_ceil(TURNS)).unwrap_or(u32::MAX)),
            waiters: BTreeMap::new(),
            last_ticket: 0,
            is_closed: false,
        });
        FairSemaphore(Arc::new(Shared { capacity, clock: Box::new(clock), state }))
    }

    /// Waits for `units`: at least one, and at most the capacity. Returns `None` if the semaphore is closed.
    ///
    /// The request joins the queue at the first poll, which succeeds if it need not wait. Dropping the future withdraws it.
    pub async fn acquire(&self, volume: VolumeId, units: u64) -> Option<Permit> {
        let mut permit = self.request(volume, units.clamp(1, self.0.capacity))?;
        poll_fn(|cx| permit.poll_granted(cx)).await.then_some(permit)
    }

    /// As [`FairSemaphore::acquire`], but returns `None` instead of waiting.
    pub fn try_acquire(&self, volume: VolumeId, units: u64) -> Option<Permit> {
        let (units, now) = (units.clamp(1, self.0.capacity), (self.0.clock)());
        let mut state = self.0.state.lock();
        let is_granted = !state.is_closed && state.try_take(volume, units, now);
        // A new user can put the volume whose turn it was above its share.
        self.0.grant(state);
        is_granted.then(|| Permit { shared: Arc::clone(&self.0), volume, units, ticket: None })
    }

    /// Changes the most that a volume may hold while others are active. `change` gets the present value.
    pub fn update_share(&self, change: impl FnOnce(u64) -> u64) {
        let mut state = self.0.state.lock();
        state.holdings.share = change(state.holdings.share);
        self.0.grant(state);
    }

    /// Fails all requests that wait, and all later ones. Permits stay valid.
    pub fn close(&self) {
        let mut state = self.0.state.lock();
        state.is_closed = true;
        drop(state.queue.drain());
        let wakers: Vec<Waker> =
            state.waiters.values_mut().filter_map(|waiter| waiter.waker.take()).collect();
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    fn request(&self, volume: VolumeId, units: u64) -> Option<Permit> {
        let now = (self.0.clock)();
        let mut state = self.0.state.lock();
        if state.is_closed {
            return None;
        }
        let ticket = (!state.try_take(volume, units, now)).then(|| {
            state.last_ticket += 1;
            let ticket = state.last_ticket;
            state.queue.push(volume, units, ticket);
            state.waiters.insert(ticket, Waiter { since: now, waker: None });
            ticket
        });
        self.0.grant(state);
        Some(Permit { shared: Arc::clone(&self.0), volume, units, ticket })
    }
}

impl Permit {
    /// The volume that holds it.
    pub fn volume(&self) -> VolumeId {
        self.volume
    }

    /// Resolves to whether the request was granted.
    fn poll_granted(&mut self, cx: &Context<'_>) -> Poll<bool> {
        let Some(ticket) = self.ticket else { return Poll::Ready(true) };
        let mut state = self.shared.state.lock();
        let is_closed = state.is_closed;
        let Some(waiter) = state.waiters.get_mut(&ticket) else {
            self.ticket = None;
            return Poll::Ready(true);
        };
        let _replaced = waiter.waker.replace(cx.waker().clone());
        // Dropping a waker may drop its task, and with it other permits.
        drop(state);
        if is_closed { Poll::Ready(false) } else { Poll::Pending }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        let withdrawn = self.ticket.and_then(|ticket| state.waiters.remove_entry(&ticket));
        match &withdrawn {
            Some((ticket, _)) => state.queue.remove(self.volume, ticket),
            None => state.holdings.held.remove(self.volume, self.units),
        }
        self.shared.grant(state);
    }
}

#[cfg(test)]
mod tests;
