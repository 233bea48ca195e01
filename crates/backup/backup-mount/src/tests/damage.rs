//! Damage and outages fail the requests that they concern, and no others.

use backup_format::{Content, Entry, Error, Repository, SeriesId, WriteOptions};
use memory_store::Fault;
use namespace::NewKind;
use random::content;
use types::Ino;

use super::fixture::{Target, attributes};
use crate::error::RequestError;

/// So large that reading one file fetches the next ones.
const LEN: usize = 100_000;

#[tokio::test]
async fn a_bad_pack_fails_exactly_its_file() {
    let target = Target::new().await;
    let mut draft = target.draft(WriteOptions { pack_bytes: LEN, ..WriteOptions::default() });
    for ino in 2..10 {
        draft.file(&ino.to_string(), ino, &content(ino, LEN)).await;
    }
    let (volume, packs) = (draft.finish().await, target.objects(".data"));
    assert_eq!(packs.len(), 8);
    target.store.flip(&packs[2], 500);
    target.store.lose(&packs[5]);
    let mounted = target.mount_volume(&volume).await;
    assert_eq!(mounted.list("").await.len(), 8);
    for ino in 2..10 {
        match (ino, mounted.read(&ino.to_string()).await) {
            (4 | 7, read) => assert!(matches!(read, Err(RequestError::Backup(error)) if error.is_damage())),
            (_, read) => assert!(read == Ok(content(ino, LEN)), "{ino}"),
        }
    }
    target.store.flip(&packs[2], 500);
    assert!(mounted.read("4").await == Ok(content(4, LEN)), "a repaired pack is read again");
}

#[tokio::test]
async fn an_unreadable_range_fails_and_is_no_hole() {
    let target = Target::new().await;
    let mut draft = target.draft(WriteOptions::default());
    draft.inode("file", 2, attributes(NewKind::File, 300));
    draft.write(2, 0, &[1; 50]).await;
    draft.changes.put(Entry::Range { ino: Ino(2), offset: 100, len: 100, content: Content::Unreadable });
    let file = target.mount_volume(&draft.finish().await).await.open("file").await.unwrap();
    assert_eq!(file.read(0, 100).await.unwrap()[49..51], [1, 0]);
    assert_eq!(file.read(0, 101).await, Err(RequestError::Unreadable));
    assert_eq!(file.read(200, 500).await, Ok(vec![0; 100]));
    assert_eq!((file.next_data(50).await, file.next_hole(100).await), (Ok(Some(100)), Ok(Some(200))));
}

#[tokio::test]
async fn a_lost_node_hides_nothing_in_silence() {
    let mut target = Target::new().await;
    let mut draft = target.draft(WriteOptions { pack_bytes: 1, node_bytes: 200 });
    for ino in 10..40 {
        draft.file(&ino.to_string(), ino, &content(ino, 10)).await;
    }
    let (volume, whole) = (draft.finish().await, target.store.clone());
    let (mut names_after_damage, mut unusable_names) = (0, 0);
    for lost in target.objects(".index") {
        let store = whole.copy();
        store.lose(&lost);
        store.lose(&lost.replace(".index", ".copy"));
        target.repository = Repository::open(store.shared(), target.repository.key().clone()).await.unwrap();
        if target.repository.reader(SeriesId(1)).index(volume.root).stat(Ino::ROOT).await.is_err() {
            continue;
        }
        let mounted = target.mount_volume(&volume).await;
        let (names, ended) = mounted.try_list("").await;
        assert!(ended.is_err() || names.len() == 30, "{lost}");
        names_after_damage += u32::from(ended.is_err() && names.last().is_some_and(|name| name == "39"));
        for ino in 10..40 {
            match mounted.read(&ino.to_string()).await {
                Ok(bytes) => assert_eq!(bytes, content(ino, 10), "{lost}"),
                Err(RequestError::Backup(error)) if error.is_damage() => {
                    unusable_names += u32::from(names.contains(&ino.to_string()));
                }
                Err(error) => panic!("{lost}: {error}"),
            }
        }
    }
    assert!(names_after_damage > 0 && unusable_names > 0);
}

#[tokio::test]
async fn nothing_remains_of_an_outage_at_any_request() {
    let target = Target::new().await;
    let mut draft = target.draft(WriteOptions { pack_bytes: 1, node_bytes: 200 });
    for ino in 2..8 {
        draft.file(&ino.to_string(), ino, &content(ino, 10)).await;
    }
    draft.name(1, "linked", 7);
    let volume = draft.finish().await;
    for requests in 0.. {
        let mounted = target.mount_volume(&volume).await;
        target.store.fail_from(requests, Fault::Before);
        let results = [mounted.try_list("").await.1, mounted.read("5").await.map(drop)];
        target.store.heal();
        assert_eq!(mounted.list("").await.len(), 7);
        assert_eq!(mounted.read("5").await, Ok(content(5, 10)));
        assert_eq!(mounted.stat("5").await.unwrap().nlink, 1);
        match results.into_iter().find_map(Result::err) {
            Some(error) => assert!(matches!(error, RequestError::Backup(Error::Store(_))), "{error}"),
            None => return assert!(requests > 3),
        }
    }
}
