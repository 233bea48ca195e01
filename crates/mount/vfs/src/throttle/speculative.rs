//! Reads that no request has asked for: fills of the read cache, and read-ahead that was never used.
//!
//! A fill can wait, so it pays in advance with what the requests leave of the limits. In their queue, each small read of a database
//! would wait for a whole extent. Read-ahead is paid by the requests that use it, and the rest afterward.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use extents::FillLimit;
use futures_util::future::BoxFuture;
use types::limits::LimitKind;

use super::Throttle;

/// How often a waiting fill collects what is spare. A bucket stays below its burst for that long.
const COLLECT_EVERY: Duration = Duration::from_millis(100);

impl FillLimit for Throttle {
    fn pay_for_fill(self: Arc<Self>, bytes: u64) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if !self.is_limited.load(Ordering::Relaxed) {
                return;
            }
            for (kind, mut owed) in [(LimitKind::Iops, 1.0), (LimitKind::Bytes, bytes as f64)] {
                loop {
                    owed = self.state().bucket(kind).take_spare(owed);
                    if owed <= 0.0 {
                        break;
                    }
                    tokio::time::sleep(COLLECT_EVERY).await;
                }
            }
        })
    }
}

impl Throttle {
    /// Charges the read-ahead that was wasted since the last call. `total` counts bytes since the mount began.
    pub(crate) fn charge_waste(&self, total: u64) {
        let mut state = self.state();
        let before = std::mem::replace(&mut state.wasted, total);
        state.bucket(LimitKind::Bytes).force(total.saturating_sub(before));
    }
}
