use backup_format::{LABELS, Manifest, ManifestName, Mark, Progress, Repository, SeriesId, VolumeManifest};
use clock::SimClock;
use codec::RecoveryKey;
use memory_store::{Kind, MemoryStore};
use serde_json::json;
use status::volume_backup::{Operation, Outcome, Search};
use types::Nanos;

const NOW: u64 = 1_800_000_000;
const NOW_NANOS: Nanos = Nanos(NOW as i64 * 1_000_000_000);

struct Bucket {
    store: MemoryStore,
    repository: Repository,
}

/// Backup `number` of the plan `plan-SERIES`, which has the volume `volume-SERIES` with the claim `team-SERIES/data`.
fn manifest(series: u64, number: u64) -> Manifest {
    let claim = Some(json!({"namespace": format!("team-{series}"), "name": "data"}));
    let volumes =
        vec![VolumeManifest { name: format!("volume-{series}"), claim, ..VolumeManifest::default() }];
    let plan = format!("plan-{series}");
    Manifest { series: SeriesId(series), number, time: 100 * number, plan, volumes, ..Manifest::default() }
}

fn latest(name: &str) -> Search {
    Search { name: Some(name.to_owned()), depth: Some(1), ..Search::default() }
}

impl Bucket {
    async fn new() -> Bucket {
        let store = MemoryStore::new(Kind::Versioned, SimClock::new(NOW_NANOS));
        let key = RecoveryKey::new(&"k".repeat(32)).unwrap();
        Bucket { repository: Repository::create(store.shared(), key, None).await.unwrap(), store }
    }

    async fn add(&self, manifest: Manifest) -> ManifestName {
        let sealed = self.repository.seal_manifest(&manifest);
        // The series that need their earlier manifests are tested with the labels.
        self.repository.label(&sealed, &[]).await.unwrap();
        self.repository.put_manifest(&sealed).await.unwrap();
        sealed.name
    }

    async fn add_as_release_0_3(&self, manifest: Manifest) {
        self.repository.put_manifest(&self.repository.seal_manifest(&manifest)).await.unwrap();
    }

    /// The numbers of the backups on all pages, and the requests that they took.
    async fn find(&self, search: Search) -> (Vec<u64>, u64) {
        let (mut numbers, mut cursor) = (Vec::new(), None);
        self.store.take_counts();
        loop {
            let search = Some(search.clone());
            let list =
                Operation::List { target: None, plan: None, volume: None, backup: None, search, cursor };
            let (store, key) = (self.store.shared(), self.repository.key().clone());
            let outcome = crate::inspect("vault", store, key, &list, &Progress::default()).await;
            let Ok(Outcome::Backups(page)) = outcome else { panic!("{outcome:?}") };
            numbers.extend(page.backups.iter().map(|one| one.id[17..].parse::<u64>().unwrap()));
            cursor = page.next;
            if cursor.is_none() {
                return (numbers, self.store.take_counts().requests);
            }
        }
    }
}

#[tokio::test]
async fn a_search_costs_the_same_beside_100_plans_with_30_backups_each() {
    let bucket = Bucket::new().await;
    let searches = [
        latest("plan-0"),
        latest("volume-0"),
        latest("team-0/data"),
        Search { until: Some(1_050), ..latest("plan-0") },
        Search { name: None, namespaces: vec!["team-0".into()], ..latest("") },
    ];
    let mut results = Vec::new();
    for plans in [0..1, 1..101] {
        for series in plans {
            for number in 1..=30 {
                bucket.add(manifest(series, number)).await;
            }
        }
        for search in &searches {
            results.push(bucket.find(search.clone()).await);
        }
    }
    let (alone, beside) = results.split_at(searches.len());
    assert_eq!(alone, beside);
    assert_eq!((&alone[0], &alone[3].0), (&(vec![1, 30], 8), &vec![1, 10, 11, 30]));
}

