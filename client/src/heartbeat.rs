//! A mount's periodic tasks: running its background work, reporting which extent IDs are settled, and following its
//! volume's options, its share of the limits and the feature level.

use std::sync::Arc;
use std::time::Duration;

use arena::Arena;
use clock::Clock;
use extents::Extents;
use meta_client::{Session, SessionError, WriteBackClient};
use namespace::{Answer, LeaseAction, LeaseRequest, LeaseResponse, Pace, Query};
use tokio::task::JoinHandle;
use types::Feature;
use vfs::Throttle;

/// The interval of each task.
const BEAT: Duration = Duration::from_secs(1);

/// A shared mount whose requests are waiting reports its demand at this interval, so that shares move quickly.
const THROTTLED_BEAT: Duration = Duration::from_millis(250);

/// Runs the tasks until the session ends. They run concurrently, because `work` may wait for a placement group that
/// becomes available only after a change of redundancy or after garbage is freed.
///
/// Aborting the task is safe if aborting `work` is: the settled mark only grows, and the next heartbeat sends it again.
pub(crate) fn spawn<W: Future<Output = ()> + Send + 'static>(
    client: Arc<WriteBackClient>,
    arena: Arc<Arena>,
    extents: Arc<Extents>,
    throttle: Arc<Throttle>,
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
            () = follow_options(&client, &arena, &extents, &throttle, clock.as_ref()) => {}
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
async fn follow_options(
    client: &WriteBackClient,
    arena: &Arc<Arena>,
    extents: &Extents,
    throttle: &Throttle,
    clock: &dyn Clock,
) {
    let is_shared = client.leases().is_some();
    loop {
        let is_paced = extents.metadata_features().has(Feature::Limits);
        // After an error the mount keeps its options and its shares, and `settle` notices if the session is over.
        if let Some(pace) = ask_pace(client.session(), is_paced, is_shared.then_some(throttle)).await {
            client.follow(&pace);
            extents.follow(&pace.volume.options);
            extents.note_stored(pace.volume.used);
            if let Some(shares) = pace.shares {
                throttle.set_shares(shares);
            }
            throttle.follow(&pace.volume.options);
        }
        if extents.metadata_features().has(namespace::PIPELINED_BATCHES) {
            client.allow_pipelining(arena).await;
        }
        let throttled = async {
            throttle.until_waiting().await;
            clock.sleep(THROTTLED_BEAT).await;
        };
        tokio::select! {
            biased;
            () = clock.sleep(BEAT) => {}
            () = throttled, if is_shared => {}
        }
    }
}

/// Reports the demand of a shared mount's throttle. Unless the service `is_paced`, only the volume is read.
async fn ask_pace(session: &Session, is_paced: bool, shared: Option<&Throttle>) -> Option<Pace> {
    let info = session.info();
    if is_paced {
        let action = LeaseAction::Pace { demand: shared.map(Throttle::demand) };
        let request = LeaseRequest { volume: info.volume, session: info.session, generation: 0, action };
        if let Ok(LeaseResponse::Pace(pace)) = session.lease(request).await {
            return Some(pace);
        }
    }
    let Ok(Answer::Volume(volume)) = session.read(Query::Volume { volume: info.volume }).await else {
        return None;
    };
    Some(Pace { volume, shares: None, is_contended: false, pauses_intents: false })
}
