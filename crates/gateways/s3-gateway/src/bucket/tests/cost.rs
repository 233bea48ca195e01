//! What listings cost, counted in the directory entries that the metadata service returns.

use std::collections::BTreeSet;
use std::time::Instant;

use futures_util::future::join_all;
use random::Random;

use super::{ALL, Headers, Query, bucket_of, delete, list, put, start};

const FILES: usize = 100;

#[tokio::test]
async fn own_changes_cause_no_scan() {
    let (fixture, bucket) = start().await;
    for number in 0..FILES {
        put(&bucket, &format!("{number:03}"), Headers::new()).await.unwrap();
    }
    assert_eq!(list(&bucket, ALL).await.len(), FILES);
    let scanned = fixture.entries_read();
    assert!(scanned >= FILES as u64);
    let writers = (0..4).map(|writer| {
        let bucket = &bucket;
        async move {
            let (file, nested) = (format!("new-{writer}"), format!("dir-{writer}/file"));
            for name in [&file, &file, &nested] {
                put(bucket, name, Headers::new()).await.unwrap();
                assert_eq!(list(bucket, Query { prefix: &name[..5], ..ALL }).await, [name.as_str()]);
            }
            for name in [&file, &nested] {
                delete(bucket, name).await;
                assert!(list(bucket, Query { prefix: &name[..5], ..ALL }).await.is_empty());
            }
        }
    });
    join_all(writers).await;
    let again = fixture.entries_read() - scanned;
    assert!(again < FILES as u64, "{again} entries were read again");
}

#[tokio::test]
async fn a_change_by_another_client_is_seen_among_own_changes() {
    let (fixture, bucket) = start().await;
    let buckets = [bucket, bucket_of(&*fixture.other().await)];
    let (seed, mut keys) = (53, BTreeSet::new());
    let mut random = Random::new(seed);
    for round in 0..60 {
        let mut changes = Vec::new();
        for name in ["a", "b", "c/d", "e/f"] {
            if random.below(2) == 0 {
                changes.push((&buckets[usize::from(random.below(4) == 0)], name, random.below(3) > 0));
            }
        }
        join_all(changes.iter().map(|&(bucket, name, is_put)| async move {
            match is_put {
                true => drop(put(bucket, name, Headers::new()).await.unwrap()),
                false => delete(bucket, name).await,
            }
        }))
        .await;
        for (_, name, is_put) in changes {
            if is_put {
                keys.insert(name)
            } else {
                keys.remove(name)
            };
        }
        let expected: Vec<_> = keys.iter().copied().collect();
        assert_eq!(list(&buckets[0], ALL).await, expected, "seed {seed}, round {round}");
    }
}

#[tokio::test]
async fn a_name_that_is_put_and_deleted_at_once_is_listed_if_it_exists() {
    let (_fixture, bucket) = start().await;
    for delay in 0..40 {
        put(&bucket, "name", Headers::new()).await.unwrap();
        list(&bucket, ALL).await;
        let deletion = async {
            for _ in 0..delay {
                tokio::task::yield_now().await;
            }
            delete(&bucket, "name").await;
        };
        tokio::join!(put(&bucket, "name", Headers::new()), deletion).0.unwrap();
        let exists = bucket.find(super::key("name")).await.unwrap().is_some();
        assert_eq!(list(&bucket, ALL).await.len(), usize::from(exists), "delay {delay}");
    }
}

#[tokio::test]
async fn paging_scans_a_changing_directory_once() {
    let (fixture, bucket) = start().await;
    let pod = bucket_of(&*fixture.other().await);
    for number in 0..FILES {
        put(&pod, &format!("{number:03}"), Headers::new()).await.unwrap();
    }
    let (began, before, mut after) = (Instant::now(), fixture.entries_read(), String::new());
    for page in 0..10 {
        let items =
            bucket.list(Query { after: &after, max: FILES / 10, ..ALL }, began).await.unwrap().page.items;
        after.clone_from(&items.last().unwrap().key);
        put(&pod, &format!("new-{page}"), Headers::new()).await.unwrap();
    }
    assert_eq!((after.as_str(), fixture.entries_read() - before), ("099", FILES as u64));
}

#[tokio::test]
async fn small_directories_are_read_together() {
    let (fixture, pod) = start().await;
    let bucket = bucket_of(&*fixture.other().await);
    let keys: Vec<_> = (0..40).map(|number| format!("{number:02}/sub/file")).collect();
    for name in &keys {
        put(&pod, name, Headers::new()).await.unwrap();
    }
    assert_eq!(list(&bucket, ALL).await, keys);
    let before = fixture.entries_read();
    assert_eq!(list(&bucket, ALL).await, keys);
    assert_eq!(fixture.entries_read() - before, 2 * keys.len() as u64);
    assert!(fixture.most_scans_at_once() >= 8, "{}", fixture.most_scans_at_once());

    // A small page reads only a little ahead.
    let before = fixture.entries_read();
    bucket.list(Query { max: 1, ..ALL }, Instant::now()).await.unwrap();
    assert_eq!(fixture.entries_read() - before, 4);
}
