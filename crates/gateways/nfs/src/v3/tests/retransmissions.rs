//! Calls that arrive twice.

use std::future::ready;
use std::time::Instant;

use onc_rpc::xdr::Encoder;

use super::{Client, mode, named, start};
use crate::Status;
use crate::v3::procedure::Procedure;
use crate::v3::reply_cache::{CAPACITY, EXPIRY, Key, ReplyCache, Retention};
use crate::v3::request::GUARDED;

#[tokio::test]
async fn a_retransmission_gets_the_first_outcome_even_after_a_restart() {
    let (mut fixture, mut client, root) = start().await;
    for (procedure, args) in [
        (Procedure::Create, named(&root, "f").u32(GUARDED).append(mode(0o600)).clone()),
        (Procedure::Rename, named(&root, "f").append(named(&root, "g")).clone()),
        (Procedure::Remove, named(&root, "g")),
        (Procedure::Mkdir, named(&root, "d").append(mode(0o700)).clone()),
        (Procedure::Rmdir, named(&root, "d")),
    ] {
        let xid = client.xid;
        let first = client.call(procedure, &args).await.unwrap();
        client.xid = xid;
        assert_eq!(client.call(procedure, &args).await, Ok(first), "{procedure:?}");
        client = Client::new(fixture.restart().await, xid);
        assert_eq!(client.call(procedure, &args).await.err(), None, "{procedure:?} after a restart");
        assert!(client.call(procedure, &args).await.is_err(), "{procedure:?} with a new xid");
    }
}

#[tokio::test]
async fn a_reused_xid_with_other_arguments_or_another_user_is_a_new_call() {
    let (_fixture, mut client, root) = start().await;
    let xid = client.xid;
    let first = client.create(&root, "f").await.unwrap();
    client.xid = xid;
    assert_ne!(client.create(&root, "g").await.unwrap(), first);
    (client.xid, client.uid) = (xid, 7);
    assert_eq!(client.create(&root, "f").await, Err(Status::EXIST));
}

/// Whether a successful call with this key is executed, after the key was used for a call that failed.
async fn runs(cache: &ReplyCache, key: u128) -> bool {
    cache.once(Key(key), Retention::WhileRunning, ready(Ok(Encoder::new()))).await.is_ok()
}

#[tokio::test]
async fn a_repeated_write_waits_for_the_original() {
    let cache = ReplyCache::default();
    let original = cache.once(Key(1), Retention::WhileRunning, async {
        tokio::task::yield_now().await;
        Err(Status::IO)
    });
    assert!(!tokio::join!(original, runs(&cache, 1)).1);
    assert!(runs(&cache, 1).await);
}

#[tokio::test]
async fn the_cache_is_bounded_in_size_and_time_and_never_keeps_jukebox() {
    let cache = ReplyCache::default();
    for key in 0..=CAPACITY as u128 {
        cache.once(Key(key), Retention::UntilExpiry, ready(Err(Status::NOENT))).await.unwrap_err();
    }
    assert!(runs(&cache, 0).await && !runs(&cache, 1).await);
    cache.evict(Instant::now() + EXPIRY);
    cache.once(Key(1), Retention::UntilExpiry, ready(Err(Status::JUKEBOX))).await.unwrap_err();
    assert!(runs(&cache, 1).await);
}
