//! S3 clients and pods on the same files.

use gateway::{Attr, Caller, Ino, Nanos, NewKind, SetAttr, Stability, UPLOADS_DIR};
use hyper::HeaderMap;
use hyper::header::{HeaderValue, USER_AGENT};
use s3s::S3ErrorCode;
use s3s::dto::ETagCondition;

use super::{
    ALL, Bucket, Conditions, Digest, Headers, Query, bucket_of, delete, key, list, put, start, upload_record,
};
use crate::record::{ORIGIN_XATTR, S3CMD_ATTRS, UNKNOWN_MD5, UploadRecord};

const TOP: Query<'_> = Query { delimiter: "/", ..ALL };

fn headers(names: &[&str]) -> Headers {
    names.iter().map(|&name| (name.to_owned(), "x".to_owned())).collect()
}

fn mode(mode: u32) -> SetAttr {
    SetAttr { mode: Some(mode), ..SetAttr::default() }
}

fn owner(uid: u32) -> SetAttr {
    SetAttr { uid: Some(uid), ..SetAttr::default() }
}

async fn inode(bucket: &Bucket, path: &str) -> Option<Ino> {
    bucket.as_root().resolve(key(path)).await.unwrap().map(|attr| attr.ino)
}

/// Creates an inode as a pod does.
async fn make(pod: &Bucket, parent: Ino, name: &str, kind: NewKind) -> Attr {
    pod.volume.make(&pod.caller, parent, name.as_bytes(), kind, mode(0o755)).await.unwrap()
}

#[tokio::test]
async fn headers_that_describe_the_bytes_go_with_them() {
    let (fixture, bucket) = start().await;
    let pod = bucket_of(&*fixture.other().await);
    let stored = headers(&["content-encoding", "content-type", "x-amz-meta-mtime"]);
    let ino = put(&bucket, "file", stored.clone()).await.unwrap().attr.ino;
    pod.volume.setattr(&pod.caller, ino, mode(0o600)).await.unwrap();
    assert_eq!(bucket.open(key("file")).await.unwrap().object.headers, stored);
    pod.volume.write(&pod.caller, ino, 0, b"same".to_vec(), Stability::Unstable).await.unwrap();
    assert_eq!(bucket.open(key("file")).await.unwrap().object.headers, headers(&["content-type"]));
}

#[tokio::test]
async fn s3cmd_gets_an_md5_that_matches_nothing_after_a_change() {
    let (fixture, bucket) = start().await;
    let pod = bucket_of(&*fixture.other().await);
    let mut values = Vec::new();
    for name in ["a", "b"] {
        let ino = put(&bucket, name, headers(&[S3CMD_ATTRS])).await.unwrap().attr.ino;
        pod.volume.write(&pod.caller, ino, 0, b"x".to_vec(), Stability::Unstable).await.unwrap();
        values.push(bucket.open(key(name)).await.unwrap().object.headers[S3CMD_ATTRS].clone());
    }
    // s3cmd ignores an MD5 with a dash.
    assert!(values.iter().all(|value| value.starts_with(UNKNOWN_MD5) && !value.contains('-')), "{values:?}");
    assert_ne!(values[0], values[1]);
}

#[tokio::test]
async fn only_s3cmd_gets_such_an_md5_for_a_file_that_it_has_not_uploaded() {
    let (fixture, bucket) = start().await;
    let pod = bucket_of(&*fixture.other().await);
    let ino = put(&bucket, "file", Headers::new()).await.unwrap().attr.ino;
    let seen = async |request: &HeaderMap| {
        let mut object = bucket.open(key("file")).await.unwrap().object;
        object.describe_for(request);
        object.headers.remove(S3CMD_ATTRS)
    };
    let (s3cmd, mut other) = (HeaderMap::new(), HeaderMap::new());
    other.insert(USER_AGENT, HeaderValue::from_static("rclone"));
    assert_eq!(seen(&s3cmd).await, None);
    pod.volume.write(&pod.caller, ino, 0, b"x".to_vec(), Stability::Unstable).await.unwrap();
    assert!(seen(&s3cmd).await.is_some_and(|value| value.starts_with(UNKNOWN_MD5)));
    assert_eq!(seen(&other).await, None);
}

#[tokio::test]
async fn new_metadata_needs_the_permission_to_replace_the_file() {
    let (_fixture, bucket) = start().await;
    let old = put(&bucket, "dir/file", Headers::new()).await.unwrap();
    let stranger = Bucket { caller: Caller::new(7, 7, Vec::new()), ..bucket.clone() };
    let replace = async |by: &Bucket| {
        by.replace_record(key("dir/file"), &old, old.content.clone().unwrap(), headers(&["expires"])).await
    };
    assert_eq!(*replace(&stranger).await.unwrap_err().code(), S3ErrorCode::AccessDenied);
    replace(&bucket).await.unwrap();
    let new = bucket.find(key("dir/file")).await.unwrap().unwrap();
    assert_eq!((new.attr.ino, new.etag(), new.headers), (old.attr.ino, old.etag(), headers(&["expires"])));
}

