//! `bucket take-over` and `bucket change-key`, the orders by which an administrator ends a refusal. An order is kept only in
//! memory, and the next claim of the prefix carries it out.

use std::sync::Arc;

use parking_lot::Mutex;
use placement::OrderHandler;
use status::admin::{AdminAnswer, BucketOrder};

use super::refusal::Refusal;
use crate::sync::BucketSync;

/// Why an order was not accepted.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OrderError {
    /// The leader has not refused the bucket, or has not reached it yet.
    #[error("the bucket is not refused, so there is nothing to take over; `holdfast status` shows its state")]
    NothingToTakeOver,
    /// The leader has not found its key to differ.
    #[error(
        "the leader has not refused its recovery key; first restart it with the new key, and wait until `holdfast status` shows \
         the bucket as refused"
    )]
    SameKey,
    /// The bucket is refused for a reason that the order does not remove.
    #[error("this command does not help, because the bucket is refused for another reason: {0}")]
    OtherReason(String),
}

#[derive(Default)]
pub(super) struct Orders {
    /// Why the prefix is not written.
    pub(super) refusal: Option<Refusal>,
    pub(super) take_over: bool,
    pub(super) change_key: bool,
}

impl Orders {
    pub(super) fn give(&mut self, order: BucketOrder) -> Result<(), OrderError> {
        let (is_given, otherwise) = match order {
            BucketOrder::TakeOver => (&mut self.take_over, OrderError::NothingToTakeOver),
            BucketOrder::ChangeKey => (&mut self.change_key, OrderError::SameKey),
        };
        match self.refusal {
            Some(refusal) if refusal.remedy() == Some(order) => *is_given = true,
            _ if *is_given => {}
            Some(refusal) => return Err(OrderError::OtherReason(refusal.to_string())),
            None => return Err(otherwise),
        }
        Ok(())
    }
}

/// Takes the orders that arrive as administrative requests.
pub(super) fn handler(orders: &Arc<Mutex<Orders>>) -> OrderHandler {
    let orders = Arc::downgrade(orders);
    Arc::new(move |order| match orders.upgrade().map(|orders| orders.lock().give(order)) {
        Some(Ok(())) => AdminAnswer::Done,
        Some(Err(error)) => AdminAnswer::refused(error.to_string()),
        None => AdminAnswer::later("the leader is changing; try again"),
    })
}

impl BucketSync {
    /// Has a refused bucket sync take the prefix from another installation of the cluster, within a few seconds.
    pub fn take_over(&self) -> Result<(), OrderError> {
        self.shared.ownership.orders.lock().give(BucketOrder::TakeOver)
    }

    /// Has a bucket sync that was refused for its recovery key use that key from now on.
    pub fn change_key(&self) -> Result<(), OrderError> {
        self.shared.ownership.orders.lock().give(BucketOrder::ChangeKey)
    }
}
