//! Buckets on real volumes. The system tests cover HTTP.

mod cost;
mod pods;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::{TryStreamExt, stream};
use gateway::{Caller, Gateway, Nanos, Stability};
use gateway_fixture::Fixture;
use random::Random;
use s3s::dto::{ETag, ETagCondition};
use s3s::{S3ErrorCode, S3Result};
use test_support::settings::histories;

use super::listing::Query;
use super::sorted::{SortedDirectories, WINDOW_BYTES};
use super::{Bucket, uploads};
use crate::checksum::Digest;
use crate::conditions::Conditions;
use crate::key::Key;
use crate::record::{Headers, Object, UploadRecord};
use crate::transfer;

const ALL: Query<'_> = Query { prefix: "", delimiter: "", after: "", max: 1000 };

fn bucket_of(gateway: &Gateway) -> Bucket {
    let sorted = Arc::new(SortedDirectories::new(WINDOW_BYTES));
    Bucket { volume: gateway.volumes()[0].clone(), caller: Caller::new(1000, 1000, Vec::new()), sorted }
}

async fn start() -> (Fixture, Bucket) {
    let fixture = Fixture::new(&["data"]).await;
    let bucket = bucket_of(&fixture.gateway());
    (fixture, bucket)
}

fn key(text: &str) -> Key<'_> {
    Key::parse(text).unwrap()
}

async fn put(bucket: &Bucket, name: &str, headers: Headers) -> S3Result<Object> {
    let (key, always) = (Key::parse(name)?, Conditions::default());
    if key.file_name().is_none() {
        return bucket.put_marker(key, headers, &always).await;
    }
    let draft = bucket.draft(key, &always).await?;
    let digest = transfer::digest(stream::iter([Ok(name.into())]), None, Some(&draft)).await?;
    bucket.publish(key, &draft, digest.into(), headers, &always).await
}

async fn delete(bucket: &Bucket, name: &str) {
    let is_deleted = bucket.delete(key(name)).await.unwrap();
    bucket.prune(key(name), is_deleted).await;
}

fn upload_record() -> UploadRecord {
    UploadRecord {
        key: "a".to_owned(),
        headers: Headers::new(),
        algorithm: None,
        composite: true,
        owner: Some(1000),
    }
}

/// Follows a listing through all its pages.
async fn list(bucket: &Bucket, query: Query<'_>) -> Vec<String> {
    let (mut keys, began) = (Vec::new(), Instant::now());
    loop {
        let after = keys.last().map_or(query.after, String::as_str);
        let page = bucket.list(Query { after, ..query }, began).await.unwrap().page;
        assert!(!page.is_truncated || page.items.len() == query.max);
        keys.extend(page.items.into_iter().map(|item| item.key));
        if !page.is_truncated {
            return keys;
        }
    }
}

