use operator::restore::Origin;
use serde_json::json;
use status::volume_backup::{BackupEntry, BackupState};

use super::destination::continued;
use super::selection::{Scope, has_namespace, select};
use super::{State, summary};

/// A complete backup whose plan is named after its series. Each volume is `NAME:NAMESPACE/CLAIM`.
fn backup(id: &str, taken: u64, volumes: &str) -> BackupEntry {
    let volume = |text: &str| {
        let (name, claim) = text.split_once(':').unwrap();
        let claim =
            claim.split_once('/').map(|(namespace, name)| json!({"namespace": namespace, "name": name}));
        json!({"name": name, "used_bytes": 1024, "claim": claim})
    };
    let (plan, volumes) = (&id[..1], Vec::from_iter(volumes.split(' ').map(volume)));
    let entry = json!({
        "id": id, "target": "vault", "plan": plan, "taken": taken, "state": "complete", "manual": false, "kept": false,
        "volumes": volumes,
    });
    serde_json::from_value(entry).unwrap()
}

/// Each name with its backup if it gets restored, and otherwise with its state.
fn chosen(backups: &[BackupEntry], scope: Scope<'_>) -> String {
    let items = select(backups, &Scope { by_claim: true, ..scope });
    let words = items.iter().map(|item| {
        assert_eq!(item.source.is_some(), item.state == State::Planned, "{item:?}");
        assert!(item.source.is_some() || item.note.is_some(), "{item:?}");
        format!("{}={}", item.name, item.source.map_or(item.state.text(), |(backup, _)| backup.id.as_str()))
    });
    Vec::from_iter(words).join(", ")
}

fn at(time: u64) -> Scope<'static> {
    Scope { at: Some(time), ..Scope::default() }
}

#[test]
fn each_claim_gets_its_last_complete_backup_of_the_time_or_a_reason() {
    let mut all = [
        backup("a-1", 10, "v1:shop/data v2:shop/wal"),
        backup("b-1", 15, "v3:crm/files"),
        backup("a-2", 20, "v1:shop/data v2:shop/wal"),
        backup("c-1", 25, "v4:shop/new"),
        backup("d-1", 26, "v5:"),
        backup("a-3", 30, "v1:shop/data v2:shop/wal"),
    ];
    let latest = "crm/files=b-1, shop/data=a-3, shop/new=c-1, shop/wal=a-3, v5=skipped";
    assert_eq!(chosen(&all, Scope::default()), latest);
    assert_eq!(chosen(&all, Scope { since: Some(16), ..Scope::default() }), latest.replace("b-1", "skipped"));
    let shop = ["shop".to_owned()];
    let of_shop = |all: &[BackupEntry]| chosen(all, Scope { namespaces: &shop, ..at(20) });
    assert_eq!(of_shop(&all), "shop/data=a-2, shop/new=without a backup, shop/wal=a-2");
    all[2].state = BackupState::Damaged;
    assert_eq!(of_shop(&all), "shop/data=a-1, shop/new=without a backup, shop/wal=a-1");
    all[0].state = BackupState::Deleted;
    assert!(!of_shop(&all).contains("a-"));
    assert!(has_namespace(&all, "crm") && !has_namespace(&all, "cr"));

    let volumes = select(&all, &at(26));
    assert_eq!(summary(&volumes, "volume"), "5 volumes: 3 to restore (3.0 KiB), 2 without a backup (v1, v2)");
}

#[test]
fn a_claim_that_came_back_empty_is_not_restored_empty() {
    let mut all = [backup("a-1", 10, "old:shop/data"), backup("b-1", 20, "new:shop/data")];
    assert_eq!(chosen(&all, Scope::default()), "shop/data=b-1");
    all[1].volumes[0].used_bytes = 0;
    assert_eq!(chosen(&all, Scope::default()), "shop/data=failed");
    assert_eq!(chosen(&all, at(19)), "shop/data=a-1");
}

#[test]
fn a_claim_that_has_left_its_plan_is_restored_only_as_of_an_earlier_time() {
    let all = [backup("a-1", 10, "v1:shop/data v2:shop/wal"), backup("a-2", 20, "v1:shop/data")];
    assert_eq!(chosen(&all, Scope::default()), "shop/data=a-2, shop/wal=skipped");
    assert_eq!(chosen(&all, at(10)), "shop/data=a-1, shop/wal=a-1");
}

#[test]
fn a_claim_in_two_plans_gets_its_newest_backup_and_its_partners_say_so() {
    let all = [
        backup("a-1", 10, "v1:shop/data v2:shop/wal"),
        backup("b-1", 20, "v2:shop/wal v3:shop/log"),
        backup("b-2", 30, "v3:shop/log"),
    ];
    assert_eq!(chosen(&all, Scope::default()), "shop/data=a-1, shop/log=b-2, shop/wal=b-1");
    let notes =
        Vec::from_iter(select(&all, &Scope::default()).into_iter().map(|item| item.note.unwrap_or_default()));
    assert!(notes[0].contains("same instant as v2") && notes[2].is_empty(), "{notes:?}");
}

#[test]
fn a_claim_of_two_clusters_is_refused_and_one_of_two_plans_is_not() {
    let with = |second: &str| {
        let all =
            [backup("a-1", 10, "v1:shop/data"), backup("b-1", 20, second), backup("a-2", 30, "v1:shop/data")];
        chosen(&all, Scope::default())
    };
    assert_eq!([with("v1:shop/data"), with("v2:shop/data")], ["shop/data=a-2", "shop/data=failed"]);
}

#[test]
fn a_repeated_command_keeps_the_backup_that_it_has_begun() {
    let latest = backup("a-9", 90, "v1:shop/data v2:shop/wal");
    for (id, volume, is_done, has_unique_names, expected) in [
        ("a-9", "v1", false, true, false),
        ("a-8", "v1", false, true, true),
        ("b-1", "v1", true, true, true),
        // The latest backup is of the restored volume.
        ("a-1", "v0", true, true, false),
        ("b-1", "v1", true, false, false),
    ] {
        let origin = Origin { target: "vault".into(), backup: id.into(), volume: volume.into(), is_done };
        assert_eq!(
            continued(&latest, &[Some(origin), None], has_unique_names).is_some(),
            expected,
            "{id} {volume}"
        );
    }
}
