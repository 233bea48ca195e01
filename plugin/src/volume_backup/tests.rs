use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use backup_format::order;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use status::volume_backup::{BackupEntry, BackupList, PlanReport, Search, Verified};

use super::choice::{Chosen, before_replacement, check_not_emptied, latest, latest_with, widened};
use super::now::Patience;
use super::{catalog, ls, plans, source, summary, targets};
use crate::args::{Args, BackupName, Command, Lock, Moment, TargetWhat, VolumeBackupWhat, from_words};

const HOSTILE: &str = "a\x1b[2J\nb";

fn parsed<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("a valid document")
}

fn backup(id: &str, plan: &str, state: &str) -> BackupEntry {
    parsed(json!({
        "id": id, "target": "vault", "plan": plan, "taken": 0, "state": state, "manual": false, "kept": false,
        "volumes": [{"name": "db"}, {"name": "pvc-1", "claim": {"namespace": "shop", "name": "wal"}}],
    }))
}

fn plan(state: &str, done_bytes: u64) -> PlanReport {
    parsed(json!({"name": HOSTILE, "state": state, "overdue": false, "progress": {"done_bytes": done_bytes}}))
}

fn command(line: &str) -> Option<VolumeBackupWhat> {
    match from_words::<Args>(format!("holdfast backup {line}").split(' ').map(OsString::from).collect())
        .ok()?
        .command
    {
        Command::Backup(args) => Some(args.what),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_backup_is_named_by_its_id_or_as_the_latest() {
    let id = "3f9a1c07b2d4e6f8-12";
    assert_eq!(id.parse(), Ok(BackupName::Id(id.into())));
    assert_eq!("Latest".parse(), Ok(BackupName::Latest(None)));
    assert_eq!("shop/db@latest".parse(), Ok(BackupName::Latest(Some("shop/db".into()))));
    assert_eq!("db@1970-01-01T00:01Z".parse(), Ok(BackupName::At("db".into(), Moment(60))));
    for bad in ["", "db", "db@2026-12-24", "@latest", "db@monday", "3f9a1c07b2d4e6f8"] {
        assert!(bad.parse::<BackupName>().is_err(), "{bad}");
    }
}

#[test]
fn the_latest_backup_is_complete_and_of_a_known_plan() {
    let states = ["complete", "complete", "damaged", "partial"];
    let mut all =
        Vec::from_iter(states.iter().enumerate().map(|(n, state)| backup(&n.to_string(), "db", state)));
    assert_eq!(latest(&all, None).unwrap().unwrap().id, "1");
    assert_eq!(latest(&all[2..], None).unwrap(), None);
    all.push(backup("4", "web", "complete"));
    assert!(latest(&all, None).is_err());
    assert_eq!(latest(&all, Some("shop/wal")).unwrap().unwrap().id, "4");
}

#[test]
fn a_claim_that_was_created_again_points_to_its_earlier_backup() {
    let mut all = [("1", "complete"), ("2", "complete"), ("3", "damaged"), ("4", "complete")]
        .map(|(id, state)| backup(id, "main", state));
    assert_eq!(before_replacement(&all, &all[3], None), None);
    all[3].volumes[1].name = "pvc-2".into();
    for of in [None, Some("main"), Some("shop/wal")] {
        assert_eq!(before_replacement(&all, &all[3], of), Some(("shop/wal".to_owned(), &all[1])));
    }
    assert_eq!(before_replacement(&all, &all[3], Some("db")), None);
}

#[test]
fn the_backup_of_an_empty_replacement_is_not_the_latest() {
    let mut all = ["a-1", "b-1"].map(|id| backup(id, "main", "complete"));
    all[0].volumes[1].used_bytes = 4096;
    assert!(check_not_emptied(&all, &all[1], None).is_ok(), "the same volume may become empty");
    all[1].volumes[1].name = "pvc-2".into();
    for name in [None, Some("main"), Some("shop/wal")] {
        assert!(check_not_emptied(&all, &all[1], name).is_err(), "{name:?}");
    }
    assert!(check_not_emptied(&all, &all[1], Some("db")).is_ok());
    all[1].volumes[1].used_bytes = 4096;
    assert!(check_not_emptied(&all, &all[1], None).is_ok());
}

#[test]
fn there_is_no_latest_backup_while_two_clusters_use_the_name_of_a_plan() {
    let of = |ids: [&str; 3]| {
        let entry = |(id, taken)| BackupEntry { taken, ..backup(id, "db", "complete") };
        let all: Vec<_> = ids.into_iter().zip(0u64..).map(entry).collect();
        latest(&all, Some("db")).ok().flatten().map(|found| found.id.clone())
    };
    assert_eq!(of(["a-1", "b-1", "b-2"]).as_deref(), Some("b-2"));
    assert_eq!(of(["a-1", "b-1", "a-2"]), None);
}

#[test]
fn the_series_after_a_restore_of_the_metadata_is_no_rival() {
    let all = [("a-1", 1, "complete"), ("a-2", 2, "complete"), ("b-1", 3, "partial")]
        .map(|(id, taken, state)| BackupEntry { taken, ..backup(id, "db", state) });
    assert_eq!(latest(&all, Some("db")).unwrap().unwrap().id, "a-2");
}

#[test]
fn a_wrong_clock_does_not_change_the_order_of_backups() {
    // The clock was ahead for the first backup, and behind for the third.
    let all = [("a-1", 900_000, 1_000), ("a-2", 2_000, 2_000), ("a-3", 7, 3_000), ("b-1", 4_000, 4_000)]
        .map(|(id, taken, at)| BackupEntry { taken, uploaded: Some(at), ..backup(id, "db", "complete") });
    let mut listed = all.to_vec();
    listed.rotate_right(1);
    assert_eq!(order::sorted(listed), all);
    assert_eq!(latest(&all, Some("db")).unwrap().unwrap().id, "b-1");
}

#[test]
fn a_search_is_widened_for_an_unknown_name_and_past_damaged_backups() {
    let backups = vec![backup("a-1", "main", "complete"), backup("a-9", "main", "damaged")];
    let found = BackupList { backups, ..BackupList::default() };
    let search =
        |name: &str, depth| Search { name: Some(name.into()), depth: Some(depth), ..Search::default() };
    assert_eq!(widened(&search("shop/wal", 1), &found), Some(search("shop/wal", 4)));
    assert_eq!(widened(&search("shop/wal", 4), &found), None);
    let thorough = Search { thorough: true, ..search("other", 4) };
    assert_eq!(widened(&search("other", 4), &found).as_ref(), Some(&thorough));
    assert_eq!(widened(&thorough, &found), None);
}

#[test]
fn a_plan_stands_for_all_its_volumes_and_a_volume_for_itself() {
    for (latest_of, flag, several, one) in [
        (None, None, Some("db pvc-1"), None),
        (Some("db"), None, Some("db pvc-1"), Some("db")),
        (Some("shop/wal"), None, Some("pvc-1"), Some("pvc-1")),
        (Some("db"), Some("shop/wal"), Some("pvc-1"), Some("pvc-1")),
        (Some("db"), Some("other"), None, None),
    ] {
        let chosen = Chosen { backup: backup("1", "db", "complete"), latest_of: latest_of.map(String::from) };
        let names =
            chosen.volumes(flag).map(|all| Vec::from_iter(all.iter().map(|one| one.name.as_str())).join(" "));
        assert_eq!(names.ok().as_deref(), several, "{latest_of:?} {flag:?}");
        assert_eq!(
            chosen.volume(flag).ok().map(|volume| volume.name.as_str()),
            one,
            "{latest_of:?} {flag:?}"
        );
    }
}

#[test]
fn a_bucket_needs_its_key_and_excludes_a_target() {
    let bucket = "--bucket s3://b --s3-credentials c";
    for (line, is_valid) in [
        ("list".to_owned(), true),
        (format!("list {bucket} --backup-key k"), true),
        (format!("list {bucket}"), false),
        ("list --backup-key k".to_owned(), false),
        (format!("list {bucket} --backup-key k --target t"), false),
        ("target add t --backup-key k".to_owned(), false),
        ("target set t --bandwidth 100MB/s".to_owned(), true),
        ("target set t --bandwidth 100Mb/s".to_owned(), false),
        ("delete".to_owned(), false),
        ("delete latest --series 3f9a1c07b2d4e6f8".to_owned(), false),
    ] {
        assert_eq!(command(&line).is_some(), is_valid, "{line}");
    }
}

#[test]
fn a_bare_number_locks_for_days() {
    let lock = |text| match command(&format!("target set t --lock {text}"))? {
        VolumeBackupWhat::Target(TargetWhat::Set { lock, .. }) => lock.map(|Lock(seconds)| seconds),
        other => panic!("{other:?}"),
    };
    let two_weeks = Some(Some(14 * 86_400));
    let expected = [two_weeks, two_weeks, Some(Some(3_600)), Some(None), None, None];
    assert_eq!(["14", "2w", "1h", "none", "0", "11y"].map(lock), expected);
}

#[test]
fn only_a_schedule_that_may_delete_backups_needs_confirmation() {
    let new = ["1d:14", "1d:20,1h:2", "none", "1d:13", "1h:1000"];
    assert_eq!(new.map(|new| plans::keeps_less("1d:14", new)), [false, false, false, true, true]);
    assert!(plans::keeps_less("none", "1d:14"));
}

#[test]
fn waiting_ends_only_after_a_minute_of_failures_without_progress() {
    let (start, mut patience) = (Instant::now(), Patience::default());
    for (second, state, done_bytes, gives_up) in [
        (0, "failing", 0, false),
        (50, "running", 5, false),
        (70, "failing", 0, false),
        (120, "running", 5, false),
        (129, "failing", 0, false),
        (130, "failing", 0, true),
    ] {
        let now = start + Duration::from_secs(second);
        assert_eq!(patience.has_run_out(&plan(state, done_bytes), now), gives_up, "at {second} s");
    }
}

#[test]
fn names_from_a_backup_cannot_control_the_terminal() {
    let file = json!({
        "name": HOSTILE, "kind": "symlink", "mode": 0o777, "uid": 0, "gid": 0, "size_bytes": 0, "modified": i64::MAX, "link": HOSTILE,
    });
    let verified: Verified =
        parsed(json!({"damaged_backups": ["1"], "damaged_files": [{"volume": HOSTILE, "path": HOSTILE}]}));
    let forged = BackupEntry { taken: u64::MAX, uploaded: Some(0), ..backup("1", HOSTILE, "complete") };
    for text in [
        ls::table(&[parsed(file)]).to_string(),
        catalog::table(&[forged]).to_string(),
        catalog::verified_text(&verified, true),
        summary::status_text(&parsed(json!({"plans": [plan("failing", 0)]}))),
    ] {
        assert!(text.contains("a\\u{1b}[2J\\nb") && !text.contains('\x1b'), "{text}");
    }
}

#[test]
fn a_new_key_is_private_and_replaces_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let [first, second] = ["first", "second"].map(|name| dir.path().join(name));
    let fingerprint = |path| source::read_key(path).unwrap().fingerprint();
    targets::create_key(&first).unwrap();
    targets::create_key(&second).unwrap();
    let before = fingerprint(&first);
    assert_ne!(before, fingerprint(&second));
    assert_eq!(first.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(targets::create_key(&first).is_err());
    assert_eq!(fingerprint(&first), before);
}

#[test]
fn the_latest_backup_does_not_lack_the_volume_that_was_named() {
    let mut all = ["a-1", "a-2", "b-1"].map(|id| backup(id, "db", "complete"));
    let id = |all: &[BackupEntry], volume| Some(latest_with(all, Some("db"), volume).ok()??.id.clone());
    assert_eq!(id(&all, None).as_deref(), Some("b-1"));
    all[2].volumes.remove(0);
    for (volume, expected) in [(None, None), (Some("db"), Some("a-2")), (Some("shop/wal"), Some("b-1"))] {
        assert_eq!(id(&all, volume).as_deref(), expected, "{volume:?}");
    }
}

#[test]
fn the_list_notes_a_backup_without_the_unsynced_writes() {
    let backup = BackupEntry { unflushed: true, manual: true, ..backup("1", "db", "complete") };
    assert!(catalog::table(&[backup]).to_string().contains("manual, only synced writes"));
}

#[test]
fn only_releases_before_0_3_lack_volume_backups() {
    let versions = ["0.1.0", "0.2.7", "0.3.0", "0.10.0", "1.1.0", env!("CARGO_PKG_VERSION")];
    assert_eq!(versions.map(super::lacks_backups), [true, true, false, false, false, false]);
}

#[test]
fn the_visible_text_of_a_key_opens_what_its_file_has_sealed() {
    let (file, text) = (tempfile::NamedTempFile::new().unwrap(), format!("{}\n", "k".repeat(32)));
    let visible = codec::RecoveryKey::new(&text).unwrap();
    for (way, bytes) in test_support::saved::ways(&text) {
        std::fs::write(&file, bytes).unwrap();
        for key in
            [source::read_key(file.path()), crate::bucket::recovery_key(file.path())].map(Result::unwrap)
        {
            assert!(key.open("root", visible.seal("root", b"data")).is_some(), "{way}");
            let opens = visible.open("root", key.seal("root", b"data")).is_some();
            assert!(opens || (way == "UTF-16LE without a mark" && key.warning().is_some()), "{way}");
        }
    }
}

#[test]
fn a_verification_misses_the_last_backup_of_a_plan() {
    let mut plan = plan("idle", 0);
    plan.last_complete.get_or_insert_default().id = "a-2".into();
    for (id, missing) in [("a-1", 1), ("a-2", 0), ("a-2-100-ff", 0)] {
        let listed = BackupList { backups: vec![backup(id, "db", "complete")], ..BackupList::default() };
        assert_eq!(catalog::missing_of_plans(std::slice::from_ref(&plan), &listed).len(), missing);
    }
}
