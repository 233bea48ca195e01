//! What each operation costs, and its way through the queues of the limits.

use std::sync::Arc;

use namespace::ACCESS_ACL;
use types::limits::LimitKind;
use types::{Errno, Ino};

use super::Throttle;
use super::waivers::Holds;
use crate::copy;
use crate::in_flight::Flight;
use crate::op::{Op, Outcome};

/// The order in which a request pays.
const ORDER: [LimitKind; 3] = [LimitKind::Metadata, LimitKind::Iops, LimitKind::Bytes];

/// The kernel reads this attribute before a write.
const CAPABILITIES: &[u8] = b"security.capability";

/// What one request owes to the limits of its mount.
pub struct Ticket {
    throttle: Arc<Throttle>,
    /// The part that is not paid yet, in the order of [`LimitKind::ALL`].
    owed: [u64; 3],
    /// The bytes that the request asks for.
    bytes: u64,
    is_copy: bool,
    holds: Holds,
    /// The file that it syncs.
    syncs: Option<Ino>,
    _write_back: Option<Flight>,
}

impl Ticket {
    /// The ticket of an operation, or `None` if it is free.
    pub fn of(throttle: Arc<Throttle>, op: &Op) -> Option<Ticket> {
        let bytes = match op {
            // These release something, and delaying them would only keep others waiting.
            Op::Forget { .. }
            | Op::UndoLookup { .. }
            | Op::Flush { .. }
            | Op::Release { .. }
            | Op::ReleaseDir { .. }
            | Op::Unlock { .. }
            // It pays for each extent that it fetches.
            | Op::Warm { .. }
            // Health probes send these.
            | Op::StatFs { .. }
            | Op::GetAttr { ino: Ino::ROOT } => return None,
            // These are part of another call, which pays.
            Op::GetXattr { name, .. } if name == ACCESS_ACL || name == CAPABILITIES => return None,
            Op::Read { len, .. } => u64::from(*len),
            Op::Write { data, .. } => data.len() as u64,
            // A discard moves no data, and neither does a copy that shares extents.
            Op::Fsync { .. }
            | Op::FsyncDir { .. }
            | Op::SyncFs
            | Op::SyncAccepted
            | Op::Fallocate { .. }
            | Op::CopyRange { .. } => 0,
            _ => return Some(Ticket::of_metadata(throttle)),
        };
        let is_merged = match op {
            Op::Write { ino, handle, offset, flags, .. }
                if !flags.direct && !flags.sync && !handle.is_sync() =>
            {
                throttle.state().runs.add(*ino, *offset, bytes)
            }
            _ => false,
        };
        let is_copy = matches!(op, Op::CopyRange { .. });
        let write_back = match op {
            Op::Write { ino, offset, flags, .. } if flags.write_back => {
                Some(throttle.write_backs.begin_on(*ino, *offset..offset.saturating_add(bytes)))
            }
            _ => None,
        };
        Some(Ticket {
            throttle,
            owed: [bytes, u64::from(!is_merged), 0],
            bytes,
            is_copy,
            holds: Holds::of(op),
            syncs: if let Op::Fsync { ino, .. } = op { Some(*ino) } else { None },
            _write_back: write_back,
        })
    }

    /// Waits until one more read of a warm-up may begin. Only one at a time queues, so applications do not wait behind them all.
    pub(crate) async fn paid_in_background(throttle: Arc<Throttle>, bytes: u64) -> Ticket {
        let _one = throttle.background.lock().await;
        let mut ticket = Ticket::plain(Arc::clone(&throttle), [bytes, 1, 0], bytes);
        ticket.pay().await;
        ticket
    }

    /// Takes back the payment for a read that was not needed.
    pub(crate) fn refund(self) {
        self.throttle.refund_read(self.bytes);
    }

    /// The ticket of one operation on names or attributes.
    pub fn of_metadata(throttle: Arc<Throttle>) -> Ticket {
        Ticket::plain(throttle, [0, 0, 1], 0)
    }

    fn plain(throttle: Arc<Throttle>, owed: [u64; 3], bytes: u64) -> Ticket {
        Ticket {
            throttle,
            owed,
            bytes,
            is_copy: false,
            holds: Holds::Nothing,
            syncs: None,
            _write_back: None,
        }
    }

    /// Pays what it can without waiting. Returns whether the request may run.
    pub fn try_pay(&mut self) -> bool {
        let mut state = self.throttle.state();
        if state.waivers.admit(self.holds) {
            state.force(self.holds, std::mem::take(&mut self.owed));
            return true;
        }
        if self.syncs.is_some_and(|file| state.deferred.has(file)) {
            return false;
        }
        for kind in ORDER {
            let (owed, bucket) = (self.owed[kind as usize], state.bucket(kind));
            if self.waits_for(kind) && !bucket.try_take(owed) {
                return false;
            }
            self.owed[kind as usize] = 0;
        }
        true
    }

    /// Waits until the request may run. Cancel safe. The future holds up later requests while it is not polled.
    pub async fn pay(&mut self) {
        if self.try_pay() {
            return;
        }
        let (throttle, holds) = (Arc::clone(&self.throttle), self.holds);
        tokio::select! {
            biased;
            () = throttle.until_waived(holds) => self.force(),
            () = self.pay_in_turn() => {}
        }
    }

    async fn pay_in_turn(&mut self) {
        while self.syncs.is_some() && self.throttle.pay_deferred(self.syncs).await {}
        for kind in ORDER {
            if self.waits_for(kind) {
                self.throttle.take(kind, self.owed[kind as usize]).await;
                self.owed[kind as usize] = 0;
            }
        }
    }

    /// Pays without waiting, for a request that must run now. This leaves a bounded debt.
    pub fn force(&mut self) {
        self.throttle.state().force(self.holds, std::mem::take(&mut self.owed));
    }

    /// Corrects the payment to the bytes that the request has moved.
    pub fn settle(&self, result: &Result<Outcome, Errno>) {
        let moved = match result {
            Ok(Outcome::Bytes(bytes)) => (bytes.len() as u64).min(self.bytes),
            Ok(Outcome::Chunks(chunks)) => chunks.len() as u64,
            // Only sharing extents copies this much in one call.
            Ok(Outcome::Written(bytes)) if self.is_copy && u64::from(*bytes) > copy::BYTES_MAX => 0,
            Ok(Outcome::Written(bytes)) => u64::from(*bytes),
            _ => 0,
        };
        let paid = self.bytes - self.owed[LimitKind::Bytes as usize];
        if moved != paid {
            self.throttle.state().bucket(LimitKind::Bytes).correct(paid, moved);
            self.throttle.changed.notify_waiters();
        }
    }

    /// A copy pays for its bytes afterward, but must wait for the debt of earlier ones.
    fn waits_for(&self, kind: LimitKind) -> bool {
        self.owed[kind as usize] > 0 || self.is_copy && kind == LimitKind::Bytes
    }
}
