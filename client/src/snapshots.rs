//! An exclusive mount flushes when the metadata service is about to take a snapshot of its volume.

use std::sync::Arc;
use std::time::Duration;

use meta_client::{Session, SessionError};
use namespace::{LeaseAction, LeaseRequest, LeaseResponse};
use tokio::time::{Instant, sleep, sleep_until};
use vfs::Vfs;

/// The pause between signs of life during a flush, and between tries of a flush that has failed.
const BEAT: Duration = Duration::from_secs(1);

/// The shortest interval between two empty polls. The service responds at once if many polls of this node are waiting.
const POLL_MIN: Duration = Duration::from_millis(700);

/// How often the feature level is checked until it allows snapshots.
const LEVEL_CHECK: Duration = Duration::from_millis(200);

/// Answers flush requests until the session is over.
pub(crate) async fn flush_on_request(kernel: Arc<fuse::Session>, vfs: Arc<Vfs>) {
    while !vfs.may_take_leases() {
        sleep(LEVEL_CHECK).await;
    }
    let (session, mut flushed) = (vfs.client().session(), 0);
    loop {
        let sent = Instant::now();
        match poll(session, flushed, true).await {
            Ok(LeaseResponse::Flush(request)) => {
                let flush = async {
                    while kernel.sync().await.is_err() || vfs.client().sync().await.is_err() {
                        sleep(BEAT).await;
                    }
                };
                tokio::select! {
                    () = flush => flushed = request,
                    () = stay_alive(session, flushed) => return,
                }
            }
            Ok(_) | Err(SessionError::Call(_)) => sleep_until(sent + POLL_MIN).await,
            Err(_) => return,
        }
    }
}

/// Signals that the mount is still flushing, so that no snapshot is taken without its writes. Returns when the session
/// ends.
async fn stay_alive(session: &Session, flushed: u64) {
    loop {
        sleep(BEAT).await;
        if !matches!(poll(session, flushed, false).await, Ok(_) | Err(SessionError::Call(_))) {
            return;
        }
    }
}

async fn poll(session: &Session, flushed: u64, waits: bool) -> Result<LeaseResponse, SessionError> {
    let (info, action) = (session.info(), LeaseAction::AwaitFlush { flushed, waits });
    session.lease(LeaseRequest { volume: info.volume, session: info.session, generation: 0, action }).await
}
