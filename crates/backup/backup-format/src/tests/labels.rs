//! The upkeep of labels, and the times of a series.

use memory_store::Kind;
use types::Nanos;

use super::fixture::{MTIME, SERIES, Series, TINY};
use crate::{LABELS, Manifest, Name, Timeline, VolumeManifest};

/// A series with one backup and no label, as release 0.3 writes it.
async fn unlabeled() -> Series {
    let mut series = Series::new(Kind::Versioned, TINY).await;
    series.commit().await;
    series
}

fn objects(series: &Series) -> Vec<String> {
    series.store.names().into_iter().filter(|name| name.starts_with(LABELS)).collect()
}

/// Whether the label admits the volumes `data` and `wal`.
async fn admitted(series: &Series) -> Option<[bool; 2]> {
    let label = series.repository.labels().await.unwrap().remove(&SERIES).expect("the series is listed")?;
    Some(["data", "wal"].map(|name| label.may_have(&series.repository, Name::Volume(name))))
}

/// A second backup, which has only the volume `wal`.
fn with_wal(series: &Series) -> Manifest {
    let volumes = vec![VolumeManifest { name: "wal".into(), ..VolumeManifest::default() }];
    Manifest { number: 2, volumes, ..series.backups[0].1.clone() }
}

#[tokio::test]
async fn a_first_label_has_the_names_of_earlier_backups_and_is_uploaded_once() {
    let series = unlabeled().await;
    let (repository, next) = (&series.repository, series.repository.seal_manifest(&with_wal(&series)));
    let listed = repository.manifests(Some(SERIES)).await.unwrap();
    repository.label(&next, &listed).await.unwrap();
    assert_eq!(admitted(&series).await, Some([true, true]));
    series.store.take_counts();
    repository.label(&next, &listed).await.unwrap();
    assert_eq!(series.store.take_counts().requests, 1);
}

#[tokio::test]
async fn upkeep_writes_updates_and_removes_a_label() {
    let series = unlabeled().await;
    let repository = &series.repository;
    repository.repair_label(SERIES, false, MTIME).await.unwrap();
    assert_eq!(admitted(&series).await, None, "another cluster may still write the series");
    repository.repair_label(SERIES, false, Nanos::from_parts(MTIME.secs() + 9 * 86_400, 0)).await.unwrap();
    assert_eq!(admitted(&series).await, Some([true, false]));

    repository.put_manifest(&repository.seal_manifest(&with_wal(&series))).await.unwrap();
    repository.repair_label(SERIES, false, MTIME).await.unwrap();
    assert_eq!((admitted(&series).await, objects(&series).len()), (Some([true, true]), 1));

    series
        .store
        .names()
        .iter()
        .filter(|name| name.starts_with("backups/"))
        .for_each(|name| series.store.lose(name));
    repository.repair_label(SERIES, true, MTIME).await.unwrap();
    assert_eq!(repository.lost(&[]).await.unwrap(), [SERIES]);
    let mut marks = repository.marks(SERIES).await.unwrap();
    repository.mark_series(&mut marks, 0, MTIME).await.unwrap();
    assert!(!repository.is_lost(SERIES).await.unwrap());
    repository.repair_label(SERIES, true, MTIME).await.unwrap();
    assert!(objects(&series).is_empty());
}

#[tokio::test]
async fn a_label_that_was_named_without_the_key_rules_nothing_out() {
    let series = unlabeled().await;
    let forged = format!("{LABELS}{SERIES}/{}-{}", "0".repeat(128), "0".repeat(32));
    series.store.shared().put(&forged, vec![1]).await.unwrap();
    assert_eq!(admitted(&series).await, None);
    series.repository.repair_label(SERIES, true, MTIME).await.unwrap();
    assert!(admitted(&series).await == Some([true, false]) && !objects(&series).contains(&forged));
}

#[test]
fn the_times_of_a_series_never_go_back() {
    let mut timeline = Timeline::default();
    // The cluster's clock is right, a little ahead, far ahead, right, and behind.
    let backups = [(1_000, 1_500), (2_100, 2_000), (90_000, 3_000), (4_000, 4_000), (5, 5_000)];
    let times = backups.map(|(taken, uploaded)| timeline.place(taken, Some(uploaded)));
    assert_eq!(times, [1_000, 2_100, 3_000, 4_000, 4_000]);
}
