//! Listings, versions and locks, against the answers that AWS and MinIO give.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use object::{BackupStore, DefaultRetention, Depth, ObjectError, Version};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use types::Nanos;

use super::fake::{Fake, Fault, config, error};
use crate::Config;
use crate::retry::ATTEMPTS;
use crate::upload::md5;

const DATE: &str = "2033-05-18T03:33:20Z";
const TIME: Nanos = Nanos(2_000_000_000_000_000_000);

fn store() -> (Fake, Arc<dyn BackupStore>) {
    let (fake, store) = Fake::with_keys();
    (fake, Arc::new(store))
}

fn document(root: &str, content: &str) -> Fault {
    Fault::Answer(200, format!("<?xml version=\"1.0\"?><{root}>{content}</{root}>"))
}

fn entry(kind: &str, key: &str, id: &str) -> String {
    let rest = format!("<LastModified>{DATE}</LastModified><Size>3</Size><ETag>tag</ETag>");
    format!("<{kind}><Key>{key}</Key><VersionId>{id}</VersionId>{rest}</{kind}>")
}

const LAST: &str = "<IsTruncated>false</IsTruncated>";

#[tokio::test(start_paused = true)]
async fn a_listing_follows_its_pages_and_puts_the_oldest_version_first() {
    let (fake, store) = store();
    let more = "<EncodingType>url</EncodingType><IsTruncated>true</IsTruncated>\
                <NextKeyMarker>p/d/a+%2B</NextKeyMarker><NextVersionIdMarker>new</NextVersionIdMarker>";
    let folder = "<CommonPrefixes><Prefix>p/d/e/</Prefix></CommonPrefixes>";
    let rest = [LAST, &entry("Version", "p/d/a +", "old"), &entry("DeleteMarker", "p/d/b", "gone"), folder];
    fake.fail([
        document("ListVersionsResult", &format!("{more}{}", entry("Version", "p/d/a+%2B", "new"))),
        error(503, "SlowDown"),
        document("ListVersionsResult", &rest.concat()),
    ]);
    let listing = store.list("d/", Depth::Folder).await.expect("a listing");
    let upload = |id: &str| Version {
        name: "d/a +".into(),
        id: Some(id.into()),
        size: 3,
        uploaded: TIME,
        etag: "tag".into(),
        is_delete_marker: false,
        is_archived: false,
    };
    let marker = Version {
        name: "d/b".into(),
        size: 0,
        etag: String::new(),
        is_delete_marker: true,
        ..upload("gone")
    };
    assert_eq!(listing.versions, [upload("old"), upload("new"), marker]);
    assert_eq!(listing.folders, ["d/e/"]);
    let line = &fake.take_requests()[2].line;
    for part in ["?versions", "prefix=p%2Fd%2F", "key-marker=p%2Fd%2Fa%20%2B", "version-id-marker=new"] {
        assert!(line.contains(part), "{line}");
    }
}

#[tokio::test(start_paused = true)]
async fn without_version_listings_the_current_objects_are_listed() {
    let (fake, store) = store();
    let more = "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>";
    let page = |end: &str, key| document("ListBucketResult", &format!("{end}{}", entry("Contents", key, "")));
    for answer in
        [error(501, "NotImplemented"), error(405, ""), error(403, "AccessDenied"), page(LAST, "p/x")]
    {
        fake.fail([answer.clone(), page(more, "p/a"), page(LAST, "p/b")]);
        let listing = store.list("", Depth::All).await.expect("a listing");
        let found: Vec<_> =
            listing.versions.iter().map(|version| (version.name.as_str(), version.id.is_some())).collect();
        assert_eq!(found, [("a", false), ("b", false)], "{answer:?}");
        assert!(fake.take_requests()[2].line.contains("continuation-token=t"));
        assert_eq!(listing.are_versions_denied, answer == error(403, "AccessDenied"));
        // A permission may be granted at any time, so only the lack of the request is remembered.
        if !listing.are_versions_denied {
            fake.fail([page(LAST, "p/a")]);
            store.list("", Depth::All).await.expect("a listing");
            assert!(matches!(&fake.take_requests()[..], [only] if !only.line.contains("?versions")));
        }
        sleep(Duration::from_secs(600)).await;
    }
    let denied = store.list("", Depth::All).await.expect_err("both listings are denied");
    assert!(denied.to_string().contains("s3:ListBucket"), "{denied}");
}