#[tokio::test]
async fn a_search_goes_back_to_a_complete_backup_that_has_the_volume() {
    let (bucket, mut names) = (Bucket::new().await, Vec::new());
    for number in 1..=20 {
        let mut next = manifest(1, number);
        next.volumes[0].unreadable_files = u64::from(number == 20);
        next.volumes
            .extend((number <= 6).then(|| VolumeManifest { name: "wal".into(), ..Default::default() }));
        names.push(bucket.add(next).await);
    }
    let mut marks = bucket.repository.marks(SeriesId(1)).await.unwrap();
    for (number, mark) in [(1, Mark::Expired), (3, Mark::Kept), (19, Mark::Deleted)] {
        bucket.repository.mark(&mut marks, &names[number - 1], mark, NOW_NANOS).await.unwrap();
    }
    assert_eq!(bucket.find(latest("plan-1")).await.0, [2, 3, 17, 18, 20]);
    assert!(bucket.find(Search { depth: Some(4), ..latest("plan-1") }).await.0.contains(&15));
    for search in [latest("wal"), Search { volume: Some("wal".into()), ..latest("plan-1") }] {
        assert!(bucket.find(search).await.0.contains(&6));
    }
    assert_eq!(bucket.find(Search { depth: None, ..latest("plan-1") }).await.0, Vec::from_iter(1..=20));
}

#[tokio::test]
async fn a_backup_is_found_if_its_label_is_absent_lost_or_outdated() {
    let bucket = Bucket::new().await;
    for number in 1..=5 {
        let mut old = manifest(1, number);
        if number == 2 {
            old.volumes[0].name = "for-a-day".into();
        }
        bucket.add_as_release_0_3(old).await;
    }
    assert!(bucket.find(latest("for-a-day")).await.0.contains(&2));

    bucket.add(manifest(2, 7)).await;
    let mut grown = manifest(2, 8);
    grown.volumes.push(VolumeManifest { name: "late".into(), ..VolumeManifest::default() });
    bucket.add_as_release_0_3(grown).await;
    assert!(bucket.find(latest("late")).await.0.is_empty());
    assert_eq!(bucket.find(Search { thorough: true, ..latest("late") }).await.0, [7, 8]);

    bucket
        .store
        .names()
        .iter()
        .filter(|name| name.starts_with(LABELS))
        .for_each(|name| bucket.store.lose(name));
    assert_eq!(bucket.find(latest("late")).await.0, [7, 8]);
}

#[tokio::test]
async fn pages_have_each_backup_once() {
    let bucket = Bucket::new().await;
    for number in 1..=12_u64 {
        let mut large = manifest(number.div_ceil(4), number);
        large.volumes[0].options.insert("padding".into(), "x".repeat(200 << 10));
        bucket.add(large).await;
    }
    assert_eq!(bucket.find(Search::default()).await.0, Vec::from_iter(1..=12));
}

#[tokio::test]
async fn a_series_that_has_lost_all_manifests_is_a_problem_until_it_is_deleted() {
    let bucket = Bucket::new().await;
    bucket.add(manifest(1, 1)).await.objects().iter().for_each(|object| bucket.store.lose(object));
    let problems = async |operation: Operation| {
        let (store, key) = (bucket.store.shared(), bucket.repository.key().clone());
        match crate::inspect("vault", store, key, &operation, &Progress::default()).await {
            Ok(Outcome::Backups(page)) => page.problems.len(),
            Ok(Outcome::Verified(verified)) => verified.problems.len(),
            other => panic!("{other:?}"),
        }
    };
    let list = |search| Operation::List {
        target: None,
        plan: None,
        volume: None,
        backup: None,
        search,
        cursor: None,
    };
    for expected in [1, 0] {
        assert_eq!(problems(list(Some(latest("team-1/data")))).await, expected);
        assert_eq!(problems(list(Some(Search { thorough: true, ..latest("team-2/data") }))).await, 0);
        assert_eq!(problems(list(None)).await, expected);
        assert_eq!(problems(Operation::Verify { target: None, backup: None, full: false }).await, expected);
        let mut marks = bucket.repository.marks(SeriesId(1)).await.unwrap();
        bucket.repository.mark_series(&mut marks, 0, NOW_NANOS).await.unwrap();
    }
}
