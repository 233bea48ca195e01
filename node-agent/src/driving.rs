//! The I/O thread of a disk.

use std::io;

use inline_poll::InlinePolled;
use store::{CloseError, Driver};
use tokio::runtime::Handle as Runtime;
use tokio::sync::oneshot;

/// Runs a store's driver on a dedicated thread, which performs short writes and flushes itself. A single put
/// then reaches the disk with one context switch, or none if the waiting thread polls the driver. A hung disk
/// blocks no other disk.
///
/// Dropping this stops the driver as a crash would, after the disk operation in flight.
pub(crate) struct Driving {
    ended: oneshot::Receiver<Result<(), CloseError>>,
    /// Dropping this sender stops the thread.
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

    /// Waits for the driver to exit and returns its result, or `None` if it panicked.
    pub(crate) async fn ended(&mut self) -> Option<Result<(), CloseError>> {
        (&mut self.ended).await.ok()
    }
}
