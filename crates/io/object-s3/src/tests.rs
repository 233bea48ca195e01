//! The client against a simulated store, in paused time. `wire` uses real sockets on loopback.

mod fake;
mod identity;
mod versions;
mod wire;

use std::time::Duration;

use object::{Behavior, Lifecycle, ObjectError, ObjectStore};
use tokio::time::Instant;

use self::fake::{Fake, Fault, error};
use crate::retry::ATTEMPTS;

const MIB: usize = 1 << 20;

fn transient_faults() -> Vec<Fault> {
    let errors = [
        (503, "SlowDown"),
        (500, "InternalError"),
        (502, ""),
        (504, ""),
        (429, "TooManyRequests"),
        (408, ""),
        (400, "RequestTimeout"),
        (200, "InternalError"),
    ];
    let errors = errors.into_iter().map(|(status, code)| error(status, code));
    errors.chain([Fault::Reset, Fault::Cut, Fault::Hang]).collect()
}

#[tokio::test(start_paused = true)]
async fn every_transient_failure_is_repeated() {
    let (fake, store) = Fake::with_keys();
    for fault in transient_faults() {
        let fail = || fake.fail([fault.clone()]);
        fail();
        assert_eq!(store.put("a", b"content".to_vec()).await, Ok(()), "{fault:?}");
        fail();
        assert_eq!(store.get("a", None).await, Ok(b"content".to_vec()), "{fault:?}");
        fail();
        assert_eq!(store.get("a", Some(1..3)).await, Ok(b"on".to_vec()), "{fault:?}");
        fail();
        assert_eq!(store.delete("a").await, Ok(()), "{fault:?}");
        assert_eq!((fake.take_requests().len(), fake.state().objects.len()), (8, 0), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_outage_is_reported_after_growing_pauses() {
    let (fake, store) = Fake::with_keys();
    let mut rounds = Vec::new();
    for _ in 0..2 {
        fake.fail(vec![error(503, "SlowDown"); 100]);
        assert!(matches!(store.get("a", None).await, Err(ObjectError::Unavailable(_))));
        let pauses: Vec<_> = fake.take_requests().windows(2).map(|pair| pair[1].at - pair[0].at).collect();
        assert_eq!(pauses.len() + 1, ATTEMPTS as usize);
        assert!(pauses.windows(3).all(|three| three[0] < three[2]), "{pauses:?}");
        rounds.push(pauses);
    }
    assert_ne!(rounds[0], rounds[1], "there is no jitter");

    let began = Instant::now();
    fake.fail(vec![Fault::Hang; 100]);
    let silent = store.get("a", None).await.expect_err("no answer");
    assert!(silent.to_string().contains("did not answer within 10 s"), "{silent}");
    assert_eq!(began.elapsed().as_secs(), 20);
}

#[tokio::test(start_paused = true)]
async fn retry_after_is_obeyed_within_the_limit() {
    let (fake, store) = Fake::with_keys();
    for (seconds, is_repeated) in [(4, true), (3600, false)] {
        let began = Instant::now();
        fake.fail([Fault::RetryAfter(seconds)]);
        assert_eq!(store.delete("a").await.is_ok(), is_repeated);
        assert_eq!(began.elapsed().as_secs(), if is_repeated { seconds } else { 0 });
    }
}

#[tokio::test(start_paused = true)]
async fn a_replacement_that_may_have_arrived_is_not_repeated() {
    let (fake, store) = Fake::with_keys();
    for fault in transient_faults() {
        let is_refused = [error(503, "SlowDown"), error(429, "TooManyRequests")].contains(&fault);
        fake.fail([fault.clone()]);
        assert_eq!(store.replace("owner", vec![1]).await.is_ok(), is_refused, "{fault:?}");
        assert_eq!(fake.take_requests().len(), 1 + usize::from(is_refused), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn lasting_failures_have_their_kind_and_are_not_repeated() {
    let (fake, store) = Fake::with_keys();
    for (method, status, code, kind) in [
        ("PUT", 403, "QuotaExceeded", "Full"),
        ("PUT", 400, "XMinioAdminBucketQuotaExceeded", "Full"),
        ("PUT", 507, "XMinioStorageFull", "Full"),
        ("PUT", 403, "AccessDenied", "Denied"),
        ("PUT", 404, "NoSuchKey", "Unavailable"),
        ("DELETE", 403, "AccessDenied", "Denied"),
        ("DELETE", 403, "ObjectUnderActiveHold", "Denied"),
        ("DELETE", 403, "InvalidAccessKeyId", "Unavailable"),
        ("GET", 403, "AccessDenied", "Unavailable"),
        ("GET", 404, "", "Unavailable"),
        ("GET", 407, "", "Unavailable"),
        ("GET", 501, "NotImplemented", "Unavailable"),
        ("GET", 404, "NoSuchKey", "NotFound"),
        ("GET", 403, "InvalidObjectState", "Unreadable"),
    ] {
        fake.fail([error(status, code)]);
        let outcome = match method {
            "PUT" => store.put("a", vec![1]).await,
            "GET" => store.get("a", None).await.map(drop),
            _ => store.delete("a").await,
        };
        assert!(format!("{outcome:?}").starts_with(&format!("Err({kind}")), "{method} {code}: {outcome:?}");
        assert_eq!(fake.take_requests().len(), 1, "{method} {code}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_store_can_declare_an_object_too_short() {
    let (fake, store) = Fake::with_keys();
    store.put("a", vec![1; 100]).await.expect("written");
    for range in [50..5000, 200..5000] {
        assert!(matches!(store.get("a", Some(range)).await, Err(ObjectError::Unreadable(_))));
    }
    fake.fail([Fault::EndsEarly]);
    assert_eq!(store.get("a", Some(10..100)).await, Ok(vec![1; 90]));
    for fault in
        [Fault::Answer(200, "<html>Please log in</html>".into()), error(200, "InternalError"), Fault::Cut]
    {
        fake.fail(vec![fault.clone(); 100]);
        assert!(matches!(store.get("a", Some(0..90)).await, Err(ObjectError::Unavailable(_))), "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_transfer_takes_as_long_as_it_needs() {
    let (fake, store) = Fake::with_keys();
    fake.state().bytes_per_second = Some(10 << 10);
    let (began, bytes) = (Instant::now(), vec![7; 2 * MIB]);
    assert_eq!(store.put("a", bytes.clone()).await, Ok(()));
    assert!(store.get("a", None).await == Ok(bytes));
    assert!(began.elapsed() > Duration::from_secs(400));
    assert_eq!(fake.take_requests().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_upload_gets_time_to_leave_the_buffers() {
    let (fake, store) = Fake::with_keys();
    // The connection takes all bytes at once, and the answer comes when they have crossed the link.
    fake.fail([Fault::Late(15)]);
    assert_eq!(store.put("a", vec![7; MIB]).await, Ok(()));
    assert_eq!(fake.take_requests().len(), 1);

    fake.fail(vec![Fault::Late(40); 3]);
    for seconds in [18, 26] {
        let late = store.put("a", vec![7; MIB]).await.expect_err("too late");
        assert!(late.to_string().contains(&format!("within {seconds} s of the last byte")), "{late}");
    }
    assert_eq!(store.put("a", vec![7; MIB]).await, Ok(()), "the timeout adapts to the link");
}

#[tokio::test(start_paused = true)]
async fn a_stalled_upload_says_how_far_it_came() {
    let (fake, store) = Fake::with_keys();
    fake.fail([Fault::StopReading]);
    let stalled = store.put("a", vec![7; MIB]).await.expect_err("stalled");
    assert!(stalled.to_string().contains("no progress for 18 s, after 65536 of 1048576 bytes"), "{stalled}");
}

#[tokio::test(start_paused = true)]
async fn a_damaged_upload_is_repeated_whatever_the_store_checks() {
    for (checks_md5, has_md5_etag, gets) in
        [(true, true, 0), (true, false, 0), (false, true, 1), (false, false, 3)]
    {
        let (fake, store) = Fake::with_keys();
        (fake.state().ignores_md5, fake.state().has_other_etag) = (!checks_md5, !has_md5_etag);
        fake.fail([Fault::Flip]);
        for name in ["a", "b"] {
            assert_eq!(store.put(name, b"content".to_vec()).await, Ok(()));
        }
        let objects: Vec<_> = fake.state().objects.values().cloned().collect();
        assert_eq!(objects, [b"content"; 2], "{checks_md5} {has_md5_etag}");
        let requests = fake.take_requests();
        let count = |start: &str| requests.iter().filter(|request| request.line.starts_with(start)).count();
        assert_eq!(
            (count("GET"), count("PUT /b/p/check/")),
            (gets, usize::from(!(checks_md5 && has_md5_etag)))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_page_of_a_proxy_does_not_confirm_an_upload() {
    let (fake, store) = Fake::with_keys();
    let page = || Fault::Answer(200, "<html>Maintenance</html>".into());
    fake.fail([page()]);
    assert_eq!(store.put("a", b"content".to_vec()).await, Ok(()));
    assert_eq!(store.get("a", None).await, Ok(b"content".to_vec()));
    fake.fail([page()]);
    assert!(matches!(store.replace("a", b"another".to_vec()).await, Err(ObjectError::Unavailable(_))));
}

#[tokio::test(start_paused = true)]
async fn behavior_shows_checksums_versions_and_rules() {
    let (fake, store) = Fake::with_keys();
    let unknown = Behavior { checks_uploads: Some(true), is_versioned: None, lifecycle: None };
    assert_eq!(store.behavior("x").await, Ok(unknown));
    (fake.state().ignores_md5, fake.state().is_versioned) = (true, true);
    let versioned = Behavior { checks_uploads: Some(false), is_versioned: Some(true), lifecycle: None };
    assert_eq!(store.behavior("x").await, Ok(versioned));

    let noncurrent =
        "<NoncurrentVersionExpiration><NoncurrentDays>7</NoncurrentDays></NoncurrentVersionExpiration>";
    let keeps_one = noncurrent
        .replace("<NoncurrentDays>", "<NewerNoncurrentVersions>1</NewerNoncurrentVersions><NoncurrentDays>");
    let expires = "<Expiration><Days>30</Days></Expiration>";
    let moves =
        |class| format!("<Transition><Days>30</Days><StorageClass>{class}</StorageClass></Transition>");
    for (status, filter, action, expires_noncurrent, is_harmful) in [
        ("Enabled", "<Prefix>p/</Prefix>", noncurrent, true, false),
        ("Disabled", "", noncurrent, false, false),
        ("Enabled", "<Prefix>p/root</Prefix>", noncurrent, false, false),
        ("Enabled", "", &keeps_one, false, false),
        ("Enabled", "", expires, false, true),
        ("Enabled", "<Prefix>p2/</Prefix>", expires, false, false),
        ("Enabled", "<Tag><Key>k</Key><Value>v</Value></Tag>", expires, false, false),
        ("Enabled", "", &moves("GLACIER"), false, true),
        ("Enabled", "", &moves("STANDARD_IA"), false, false),
        ("Enabled", "", &moves("CLOUDTIER"), false, false),
    ] {
        let rule =
            format!("<Rule><ID>r</ID><Status>{status}</Status><Filter>{filter}</Filter>{action}</Rule>");
        fake.state().lifecycle = Some(format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>"));
        let expected = Lifecycle {
            expires_noncurrent,
            harmful_rules: is_harmful.then(|| "r".into()).into_iter().collect(),
            unknown_classes: action.contains("CLOUDTIER").then(|| "CLOUDTIER".into()).into_iter().collect(),
        };
        assert_eq!(store.behavior("x").await.map(|found| found.lifecycle), Ok(Some(expected)), "{rule}");
    }
}

#[tokio::test(start_paused = true)]
async fn rules_in_another_format_are_unknown() {
    let (fake, store) = Fake::with_keys();
    let rule = "<Rule><Action><Delete/></Action><Condition><Age>30</Age></Condition></Rule>";
    fake.state().lifecycle = Some(format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>"));
    assert_eq!(store.behavior("x").await.map(|found| found.lifecycle), Ok(None));
}
