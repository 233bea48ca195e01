//! What a verification finds at each depth.

use memory_store::{Action, Fault, Kind};
use object::ObjectStore;
use random::content;

use super::fixture::{SERIES, Series, key};
use crate::{Depth, Error, PackList, PackWriter, Progress, Repository, Verification, WriteOptions, verify};

/// Backup 1 has /dir/a and /dir/b in one pack. Backup 2 adds /c, and backup 3 overwrites /dir/a.
async fn series() -> Series {
    let mut series = Series::new(Kind::Plain, WriteOptions::default()).await;
    series.directory(1, "dir", 2);
    series.file(2, "a", 3, &content(1, 1000)).await;
    series.file(2, "b", 4, &content(2, 1000)).await;
    series.commit().await;
    series.file(1, "c", 5, &content(3, 1000)).await;
    series.commit().await;
    series.write(3, 0, &content(4, 1000)).await;
    series.commit().await;
    series
}

/// The damaged files of each backup.
fn files(verification: &Verification) -> Vec<String> {
    let of = |backup: &crate::VerifiedBackup| {
        assert_eq!(
            (backup.is_damaged, backup.damaged_files),
            (!backup.files.is_empty(), backup.files.len() as u64)
        );
        backup.files.iter().map(|file| file.path.as_str()).collect::<Vec<_>>().join(" ")
    };
    verification.backups.iter().map(of).collect()
}

#[tokio::test]
async fn it_says_what_it_has_not_read_and_trusts_no_listing() {
    let series = series().await;
    let (quick, full) = (series.verify(Depth::QUICK).await, series.verify(Depth::Full).await);
    assert!(quick.is_clean() && full.is_clean());
    assert_eq!((quick.packs_read, quick.bytes_not_read), (0, series.writer.packs().bytes()));
    assert_eq!(
        (full.packs_read, full.bytes_read, full.bytes_not_read),
        (full.packs, quick.bytes_not_read, 0)
    );
    let read = series.writer.packs().iter().map(|(pack, _)| pack).take(1).collect();
    let sample = series.verify(Depth::Packs { read, corrupt: Default::default() }).await;
    assert!(sample.packs_read == 1 && sample.bytes_not_read > 0, "{sample:?}");
    series.store.hide_from_listings(|_| true);
    assert!(series.verify(Depth::QUICK).await.is_clean());
    series.store.fail_from(3, Fault::Before);
    let outage = verify(&series.repository, &[series.backups[0].0], Depth::Full, &Progress::default()).await;
    assert!(matches!(outage, Err(Error::Store(_))));
}

#[tokio::test]
async fn it_names_exactly_the_files_with_lost_data() {
    let series = series().await;
    let pack = &series.objects(".data")[0];
    let bytes = series.store.get(pack, None).await.unwrap();
    series.store.flip(pack, 100);
    assert!(series.verify(Depth::QUICK).await.is_clean());
    assert_eq!(files(&series.verify(Depth::Full).await), ["/dir/a", "/dir/a", ""]);

    series.store.put(pack, bytes[..1500].to_vec()).await.unwrap();
    assert_eq!(files(&series.verify(Depth::QUICK).await), ["/dir/b"; 3]);
    let reader = series.repository.reader(SERIES);
    let wanted = [3, 4].map(|ino| (types::Ino(ino), 0..1000));
    let ranges = reader.index(series.backups[0].1.volumes[0].root).ranges(&wanted).await.unwrap();
    let read = reader.read(&[0, 1].map(|at| ranges[at][0].slice().unwrap())).await.unwrap();
    assert!(read[0] == Ok(content(1, 1000)) && read[1].is_err(), "the start of a truncated pack is readable");

    series.store.lose(pack);
    let verification = series.verify(Depth::QUICK).await;
    assert_eq!(files(&verification), ["/dir/a /dir/b", "/dir/a /dir/b", "/dir/b"]);
    assert_eq!(
        verification.damaged_packs.iter().map(|lost| lost.pack.object(SERIES)).collect::<Vec<_>>(),
        [&**pack]
    );
}

#[tokio::test]
async fn only_file_data_depends_on_a_single_object() {
    let mut series = series().await;
    let whole = series.store.clone();
    for lost in whole.names().iter().filter(|name| !name.ends_with(".data") && *name != crate::MARKER) {
        let store = whole.copy();
        series.repository = Repository::unchecked(store.shared(), key());
        store.lose(lost);
        let verification = series.verify(Depth::Full).await;
        assert_eq!(files(&verification), [""; 3], "{lost}");
        assert!(verification.backups.iter().any(|backup| !backup.problems.is_empty()), "{lost}");
        if lost.ends_with(".index") {
            store.lose(&lost.replace(".index", ".copy"));
            let verification = series.verify(Depth::QUICK).await;
            assert!(verification.backups.iter().any(|backup| backup.is_damaged), "{lost}");
            assert_eq!(verification.damaged_packs.len(), 2, "{lost}");
        }
    }
}

#[tokio::test]
async fn a_pack_that_is_needed_but_not_listed_is_damage() {
    let mut series = series().await;
    series.writer =
        PackWriter::new(&series.repository, SERIES, 4, PackList::default(), WriteOptions::default());
    series.commit().await;
    let verification = series.verify(Depth::Full).await;
    assert_eq!(
        verification.backups.iter().map(|backup| backup.is_damaged).collect::<Vec<_>>(),
        [false, false, false, true]
    );
}

#[tokio::test]
async fn a_backup_that_expires_meanwhile_is_not_damage() {
    let series = series().await;
    let (store, mut objects) = (series.store.client(), series.store.names());
    series.store.before_request(move |request| {
        if request.action == Action::List && request.name == SERIES.packs_prefix() {
            objects.drain(..).for_each(|object| store.lose(&object));
        }
    });
    assert!(series.verify(Depth::QUICK).await.is_clean());
    assert!(!series.verify(Depth::QUICK).await.is_clean(), "a backup that is missing from the start is");
}
