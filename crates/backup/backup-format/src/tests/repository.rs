//! The marker, the catalog and the writer.

use std::sync::Arc;
use std::time::Duration;

use clock::SimClock;
use codec::RecoveryKey;
use memory_store::{Fault, Kind};
use object::{ObjectError, ObjectStore};

use super::fixture::{MTIME, SERIES, Series, TINY, key, store};
use crate::{
    BackupId, Depth, Error, MARKER, Manifest, PackList, PackWriter, Repository, SealedManifest, WriteOptions,
    marker,
};

fn other_key() -> RecoveryKey {
    RecoveryKey::new(&"k".repeat(32)).unwrap()
}

#[tokio::test]
async fn each_wrong_prefix_has_its_own_error_and_stays_unchanged() {
    let store = store(Kind::Plain);
    store.set_page_size(1);
    store.put("probe/1", vec![1]).await.unwrap();
    store.put("check/1", vec![1]).await.unwrap();
    assert!(matches!(Repository::open(store.shared(), key()).await, Err(Error::NoBackups { .. })));
    let refusal = async |object: &str, bytes: Vec<u8>| {
        let store = store.copy();
        store.put(object, bytes).await.unwrap();
        let error = Repository::create(store.shared(), key(), None).await.err().unwrap();
        assert_eq!(store.counts().puts, 1);
        error
    };
    assert!(
        matches!(refusal("root", vec![1]).await, Error::ForeignPrefix { object, .. } if object == "root")
    );
    assert!(matches!(refusal(MARKER, marker::encode(&other_key(), 1)).await, Error::WrongKey { .. }));
    assert!(matches!(
        refusal(MARKER, marker::encode(&key(), 2)).await,
        Error::NewerFormat { version: 2, .. }
    ));
    assert!(matches!(refusal(MARKER, vec![1]).await, Error::Damaged { .. }));

    Repository::create(store.shared(), key(), None).await.unwrap();
    store.hide_from_listings(|_| true);
    assert!(matches!(
        Repository::create(store.shared(), other_key(), None).await,
        Err(Error::WrongKey { .. })
    ));
    store.fail_from(0, Fault::Before);
    assert!(matches!(Repository::open(store.shared(), key()).await, Err(Error::Store(_))));
}

#[tokio::test]
async fn a_lost_or_damaged_marker_loses_no_backup() {
    let mut series = Series::new(Kind::Plain, TINY).await;
    series.commit().await;
    for is_lost in [true, false] {
        let store = series.store.copy();
        if is_lost {
            store.lose(MARKER)
        } else {
            store.flip(MARKER, 50)
        }
        assert!(matches!(
            Repository::create(store.shared(), other_key(), None).await,
            Err(Error::WrongKey { .. })
        ));
        Repository::open(store.shared(), key()).await.unwrap();
        let repository = Repository::create(store.shared(), key(), None).await.unwrap();
        assert!(repository.is_marker(&store.get(MARKER, None).await.unwrap()));
    }
}

#[tokio::test]
async fn backups_survive_when_every_object_is_overwritten_and_deleted() {
    let mut series = Series::new(Kind::Locking, TINY).await;
    for ino in 2..5 {
        series.file(1, format!("f{ino}"), ino, &random::content(ino, 5000)).await;
        series.commit().await;
    }
    let before = series.repository.manifests(None).await.unwrap();
    series.store.overwrite_and_delete_all();
    series.store.set_read_only(true);
    series.repository = Repository::open(series.store.shared(), key()).await.unwrap();
    let catalog = series.repository.catalog(None).await.unwrap();
    assert_eq!(catalog.len(), 3);
    for ((listed, manifest), (before, written)) in catalog.into_iter().zip(before.iter().zip(&series.backups))
    {
        assert_eq!(
            (&(listed.name, manifest.unwrap()), listed.uploaded, listed.copies),
            (written, before.uploaded, 2)
        );
    }
    assert!(series.verify(Depth::Full).await.is_clean());
    let to = tempfile::tempdir().unwrap();
    series.extract("/", to.path(), false).await.unwrap();
    assert_eq!(std::fs::read(to.path().join("f3")).unwrap(), random::content(3, 5000));
}