#[tokio::test]
async fn a_configured_directory_stays_and_is_hidden() {
    let (fixture, bucket) = start().await;
    let (volume, root) = (bucket_of(&*fixture.other().await).volume, &Caller::ROOT);
    for setting in ["nothing", "mode", "owner", "xattr", "quota", "policy", "old-nothing", "old-mode"] {
        let (dir, file) = (format!("{setting}/dir/"), format!("{setting}/dir/file"));
        put(&bucket, &file, Headers::new()).await.unwrap();
        let ino = inode(&bucket, &dir).await.unwrap();
        if setting.starts_with("old-") {
            volume.remove_xattr(root, ino, ORIGIN_XATTR).await.unwrap();
        }
        match setting {
            "mode" | "old-mode" => _ = volume.setattr(root, ino, mode(0o700)).await.unwrap(),
            "owner" => _ = volume.setattr(root, ino, owner(7)).await.unwrap(),
            "xattr" => volume.set_xattr(root, ino, b"trusted.holdfast.mounted", Vec::new()).await.unwrap(),
            "quota" => fixture.set_quota(ino, 1 << 20).await,
            "policy" => fixture.set_policy(ino).await,
            _ => {}
        }
        let expected = (!setting.ends_with("nothing")).then_some(ino);
        // Neither the last key nor the directory's own key takes the settings along.
        for deleted in [&file, &dir] {
            delete(&bucket, deleted).await;
            assert_eq!(inode(&bucket, &dir).await, expected, "{deleted}");
            assert!(bucket.find(key(&dir)).await.unwrap().is_none(), "{deleted}");
            assert!(list(&bucket, ALL).await.is_empty() && list(&bucket, TOP).await.is_empty(), "{deleted}");
            if expected.is_some() {
                put(&bucket, &dir, Headers::new()).await.unwrap();
                assert_eq!(list(&bucket, ALL).await, [dir.as_str()]);
                delete(&bucket, &dir).await;
            }
        }
    }
    assert_eq!(inode(&bucket, "nothing/").await, None);
}

#[tokio::test]
async fn a_tree_of_a_pod_is_gone_with_its_keys_until_it_has_new_ones() {
    let (fixture, bucket) = start().await;
    let pod = bucket_of(&*fixture.other().await);
    let out = make(&pod, Ino::ROOT, "out", NewKind::Directory).await.ino;
    let mut months = Vec::new();
    for month in 10..30 {
        months.push(make(&pod, out, &month.to_string(), NewKind::Directory).await.ino);
        make(&pod, months[month - 10], "part", NewKind::File).await;
    }
    make(&pod, months[0], "link", NewKind::Symlink(b"part".to_vec())).await;
    for name in list(&bucket, ALL).await {
        assert_eq!(list(&bucket, TOP).await, ["out/"]);
        delete(&bucket, &name).await;
    }
    for query in [ALL, TOP, Query { prefix: "out/", ..TOP }, Query { prefix: "out/11/", ..ALL }] {
        assert_eq!(list(&bucket, query).await, [""; 0], "{query:?}");
    }
    make(&pod, months[7], "part", NewKind::File).await;
    assert_eq!(list(&bucket, ALL).await, ["out/17/part"]);
    assert_eq!(list(&bucket, TOP).await, ["out/"]);
    assert_eq!(list(&bucket, Query { prefix: "out/", ..TOP }).await, ["out/17/"]);
}

#[tokio::test]
async fn a_deletion_does_not_search_the_directories_of_earlier_jobs() {
    let (fixture, bucket) = start().await;
    let pod = bucket_of(&*fixture.other().await);
    let jobs = make(&pod, Ino::ROOT, "jobs", NewKind::Directory).await.ino;
    for job in 0..30 {
        let dir = make(&pod, jobs, &job.to_string(), NewKind::Directory).await.ino;
        make(&pod, dir, "result", NewKind::File).await;
        let before = fixture.entries_read();
        delete(&bucket, &format!("jobs/{job}/result")).await;
        let read = fixture.entries_read() - before;
        assert!(read < 10, "job {job}: {read} entries were read");
    }
    assert!(list(&bucket, TOP).await.is_empty());
}

