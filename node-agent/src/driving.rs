//! The I/O thread of a disk.

use std::io;

use inline_poll::InlinePolled;
use store::{CloseError, Driver};
use tokio::runtime::Handle as Runtime;
use tokio::sync::oneshot;

/// The store's driver on a thread of its own, which does writes and flushes itself: a single put reaches the disk with
/// one context switch, and with none if the waiting thread helps. A disk that hangs blocks no other.
///
/// Dropping it ends the driver as a crash would, after the disk operation that is in flight.
pub(crate) struct Driving {
    ended: oneshot::Receiver<Result<(), CloseError>>,
    /// Dropped with this.
    _stop: oneshot::Sender<()>,
}

impl Driving {
    /// Starts the thread. Must be called in a tokio runtime with its timer, which the driver uses.
    pub(crate) fn start(driver: Driver) -> io::Result<Driving> {
        let runtime = Runtime::current();
        let (stop, stopped) = oneshot::channel::<()>();
        let (tell, ended) = oneshot::channel();
        let body = move || {
            inline_poll::wait_here();
            let end = runtime.block_on(async {
                tokio::select! {
                    biased;
                    // The sender was dropped.
                    _ = stopped => None,
                    end = InlinePolled::new(driver.run()) => Some(end),
                }
            });
            if let Some(end) = end {
                // The receiver may have been dropped.
                let _ = tell.send(end);
            }
        };
        std::thread::Builder::new().name("disk".into()).spawn(body)?;
        Ok(Driving { ended, _stop: stop })
    }

    /// Waits until the driver has ended by itself; `None` if it panicked.
    pub(crate) async fn ended(&mut self) -> Option<Result<(), CloseError>> {
        (&mut self.ended).await.ok()
    }
}
