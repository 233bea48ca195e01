//! Requests that name another snapshot than the one they would destroy.

use std::sync::Arc;

use lease_server::LeaseServer;
use meta_client::MetaService;
use meta_client::memory::MemoryService;
use namespace::{Command, PlacementChange};
use status::admin::AdminAnswer;
use status::snapshot::{SnapshotReport, SnapshotRequest};

use super::{InstallationInfo, SnapshotAdmin};

struct Bench(Arc<dyn MetaService>);

impl Bench {
    /// The volume `v` with the snapshots `monday` and `tuesday`.
    async fn new() -> (Bench, [SnapshotReport; 2]) {
        let rows = Arc::new(MemoryService::new());
        rows.run(Command::Placement(PlacementChange::RaiseLevel { level: 1 }));
        rows.create_volume("v", 8 << 20);
        let bench = Bench(LeaseServer::start(rows));
        for name in ["monday", "tuesday"] {
            bench.ask(SnapshotRequest::Create { name: name.into(), volumes: vec!["v".into()] }).await;
        }
        let snapshots = bench.list().await.try_into().expect("two snapshots");
        (bench, snapshots)
    }

    async fn ask(&self, request: SnapshotRequest) -> AdminAnswer {
        let installation = InstallationInfo {
            fixed_sizes: None,
            is_kubernetes: false,
            lacks_master_key: false,
            node_name: Box::new(|_| None),
        };
        SnapshotAdmin { service: self.0.as_ref(), installation: &installation, measurements: None }
            .handle("test", request)
            .await
    }

    async fn list(&self) -> Vec<SnapshotReport> {
        match self.ask(SnapshotRequest::List { volume: None }).await {
            AdminAnswer::Snapshots { snapshots } => snapshots,
            other => panic!("{other:?}"),
        }
    }

    async fn refuses(&self, request: SnapshotRequest) {
        let before = self.list().await;
        let answer = self.ask(request.clone()).await;
        assert!(matches!(answer, AdminAnswer::Refused { temporary: false, .. }), "{request:?}: {answer:?}");
        assert_eq!(self.list().await, before);
    }
}

fn delete(number: u64, name: Option<&str>, created: Option<u64>) -> SnapshotRequest {
    let name = name.map(Into::into);
    SnapshotRequest::Delete { volume: "v".into(), number, name, created, bypass_kubernetes: false }
}

fn roll_back(number: u64, created: u64) -> SnapshotRequest {
    SnapshotRequest::Rollback {
        volume: "v".into(),
        snapshot: "tuesday".into(),
        number: Some(number),
        created: Some(created),
        saved_as: "saved".into(),
        bypass_kubernetes: false,
    }
}

#[tokio::test]
async fn only_the_named_snapshot_is_deleted() {
    let (bench, [monday, tuesday]) = Bench::new().await;
    bench.refuses(delete(monday.number, Some("tuesday"), None)).await;
    bench.refuses(delete(monday.number, Some("sunday"), None)).await;
    bench.refuses(delete(tuesday.number + 1, Some("tuesday"), None)).await;
    bench.refuses(delete(tuesday.number, Some("tuesday"), Some(tuesday.created + 1))).await;
    // The request may be repeated.
    for _ in 0..2 {
        let request = delete(tuesday.number, Some("tuesday"), Some(tuesday.created));
        assert_eq!(bench.ask(request).await, AdminAnswer::Done);
    }
    let left: Vec<String> =
        bench.list().await.into_iter().filter(|one| !one.deleted).map(|one| one.name).collect();
    assert_eq!(left, ["monday"]);
    // Release 0.2 sends only the number.
    assert_eq!(bench.ask(delete(monday.number, None, None)).await, AdminAnswer::Done);
    assert!(bench.list().await.iter().all(|one| one.deleted));
}

#[tokio::test]
async fn only_the_named_snapshot_is_restored() {
    let (bench, [monday, tuesday]) = Bench::new().await;
    bench.refuses(roll_back(monday.number, tuesday.created)).await;
    bench.refuses(roll_back(tuesday.number, tuesday.created + 1)).await;
    assert_eq!(bench.ask(roll_back(tuesday.number, tuesday.created)).await, AdminAnswer::Done);
}
