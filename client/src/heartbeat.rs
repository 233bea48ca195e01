//! A mount's periodic tasks: running its background work, reporting which extent IDs are settled, and following its
//! volume's options.

use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use extents::Extents;
use meta_client::{Session, SessionError, WriteBackClient};
use namespace::{Answer, Query};
use tokio::task::JoinHandle;

/// The interval of each task.
const BEAT: Duration = Duration::from_secs(1);

/// Runs the tasks until the session ends. They run concurrently, because `work` may wait for a placement group that
/// becomes available only after a change of redundancy or after garbage is freed.
///
/// Aborting the task is safe if aborting `work` is: the settled mark only grows, and the next heartbeat sends it again.
pub(crate) fn spawn<W: Future<Output = ()> + Send + 'static>(
    client: Arc<WriteBackClient>,
    extents: Arc<Extents>,
    clock: Arc<dyn Clock>,
    work: impl Fn() -> W + Send + Sync + 'static,
) -> JoinHandle<()> {
    tokio::spawn(async move {
        let session = client.session();
        let works = async {
            loop {
                clock.sleep(BEAT).await;
                work().await;
            }
        };
        tokio::select! {
            () = works => {}
            () = follow_options(session, &extents, clock.as_ref()) => {}
            () = settle(session, &extents, clock.as_ref()) => {}
        }
    })
}

/// Sends the settled mark whenever it has grown, and then reports the discarded extents below it.
async fn settle(session: &Session, extents: &Extents, clock: &dyn Clock) {
    // An earlier engine may have sent a smaller mark.
    let mut sent = 0;
    loop {
        clock.sleep(BEAT).await;
        let mark = extents.settled();
        if mark == sent {
            continue;
        }
        match session.settle(mark).await {
            Ok(()) => {
                sent = mark;
                extents.report_discarded(mark);
            }
            // The mark is an optimization: without it the space of garbage is reclaimed later.
            Err(SessionError::Call(_)) => {}
            Err(_) => return,
        }
    }
}

/// Reads the volume's options from the service, never from the mount's cached rows.
async fn follow_options(session: &Session, extents: &Extents, clock: &dyn Clock) {
    loop {
        clock.sleep(BEAT).await;
        // After an error the mount keeps its options, and `settle` notices if the session is over.
        if let Ok(Answer::Volume(volume)) =
            session.read(Query::Volume { volume: session.info().volume }).await
        {
            extents.follow(&volume.options);
            extents.note_stored(volume.used);
        }
    }
}