#[tokio::test]
async fn an_empty_directory_of_a_pod_is_a_key_until_that_is_deleted() {
    let (fixture, bucket) = start().await;
    make(&bucket_of(&*fixture.other().await), Ino::ROOT, "empty", NewKind::Directory).await;
    delete(&bucket, "empty/missing").await;
    assert_eq!(list(&bucket, ALL).await, ["empty/"]);
    delete(&bucket, "empty/").await;
    assert_eq!(inode(&bucket, "empty/").await, None);
}

#[tokio::test]
async fn a_create_if_absent_spares_a_symbolic_link() {
    let (_fixture, bucket) = start().await;
    let if_absent = Conditions { none_match: Some(vec![ETagCondition::Any]), ..Conditions::default() };
    let draft = bucket.draft(key("current"), &if_absent).await.unwrap();
    let link = make(&bucket, Ino::ROOT, "current", NewKind::Symlink(b"release".to_vec())).await;
    let published =
        bucket.publish(key("current"), &draft, Digest::default().into(), Headers::new(), &if_absent);
    assert_eq!(*published.await.unwrap_err().code(), S3ErrorCode::PreconditionFailed);
    assert_eq!(inode(&bucket, "current").await, Some(link.ino));
}

#[tokio::test]
async fn pods_do_not_list_the_uploads() {
    let (fixture, bucket) = start().await;
    let pod = bucket_of(&*fixture.other().await);
    bucket.create_upload(upload_record(), Nanos(0)).await.unwrap();
    let expected = ["a", "b", "c", "d", "e"];
    for name in expected {
        make(&pod, Ino::ROOT, name, NewKind::File).await;
    }
    // The hidden name must not end a listing early, wherever a page ends.
    for max in 1..=8 {
        let (mut names, mut after) = (Vec::new(), Some(0));
        while let Some(cookie) = after {
            let page = pod.volume.readdir(&Caller::ROOT, Ino::ROOT, cookie, max, true).await.unwrap();
            after = page.entries.last().filter(|_| !page.eof).map(|entry| entry.cookie);
            names.extend(page.entries.into_iter().map(|entry| String::from_utf8(entry.name).unwrap()));
        }
        names.sort();
        assert_eq!(names[2..], expected, "pages of {max}");
    }
}

#[tokio::test]
async fn a_user_keeps_a_directory_with_the_name_of_the_uploads() {
    let (_fixture, bucket) = start().await;
    let dir = make(&bucket, Ino::ROOT, UPLOADS_DIR, NewKind::Directory).await;
    make(&bucket, dir.ino, "notes", NewKind::File).await;
    let refused = bucket.create_upload(upload_record(), Nanos(0)).await.unwrap_err();
    assert_eq!(*refused.code(), S3ErrorCode::InvalidRequest);
    let after = bucket.volume.getattr(dir.ino).await.unwrap();
    assert_eq!((after.uid, after.mode), (dir.uid, dir.mode));
}

#[tokio::test]
async fn uploads_survive_a_recursive_chown() {
    // A record of release 0.2 names no owner, so the directory's owner has the upload.
    for (recorded, new_owner) in [(Some(1000), 7), (None, 1000)] {
        let (_fixture, bucket) = start().await;
        let id = bucket
            .create_upload(UploadRecord { owner: recorded, ..upload_record() }, Nanos(0))
            .await
            .unwrap();
        let upload = bucket.upload(key("a"), &id).await.unwrap();
        let draft = bucket.draft_part(&upload).await.unwrap();
        bucket.publish_part(&upload, 1, &draft, Digest::default()).await.unwrap();
        let uploads = async || bucket.as_root().lookup(Ino::ROOT, UPLOADS_DIR).await.unwrap().unwrap();
        for ino in [uploads().await.ino, upload.dir.ino, draft.ino()] {
            let set = SetAttr { mode: Some(0o770), gid: Some(7), ..owner(new_owner) };
            bucket.volume.setattr(&Caller::ROOT, ino, set).await.unwrap();
        }

        let stranger = Bucket { caller: Caller::new(7, 7, Vec::new()), ..bucket.clone() };
        assert!(stranger.upload(key("a"), &id).await.is_err());
        let upload = bucket.upload(key("a"), &id).await.unwrap();
        let draft = bucket.draft_part(&upload).await.unwrap();
        bucket.publish_part(&upload, 2, &draft, Digest::default()).await.unwrap();
        for part in bucket.parts(&upload, &[1, 2]).await.unwrap() {
            assert!(bucket.open_part(&part.unwrap()).await.unwrap().is_some());
        }
        // Gateways of release 0.2 insist on this owner.
        assert_eq!((uploads().await.uid, uploads().await.mode), (0, 0o700));
    }
}
