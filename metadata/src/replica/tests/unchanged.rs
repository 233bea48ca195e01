//! Which changes make a scheduled backup necessary.

use namespace::{Command, Envelope, PlacementChange, Reply};

use super::{Wire, call, make, small};
use crate::Replica;
use crate::scheduled::Positions;

#[tokio::test]
async fn only_rows_that_a_restore_needs_outdate_a_backup() {
    let (data, wire) = (tempfile::tempdir().unwrap(), Wire::default());
    Replica::create(data.path(), &small()).unwrap();
    let replica = wire.start(data.path(), "a", &[]);
    let change = async |change| {
        let envelope = Envelope { slot: None, command: Command::Placement(change) };
        assert_eq!(call(&[&replica], envelope).await, Reply::Done);
    };
    let record = |key: &str| PlacementChange::PutRecord { key: key.into(), value: Some(b"1".to_vec()) };
    change(PlacementChange::RaiseLevel { level: 1 }).await;
    change(PlacementChange::RaiseLevel { level: 2 }).await;

    let before = Positions::of(&replica, &[]).await.unwrap();
    for key in ["backup/1", "sweep", "scrub/progress"] {
        change(record(key)).await;
    }
    change(PlacementChange::Backups(namespace::BackupChange::Open(1))).await;
    assert!(before.are_current(&replica).await);
    change(record("scrub/settings")).await;
    assert!(!before.are_current(&replica).await);

    let before = Positions::of(&replica, &[]).await.unwrap();
    assert!(before.are_current(&replica).await);
    make(&[&replica], "new").await;
    assert!(!before.are_current(&replica).await);
    wire.stop("a");
}
