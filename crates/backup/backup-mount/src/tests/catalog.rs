//! The directories above the volumes.

use backup_format::{Damage, Manifest, Mark, VolumeManifest, WriteOptions};
use serde_json::json;

use super::fixture::{MTIME, TIME, Target, backup};
use crate::Scope;
use crate::error::RequestError;

const FIRST: &str = "2023-11-14T221321Z_0000000000000001-1";

#[tokio::test]
async fn plans_have_their_backups_and_those_their_volumes_and_claims() {
    let target = Target::new().await;
    let mut draft = target.draft(WriteOptions::default());
    draft.file("file", 2, b"bytes").await;
    let plain = draft.finish().await;
    let claim = |name: &str| VolumeManifest {
        name: format!("pvc-{name}"),
        claim: Some(json!({"namespace": "shop", "name": name})),
        ..plain.clone()
    };
    let first = backup("db", 1, 1, vec![plain.clone(), claim("wal"), claim("tables")]);
    target.publish(&first).await;
    target.publish(&backup("web", 2, 1, Vec::new())).await;

    let mounted = target.mount(Scope::Target).await;
    let db = mounted.number("db").await;
    assert_eq!(mounted.stat("none").await, Err(RequestError::NotFound));
    assert_eq!(mounted.list("").await, ["db", "web"]);
    assert_eq!(mounted.number("db").await, db);
    assert_eq!(mounted.list("db").await, [FIRST, "latest"]);
    assert_eq!(mounted.link("db/latest").await, FIRST);
    assert_eq!(mounted.list(&format!("db/{FIRST}")).await, ["data", "shop"]);
    assert_eq!(mounted.list(&format!("db/{FIRST}/shop")).await, ["tables", "wal"]);
    let paths = ["data", "shop/wal"].map(|volume| format!("db/{FIRST}/{volume}/file"));
    assert_eq!(mounted.read(&paths[1]).await.unwrap(), b"bytes");
    assert_ne!(mounted.number(&paths[0]).await, mounted.number(&paths[1]).await, "`diff` would skip them");

    target.publish(&backup("db", 1, 2, Vec::new())).await;
    assert_eq!(mounted.link("db/latest").await, FIRST, "a running copy would mix two backups");
    assert_eq!(target.mount(Scope::Backup(Box::new(first))).await.list("").await, ["data", "shop"]);
}

#[tokio::test]
async fn latest_is_the_last_complete_backup_by_number() {
    let target = Target::new().await;
    let partial = VolumeManifest { unreadable_files: 1, ..VolumeManifest::default() };
    target.publish(&Manifest { time: 2 * TIME, ..backup("db", 1, 1, Vec::new()) }).await;
    target.publish(&backup("db", 1, 2, Vec::new())).await;
    target.publish(&backup("db", 1, 3, vec![partial])).await;
    let deleted = target.publish(&backup("db", 1, 4, Vec::new())).await;
    let mut marks = target.repository.marks(deleted.id.series).await.unwrap();
    target.repository.mark(&mut marks, &deleted, Mark::Deleted, MTIME).await.unwrap();
    for object in target.publish(&backup("db", 1, 5, Vec::new())).await.objects() {
        target.store.flip(&object, 40);
    }
    let backups = [target.publish(&backup("db", 1, 6, Vec::new())).await].into();
    target
        .repository
        .report_damage(deleted.id.series, &Damage { backups, ..Damage::default() })
        .await
        .unwrap();
    let mounted = target.mount(Scope::Target).await;
    assert!(mounted.link("db/latest").await.ends_with("-2"));
    let names = mounted.list("db").await;
    assert!(names.len() == 6 && !names.iter().any(|name| name.ends_with("-4")), "{names:?}");
    assert_eq!(mounted.warnings.lock().len(), 3, "one for each newer backup that is listed");
}

#[tokio::test]
async fn a_plan_name_that_two_clusters_use_at_once_has_no_latest() {
    let target = Target::new().await;
    for (series, number) in [(1, 1), (1, 2), (2, 3)] {
        target.publish(&backup("db", series, number, Vec::new())).await;
    }
    assert!(target.mount(Scope::Target).await.link("db/latest").await.ends_with("2-3"));
    target.publish(&backup("db", 1, 4, Vec::new())).await;
    let mounted = target.mount(Scope::Target).await;
    assert_eq!(mounted.stat("db/latest").await, Err(RequestError::NotFound));
    assert_eq!((mounted.list("db").await.len(), mounted.warnings.lock().len()), (4, 1));
}
