//! Keeps long queries from blocking the runtime that serves the network.
//!
//! A scan returns a bounded number of rows, but passes every tombstone between them. After a large deletion, that takes seconds.
//! If it ran on a worker, heartbeats and connections could time out meanwhile.

use namespace::{PlacementQuery, Query, SnapshotQuery, dead_extents};
use tokio::runtime::{Handle, RuntimeFlavor};

/// Calls `read`, which answers `query`. For a scan, a worker first hands its tasks to another thread.
pub(super) fn run<T>(query: &Query, read: impl FnOnce() -> T) -> T {
    let has_workers =
        || Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread);
    if is_scan(query) && has_workers() { tokio::task::block_in_place(read) } else { read() }
}

/// Whether a query walks through the rows of many files or extents. The others are frequent and short.
fn is_scan(query: &Query) -> bool {
    match query {
        Query::Placement(query) => matches!(
            query,
            PlacementQuery::Extents { .. }
                | PlacementQuery::Parts { .. }
                | PlacementQuery::Uses { .. }
                | PlacementQuery::DamagedUses { .. }
                | PlacementQuery::Waste { .. }
        ),
        Query::Snapshots(query) => {
            matches!(query, SnapshotQuery::Changes { .. } | SnapshotQuery::Held { .. })
        }
        Query::DeadExtents { .. } | Query::Scattered { .. } => true,
        Query::Rows { to, .. } => query.volume().is_some_and(
            |volume| matches!(&dead_extents::list(volume, None, 0), Query::Rows { to: end, .. } if end == to),
        ),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use types::VolumeId;

    use super::{Query, dead_extents, is_scan, run};

    const SCAN: Query = Query::DeadExtents { volume: VolumeId(1), max: 1 };

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_during_a_scan() {
        let scan = tokio::spawn(async {
            let (send, sent) = mpsc::channel();
            run(&SCAN, || {
                tokio::spawn(async move { send.send(()) });
                sent.recv_timeout(Duration::from_secs(60))
            })
        });
        assert_eq!(scan.await.unwrap(), Ok(()));
    }

    #[test]
    fn the_list_of_dead_extents_is_a_scan_and_an_idle_poll_is_not() {
        assert!(is_scan(&dead_extents::list(VolumeId(1), None, 10)));
        assert!(!is_scan(&namespace::lookup_nodes(0, 10).0));
    }

    #[tokio::test]
    async fn a_runtime_without_workers_scans_in_place() {
        assert_eq!(run(&SCAN, || std::thread::current().id()), std::thread::current().id());
    }
}