#[tokio::test]
async fn a_manifest_is_found_despite_a_lost_copy_a_short_listing_and_forgeries() {
    let mut series = Series::new(Kind::Versioned, TINY).await;
    series.commit().await;
    let (repository, (name, manifest)) = (&series.repository, series.backups[0].clone());
    let (id, [first, second]) = (name.id.to_string(), name.objects());
    let upload = async |sealed: SealedManifest| {
        let [object, _] = sealed.name.objects();
        series.store.put(&object, sealed.bytes).await.unwrap();
    };
    series.store.flip(&first, 30);
    upload(SealedManifest::new(&other_key(), name.id, 1, b"{}")).await;
    assert_eq!(repository.find(&id).await, Ok((name, manifest.clone())));

    upload(repository.seal_manifest(&Manifest { time: 5, ..manifest.clone() })).await;
    assert!(matches!(repository.find(&id).await, Err(Error::Invalid(_))));
    assert_eq!(repository.find(&name.to_string()).await, Ok((name, manifest.clone())));

    let next = BackupId { number: 2, ..name.id };
    assert!(matches!(repository.find(&next.to_string()).await, Err(Error::NotFound(_))));
    upload(SealedManifest::new(&key(), next, 1, br#"{"format":2,"volumes":7}"#)).await;
    assert!(matches!(repository.find(&next.to_string()).await, Err(Error::NewerFormat { version: 2, .. })));

    series.store.hide_from_listings(|_| true);
    assert_eq!(repository.manifest(&name).await, Ok(manifest));
    series.store.lose(&second);
    assert!(matches!(repository.manifest(&name).await, Err(Error::Damaged { .. })));
    series.store.lose(&first);
    assert!(matches!(repository.manifest(&name).await, Err(Error::Missing { .. })));
}

#[tokio::test]
async fn a_pack_list_names_every_pack_and_only_grows() {
    let (mut series, mut previous) = (Series::new(Kind::Plain, TINY).await, PackList::default());
    for ino in 2..34 {
        series.file(1, "file", ino, b"bytes").await;
        series.commit().await;
        let list = series.writer.packs().clone();
        let mut stored = series.store.names();
        stored.retain(|name| name.starts_with("packs/"));
        let mut listed: Vec<String> = list.iter().map(|(pack, _)| pack.object(SERIES)).collect();
        listed.sort();
        assert_eq!(listed, stored);
        assert!(previous.iter().all(|(pack, info)| list.get(pack) == Some(info)));
        assert!(series.backups.last().unwrap().1.packs.len() <= 8);
        previous = list;
    }
}

#[tokio::test]
async fn a_failed_upload_fails_every_later_call() {
    let (store, options) = (store(Kind::Plain), WriteOptions { pack_bytes: 1, ..TINY });
    let repository = Repository::create(store.shared(), key(), None).await.unwrap();
    for failing in 0..8 {
        let mut writer = PackWriter::new(&repository, SERIES, 1, PackList::default(), options);
        store.fail_at(failing, Fault::Before);
        for _ in 0..8 {
            let _ = writer.write(&[b"piece"]).await;
        }
        assert!(matches!(writer.flush().await, Err(Error::Store(_))));
        assert!(writer.flush().await.is_err() && writer.save_list().await.is_err());
    }
    store.set_quota(Some(0));
    let mut writer = PackWriter::new(&repository, SERIES, 1, PackList::default(), TINY);
    writer.write(&[b"piece"]).await.unwrap();
    assert!(matches!(writer.flush().await, Err(Error::Store(ObjectError::Full(_)))));
}

#[tokio::test]
async fn a_locked_repository_locks_everything_that_it_writes() {
    let store = store(Kind::Locking);
    let until = types::Nanos(MTIME.0 + 1_000_000_000_000);
    let repository = Repository::create(store.shared(), key(), Some(until)).await.unwrap();
    let repository = repository.with_lock(Duration::from_secs(1000), Arc::new(SimClock::new(MTIME)));
    let mut writer = PackWriter::new(&repository, SERIES, 1, PackList::default(), TINY);
    writer.write(&[b"piece"]).await.unwrap();
    let manifest = Manifest { packs: writer.save_list().await.unwrap(), ..Default::default() };
    repository.put_manifest(&repository.seal_manifest(&manifest)).await.unwrap();
    assert_eq!(store.names().len(), 6);
    for name in store.names() {
        assert!(matches!(store.shared().purge(&name).await, Err(ObjectError::Denied(_))), "{name}");
    }
}