#[tokio::test(start_paused = true)]
async fn a_broken_listing_never_looks_complete() {
    let (fake, store) = store();
    let versions = |content: &str| document("ListVersionsResult", content);
    let broken = [
        Fault::Answer(200, String::new()),
        Fault::Answer(200, "<html>a proxy</html>".into()),
        versions(""),
        versions("<IsTruncated>true</IsTruncated>"),
        versions(&format!("{LAST}{}", entry("Version", "another-prefix/a", "1"))),
        versions("<IsTruncated>true</IsTruncated><NextKeyMarker>p/again</NextKeyMarker>"),
        error(404, "NoSuchKey"),
    ];
    for answer in broken {
        fake.fail(vec![answer.clone(); ATTEMPTS as usize]);
        let listed = store.list("", Depth::All).await;
        assert!(matches!(listed, Err(ObjectError::Unavailable(_))), "{answer:?}: {listed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn locks_are_sent_in_compliance_mode_with_an_md5() {
    let (fake, store) = store();
    store.put_locked("a", b"abc".to_vec(), Some(Nanos(TIME.0 - 1))).await.expect("put");
    fake.fail([Fault::Answer(200, String::new())]);
    store.extend_lock("a", "v1", TIME).await.expect("extend");
    let requests = fake.take_requests();
    for request in &requests {
        assert_eq!(request.headers["content-md5"], aws_smithy_types::base64::encode(md5(&request.body)));
        assert!(!request.headers.keys().any(|name| name.contains("checksum")), "{request:?}");
    }
    assert_eq!(requests[0].headers["x-amz-object-lock-mode"], "COMPLIANCE");
    assert_eq!(requests[0].headers["x-amz-object-lock-retain-until-date"], DATE);
    assert_eq!(requests[1].line, "PUT /b/p/a?retention&versionId=v1");
    let body = String::from_utf8_lossy(&requests[1].body);
    assert!(body.contains("COMPLIANCE") && body.contains(DATE), "{body}");
}

#[tokio::test(start_paused = true)]
async fn only_a_lock_in_compliance_mode_counts() {
    let (fake, store) = store();
    let lock = |mode| {
        document("Retention", &format!("<Mode>{mode}</Mode><RetainUntilDate>{DATE}</RetainUntilDate>"))
    };
    for (answer, until) in [
        (lock("COMPLIANCE"), Ok(Some(TIME))),
        (lock("GOVERNANCE"), Ok(None)),
        (error(404, "NoSuchObjectLockConfiguration"), Ok(None)),
        (error(404, "ObjectLockConfigurationNotFoundError"), Ok(None)),
        (error(400, "InvalidRequest"), Ok(None)),
        (error(404, "NoSuchVersion"), Err(ObjectError::NotFound)),
    ] {
        fake.fail([answer.clone()]);
        assert_eq!(store.locked_until("a", "v1").await, until, "{answer:?}");
    }
    for (answer, has_lock) in [
        (document("ObjectLockConfiguration", "<ObjectLockEnabled>Enabled</ObjectLockEnabled>"), Some(true)),
        (error(404, "ObjectLockConfigurationNotFoundError"), Some(false)),
        (error(403, "AccessDenied"), None),
    ] {
        fake.fail([answer.clone()]);
        assert_eq!(store.has_object_lock().await, Ok(has_lock), "{answer:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_in_governance_mode_is_converted_if_that_is_allowed_and_otherwise_extended() {
    let (fake, store) = store();
    let lock =
        document("Retention", &format!("<Mode>GOVERNANCE</Mode><RetainUntilDate>{DATE}</RetainUntilDate>"));
    let (denied, done, later) =
        (error(403, "AccessDenied"), Fault::Answer(200, String::new()), Nanos(TIME.0 + 1));
    for (until, answers, mode, bypasses) in [
        (later, vec![done.clone()], "COMPLIANCE", true),
        (later, vec![denied.clone(), done], "GOVERNANCE", false),
        (TIME, vec![denied.clone()], "COMPLIANCE", true),
    ] {
        let answers = [vec![denied.clone(), lock.clone()], answers].concat();
        fake.fail(answers.clone());
        assert_eq!(store.extend_lock("a", "v1", until).await, Ok(()));
        let requests = fake.take_requests();
        let last = &requests[answers.len() - 1];
        assert!(
            requests.len() == answers.len() && String::from_utf8_lossy(&last.body).contains(mode),
            "{last:?}"
        );
        assert_eq!(last.headers.contains_key("x-amz-bypass-governance-retention"), bypasses);
    }
    let rule = "<Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Years>1</Years></DefaultRetention></Rule>";
    fake.fail([document("ObjectLockConfiguration", rule)]);
    let year = DefaultRetention { period: Duration::from_secs(365 * 86_400), is_governance: true };
    assert_eq!(store.default_retention().await, Ok(Some(year)));
}

#[tokio::test(start_paused = true)]
async fn a_listing_shows_which_objects_are_archived() {
    let (fake, store) = store();
    for (class, is_archived) in
        [("GLACIER", true), ("DEEP_ARCHIVE", true), ("GLACIER_IR", false), ("STANDARD", false)]
    {
        let entry = entry("Version", "p/a", "1")
            .replace("<Size>", &format!("<StorageClass>{class}</StorageClass><Size>"));
        fake.fail([document("ListVersionsResult", &format!("{LAST}{entry}"))]);
        assert_eq!(store.list("", Depth::All).await.expect("a listing").versions[0].is_archived, is_archived);
    }
}

#[tokio::test(start_paused = true)]
async fn many_uploads_share_a_low_limit_and_none_times_out() {
    const RATE: u64 = 128 << 10;
    let fake = Fake::new();
    let settings = Config { upload_rate: NonZeroU64::new(RATE), ..config(&fake.dir, "http://127.0.0.1") };
    let store: Arc<dyn BackupStore> = Arc::new(fake.open(settings, &|_| None).expect("valid settings"));
    let began = Instant::now();
    let uploads: JoinSet<_> =
        (0..40).map(|name| store.put(&name.to_string(), vec![7; RATE as usize])).collect();
    assert!(uploads.join_all().await.iter().all(Result::is_ok));
    assert_eq!((began.elapsed().as_secs(), fake.take_requests().len()), (39, 40));
}

#[tokio::test(start_paused = true)]
async fn a_locked_version_is_denied_and_a_missing_one_is_deleted() {
    let (fake, store) = store();
    for answer in [error(403, "AccessDenied"), error(400, "InvalidRequest")] {
        fake.fail([answer.clone(), answer.clone()]);
        assert!(matches!(store.delete_version("a", "v1").await, Err(ObjectError::Denied(_))), "{answer:?}");
        assert!(
            matches!(store.extend_lock("a", "v1", TIME).await, Err(ObjectError::Denied(_))),
            "{answer:?}"
        );
    }
    fake.take_requests();
    fake.fail(vec![error(404, "NoSuchVersion"); 2]);
    assert_eq!(store.delete_version("a", "v1").await, Ok(()));
    assert_eq!(store.get_version("a", "v1", None).await, Err(ObjectError::NotFound));
    let lines: Vec<_> = fake.take_requests().into_iter().map(|request| request.line).collect();
    assert_eq!(lines, ["DELETE /b/p/a?versionId=v1", "GET /b/p/a?versionId=v1"]);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_refuses_the_null_version_is_asked_without_it() {
    let (fake, store) = store();
    store.put("a", b"abc".to_vec()).await.expect("an upload");
    fake.take_requests();
    let names_version =
        || fake.take_requests().iter().map(|seen| seen.line.contains("versionId")).collect::<Vec<_>>();

    fake.fail([error(400, "InvalidArgument")]);
    assert_eq!(store.get_version("a", "null", None).await, Ok(b"abc".to_vec()));
    assert_eq!(names_version(), [true, false]);

    // Without its ID, a real version could be mistaken for the current one.
    fake.fail([error(400, "InvalidArgument")]);
    store.delete_version("a", "v1").await.expect_err("the ID is refused");
    assert_eq!(names_version(), [true]);

    fake.fail([error(400, "InvalidArgument")]);
    store.delete_version("a", "null").await.expect("a deletion");
    assert_eq!(names_version(), [true, false]);
}