/// What S3 lists for a flat set of keys.
fn model_listing(keys: &BTreeSet<String>, query: Query<'_>) -> Vec<String> {
    let items = keys.iter().filter_map(|key| {
        let split = key
            .strip_prefix(query.prefix)?
            .split_once(query.delimiter)
            .filter(|_| !query.delimiter.is_empty());
        Some(split.map_or(key.clone(), |(head, _)| [query.prefix, head, query.delimiter].concat()))
    });
    items.filter(|item| item.as_str() > query.after).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Has characters on both sides of the slash, where the order of names differs from that of keys.
fn random_text(random: &mut Random, max: u64) -> String {
    (0..random.below(max + 1)).map(|_| random.pick(&['-', '/', '/', '0', 'a', 'é'])).collect()
}

#[tokio::test]
async fn listings_match_a_flat_set_of_keys() {
    // The small windows hold three names.
    let mut most_keys = [0; 2];
    for seed in histories(1..3) {
        let variant = seed as usize % 2;
        let window_bytes = [110, WINDOW_BYTES][variant];
        let (_fixture, bucket) = start().await;
        let bucket = Bucket { sorted: Arc::new(SortedDirectories::new(window_bytes)), ..bucket };
        let (mut random, mut keys) = (Random::new(seed), BTreeSet::new());
        for _ in 0..200 {
            let name = random_text(&mut random, 6);
            if put(&bucket, &name, Headers::new()).await.is_ok() {
                keys.insert(name);
            }
            let [prefix, delimiter, after] = [2, 2, 3].map(|max| random_text(&mut random, max));
            let query = Query {
                prefix: &prefix,
                delimiter: &delimiter,
                after: &after,
                max: random.pick(&[1, 3, 99]),
            };
            assert_eq!(list(&bucket, query).await, model_listing(&keys, query), "seed {seed}: {query:?}");
        }
        most_keys[variant] = most_keys[variant].max(keys.len());
        while let Some(name) = keys.pop_first() {
            delete(&bucket, &name).await;
            if keys.len() % 10 == 0 {
                assert_eq!(list(&bucket, ALL).await, model_listing(&keys, ALL), "seed {seed}");
            }
        }
    }
    assert!(most_keys.iter().all(|keys| *keys > 40), "{most_keys:?}");
}

#[tokio::test]
async fn a_listing_sees_another_gateway_and_records_that_exceed_one_message() {
    let (fixture, bucket) = start().await;
    let other = bucket_of(&*fixture.other().await);
    assert!(list(&bucket, ALL).await.is_empty());
    let mut expected = Vec::new();
    for name in 10..30 {
        let headers = Headers::from([("x-amz-meta-a".to_owned(), "a".repeat(60_000))]);
        expected.push(put(&other, &name.to_string(), headers).await.unwrap().etag());
    }
    let page = bucket.list(ALL, Instant::now()).await.unwrap().page;
    assert_eq!(page.items.into_iter().map(|item| item.object.unwrap().1).collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn one_of_the_conditional_writers_on_two_gateways_wins() {
    let (fixture, bucket) = start().await;
    let buckets = [bucket, bucket_of(&*fixture.other().await)];
    let mut conditions = Conditions { none_match: Some(vec![ETagCondition::Any]), ..Conditions::default() };
    for round in 0..3 {
        let mut drafts = Vec::new();
        for bucket in buckets.iter().cycle().take(16) {
            drafts.push((bucket, bucket.draft(key("a/b"), &conditions).await.unwrap()));
        }
        let writers = drafts.iter().enumerate().map(|(writer, (bucket, draft))| {
            let digest = Digest { etag: format!("{round}-{writer}"), checksum: None };
            bucket.publish(key("a/b"), draft, digest.into(), Headers::new(), &conditions)
        });
        let results = join_all(writers).await;
        let winners: Vec<_> = results.iter().flatten().map(Object::etag).collect();
        assert_eq!(winners, [buckets[0].find(key("a/b")).await.unwrap().unwrap().etag()]);
        for error in results.into_iter().filter_map(Result::err) {
            assert_eq!(*error.code(), S3ErrorCode::PreconditionFailed);
        }
        let winner = ETagCondition::ETag(ETag::Strong(winners[0].clone()));
        conditions = Conditions { matches: Some(vec![winner]), ..Conditions::default() };
    }
}

#[tokio::test]
async fn a_read_survives_a_replacement_but_not_a_change_in_place() {
    let (fixture, bucket) = start().await;
    let other = bucket_of(&*fixture.other().await);
    let read =
        |opened: super::Opened| transfer::read(opened.file.unwrap(), opened.object.attr, 0..4).try_concat();
    put(&bucket, "file", Headers::new()).await.unwrap();
    let opened = bucket.open(key("file")).await.unwrap();
    let second = put(&other, "file", Headers::new()).await.unwrap();
    assert_eq!(read(opened).await.unwrap(), b"file");

    let opened = bucket.open(key("file")).await.unwrap();
    other.volume.write(&other.caller, second.attr.ino, 0, b"m".to_vec(), Stability::Unstable).await.unwrap();
    assert!(read(opened).await.is_err());
    assert_ne!(bucket.find(key("file")).await.unwrap().unwrap().etag(), second.etag());
}

#[tokio::test]
async fn an_upload_is_private_and_expires_after_its_last_part() {
    let (_fixture, bucket) = start().await;
    let id = bucket.create_upload(upload_record(), Nanos(0)).await.unwrap();
    let upload = bucket.upload(key("a"), &id).await.unwrap();
    let draft = bucket.draft_part(&upload).await.unwrap();
    bucket.publish_part(&upload, 1, &draft, Digest::default()).await.unwrap();
    let stranger = Bucket { caller: Caller::new(1001, 1000, Vec::new()), ..bucket.clone() };
    assert!(stranger.upload(key("a"), &id).await.is_err() && bucket.upload(key("b"), &id).await.is_err());

    let (last_part, expiry) =
        (bucket.upload(key("a"), &id).await.unwrap().dir.mtime.0, Duration::from_nanos(100));
    uploads::expire(&bucket.volume, expiry, Nanos(last_part + 99)).await.unwrap();
    assert_eq!(bucket.part_numbers(upload.dir.ino).await.unwrap(), [1]);
    uploads::expire(&bucket.volume, expiry, Nanos(last_part + 100)).await.unwrap();
    assert!(bucket.is_empty(&bucket.volume.getattr(gateway::Ino::ROOT).await.unwrap()).await.unwrap());
}

#[tokio::test]
async fn a_volume_with_a_key_stores_no_plain_digest() {
    let (mut fixture, plain) = start().await;
    let (secret, stranger) = (
        bucket_of(&*fixture.other_with_key([1; 32]).await),
        bucket_of(&*fixture.other_with_key([2; 32]).await),
    );
    let headers = Headers::from([("content-type".into(), "a/b".into())]);
    let md5 = put(&plain, "pin", headers.clone()).await.unwrap().etag();
    let stored = async || {
        let ino = plain.find(key("pin")).await.unwrap().unwrap().attr.ino;
        String::from_utf8(plain.volume.get_xattr(&Caller::ROOT, ino, crate::record::XATTR).await.unwrap())
            .unwrap()
    };
    assert!(stored().await.contains(&md5));

    assert_eq!(put(&secret, "pin", headers.clone()).await.unwrap().etag(), md5);
    assert!(!stored().await.contains(&md5), "{}", stored().await);
    assert_eq!(secret.find(key("pin")).await.unwrap().unwrap().etag(), md5);
    let page = secret.list(ALL, Instant::now()).await.unwrap().page;
    assert_eq!(page.items[0].object.as_ref().unwrap().1, md5);

    // As on a copy of the file in another volume: only the ETag changes.
    let copy = stranger.find(key("pin")).await.unwrap().unwrap();
    assert!(copy.etag().ends_with("-1") && copy.headers == headers, "{copy:?}");
}
