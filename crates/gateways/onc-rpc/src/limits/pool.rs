//! Memory and places for calls, shared so that no connection can keep the others from making progress.
//!
//! A client can hold memory for a minute by not reading its replies, and a call can wait for a lease holder for many seconds. A
//! single queue would let a few such connections stop all others. Therefore:
//!
//! - Half of the memory is shared, and one connection may take at most half of that.
//! - The other half is a reserve, from which each connection may take the size of one message. It keeps a healthy connection going
//!   while hung ones hold the shared half.
//! - Only one message of each connection queues for memory, so connections take turns.
//! - While the shared half is used up, the server closes connections that have stalled.
//!
//! Each connection has some places for calls to itself, and borrows more from a pool. Calls that wait for one file then do not
//! keep the client's other calls in the socket.

use std::sync::Arc;

use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use super::{Limits, RECORD_MAX, SMALL};

/// Units of a pool, and of one connection's quota in it. They return when this is dropped.
pub(crate) type Permits = [OwnedSemaphorePermit; 2];

/// Memory that is reserved until this value is dropped.
pub(crate) type Reservation = Option<Permits>;

/// One connection's access to a pool.
#[derive(Debug)]
struct Quota {
    own: Arc<Semaphore>,
    pool: Arc<Semaphore>,
}

impl Quota {
    fn new(pool: &Arc<Semaphore>, units: usize) -> Quota {
        Quota { own: Arc::new(Semaphore::new(units)), pool: Arc::clone(pool) }
    }

    /// Cancel safe.
    async fn take(&self, units: u32) -> Permits {
        const OPEN: &str = "a pool is never closed";
        let own = Arc::clone(&self.own).acquire_many_owned(units).await.expect(OPEN);
        [own, Arc::clone(&self.pool).acquire_many_owned(units).await.expect(OPEN)]
    }
}

/// The memory for the messages of one direction.
pub(crate) struct Memory {
    /// The size of each half.
    half: usize,
    shared: Arc<Semaphore>,
    reserve: Arc<Semaphore>,
}

impl Memory {
    pub fn new(bytes: usize) -> Memory {
        let half = (bytes / 2).max(RECORD_MAX);
        Memory { half, shared: Arc::new(Semaphore::new(half)), reserve: Arc::new(Semaphore::new(half)) }
    }

    /// The account of a new connection.
    pub fn account(&self) -> Account {
        Account {
            shared: Quota::new(&self.shared, (self.half / 2).max(RECORD_MAX)),
            reserve: Quota::new(&self.reserve, RECORD_MAX),
            turn: Mutex::new(()),
        }
    }

    /// Whether a large message would have to use the reserve.
    pub fn is_short(&self) -> bool {
        self.shared.available_permits() < RECORD_MAX
    }
}

/// One connection's use of a [`Memory`].
#[derive(Debug)]
pub(crate) struct Account {
    shared: Quota,
    reserve: Quota,
    turn: Mutex<()>,
}

impl Account {
    /// Waits for the memory of one message.
    pub async fn reserve(&self, bytes: usize) -> Reservation {
        if bytes <= SMALL {
            return None;
        }
        let (bytes, _turn) = (bytes.min(RECORD_MAX) as u32, self.turn.lock().await);
        Some(tokio::select! {
            biased;
            permits = self.shared.take(bytes) => permits,
            permits = self.reserve.take(bytes) => permits,
        })
    }
}

/// A call's place, until this is dropped.
pub(crate) struct Place {
    _own: OwnedSemaphorePermit,
    _borrowed: Option<OwnedSemaphorePermit>,
}

/// The places for the calls of one connection.
pub(crate) struct Places {
    own: Arc<Semaphore>,
    borrowed: Quota,
}

impl Places {
    pub fn new(limits: &Limits, pool: &Arc<Semaphore>) -> Places {
        let own = Arc::new(Semaphore::new(limits.calls_per_connection));
        Places { own, borrowed: Quota::new(pool, limits.shared_calls / 4) }
    }

    pub async fn take(&self) -> Place {
        tokio::select! {
            biased;
            Ok(own) = Arc::clone(&self.own).acquire_owned() => Place { _own: own, _borrowed: None },
            [own, borrowed] = self.borrowed.take(1) => Place { _own: own, _borrowed: Some(borrowed) },
        }
    }
}
