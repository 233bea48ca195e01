//! Waiting for the volume's limits.
//!
//! Reading attributes is free. A gateway does it around every operation, and its leases answer most of those reads, as the kernel's
//! cache does on a mount.

use std::sync::Arc;

use budget::ThrottleStats;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::task::JoinSet;
use types::Errno;
use types::limits::LimitKind;
use vfs::{Op, Outcome, Ticket};

use crate::volume::Volume;

/// The most bytes that a volume's reads reserve while it has a limit.
const READ_BYTES_MAX: usize = 16 << 20;

/// The most bytes of a volume's throttled writes. One connection cannot send more.
const WRITE_BYTES_MAX: usize = 32 << 20;

/// The most transfers of a limited volume that use large buffers.
const TRANSFERS_MAX: usize = 12;

/// Bounds a limited volume's part of the server's memory, which its waiting calls would otherwise keep from all other volumes.
pub(crate) struct ThrottledMemory {
    reads: Semaphore,
    writes: Semaphore,
    transfers: Arc<Semaphore>,
}

impl Default for ThrottledMemory {
    fn default() -> ThrottledMemory {
        ThrottledMemory {
            reads: Semaphore::new(READ_BYTES_MAX),
            writes: Semaphore::new(WRITE_BYTES_MAX),
            transfers: Arc::new(Semaphore::new(TRANSFERS_MAX)),
        }
    }
}

/// Counts the memory of one call toward its volume's bound, until it is dropped.
#[derive(Default)]
pub struct MemoryPermit<'a> {
    _bytes: Option<SemaphorePermit<'a>>,
}

/// Counts a transfer with large buffers toward its volume's bound, until it is dropped.
pub struct TransferPermit(Option<OwnedSemaphorePermit>);

impl TransferPermit {
    /// Whether the volume's limits may slow the transfer.
    pub fn is_limited(&self) -> bool {
        self.0.is_some()
    }
}

/// The ticket of an operation that may run now; empty if the operation is free.
pub(crate) struct Paid(Option<Ticket>);

impl Paid {
    /// Corrects the payment to the bytes that the operation has moved.
    pub(crate) fn settle(&self, result: &Result<Outcome, Errno>) {
        if let Some(ticket) = &self.0 {
            ticket.settle(result);
        }
    }
}

impl Volume {
    /// The volume's limits, and how much they have delayed this gateway.
    pub fn throttle_stats(&self) -> ThrottleStats {
        self.0.mount.vfs().throttle().stats()
    }

    /// Waits until a call may reserve memory for a result of `bytes`. It must not hold any such memory yet.
    pub async fn memory_for_result(&self, bytes: usize) -> MemoryPermit<'_> {
        if self.0.mount.vfs().throttle().if_limited().is_none() {
            return MemoryPermit::default();
        }
        let permit = self.0.memory.reads.acquire_many(bytes.min(READ_BYTES_MAX) as u32).await;
        MemoryPermit { _bytes: permit.ok() }
    }

    /// Admits a write whose `bytes` are in memory already. `EAGAIN` if too many are waiting for the limits.
    pub fn memory_for_write(&self, bytes: usize) -> Result<MemoryPermit<'_>, Errno> {
        let Some(throttle) = self.0.mount.vfs().throttle().if_limited() else {
            return Ok(MemoryPermit::default());
        };
        match self.0.memory.writes.try_acquire_many(bytes.min(WRITE_BYTES_MAX) as u32) {
            Err(_) if throttle.stats().waiting > 0 => Err(Errno::EAGAIN),
            permit => Ok(MemoryPermit { _bytes: permit.ok() }),
        }
    }

    /// Lets a transfer keep large buffers until it ends. `None` if the volume's data is limited, and too many transfers have them.
    pub fn memory_for_transfer(&self) -> Option<TransferPermit> {
        let limits = self.0.mount.vfs().throttle().if_limited().map(|throttle| throttle.stats().limits);
        if limits.is_none_or(|limits| limits.get(LimitKind::Bytes).or(limits.get(LimitKind::Iops)).is_none())
        {
            return Some(TransferPermit(None));
        }
        let permit = Arc::clone(&self.0.memory.transfers).try_acquire_owned().ok()?;
        Some(TransferPermit(Some(permit)))
    }

    /// Waits until the limits admit an operation. Cancel safe.
    pub(crate) fn pay_for(&self, op: &Op) -> impl Future<Output = Paid> + use<> {
        let throttle = self.0.mount.vfs().throttle().if_limited();
        let throttle = throttle.filter(|_| !matches!(op, Op::GetAttr { .. }));
        pay(throttle.and_then(|throttle| Ticket::of(throttle, op)))
    }

    /// The same for one operation on names that is not an [`Op`].
    pub(crate) async fn pay_for_metadata(&self) {
        pay(self.0.mount.vfs().throttle().if_limited().map(Ticket::of_metadata)).await;
    }

    /// Counts such an operation without waiting. Later ones make up for it.
    pub(crate) fn owe_for_metadata(&self) {
        if let Some(throttle) = self.0.mount.vfs().throttle().if_limited() {
            Ticket::of_metadata(throttle).force();
        }
    }
}

async fn pay(ticket: Option<Ticket>) -> Paid {
    let Some(mut ticket) = ticket else { return Paid(None) };
    if ticket.try_pay() {
        return Paid(Some(ticket));
    }
    // The wait gets a task, so that a caller that stops polling does not hold up the queue. Dropping the set aborts it.
    let mut task = JoinSet::new();
    task.spawn(async move {
        ticket.pay().await;
        ticket
    });
    Paid(task.join_next().await.and_then(Result::ok))
}
