//! Tests over real volumes in memory. pynfs and Linux's client cover the rest of the protocol in the system tests.

mod client;
mod fuzz;
mod pnfs;
mod waiters;

use gateway::{Caller, Gateway, Ino, LockRange};
use gateway_fixture::Fixture;
use nfs4_state::{StateId, Status};
use onc_rpc::xdr::Decoder;

use self::client::{Client, Ops, expire_clients, start};
use crate::v4::attrs::{Attribute, Bitmap};
use crate::v4::ops::Op;
use crate::v4::wire::Put;

/// Whether a pod gets the lock on the whole of a file.
async fn pod_locks(pod: &Gateway, name: &str) -> bool {
    let volume = pod.volume("data").unwrap();
    let ino = volume.lookup(&Caller::ROOT, Ino::ROOT, name.as_bytes()).await.unwrap().ino;
    volume.lock(ino, 1, LockRange::whole(true)).await.unwrap().is_none()
}

#[tokio::test]
async fn locks_exclude_pods_across_restarts() {
    let mut fixture = Fixture::new(&["data"]).await;
    let pod = fixture.other().await;
    let mut client = Client::mount(&start(fixture.gateway()).await).await;
    for name in ["kept", "forgotten"] {
        client.run(Ops::at("data").create(name).lock(false)).await.unwrap();
    }
    // The first successor dies before the client has reclaimed anything.
    start(fixture.restart().await).await;
    let server = start(fixture.restart().await).await;
    assert!(!pod_locks(&pod, "forgotten").await);

    let mut client = Client::connect(&server).await;
    client.run(Ops::at("data/kept").reclaim().lock(true)).await.unwrap();
    client.complete_reclaim().await;
    let stale = server.state().stale_rows();
    server.release(stale).await;
    assert!(!pod_locks(&pod, "kept").await);
    assert!(pod_locks(&pod, "forgotten").await);
    assert_eq!(client.run(Ops::at("data").create("forgotten").lock(false)).await, Err(Status::Denied));

    expire_clients(&server).await;
    assert!(pod_locks(&pod, "kept").await);
    assert_eq!(client.run(Ops::at("data")).await, Err(Status::BadSession));
}

#[tokio::test]
async fn a_close_releases_the_locks_of_its_open() {
    let fixture = Fixture::new(&["data"]).await;
    let mut client = Client::mount(&start(fixture.gateway()).await).await;
    let locked = Ops::at("data").create("file").bare(Op::SaveFh).lock(false).bare(Op::RestoreFh);
    client.run(locked.op(Op::Close, |out| out.u32(0).put(&StateId::CURRENT))).await.unwrap();
    assert!(pod_locks(&*fixture.other().await, "file").await);
}

#[tokio::test]
async fn an_open_file_outlives_its_name_and_a_restart() {
    let mut fixture = Fixture::new(&["data"]).await;
    let mut client = Client::mount(&start(fixture.gateway()).await).await;
    client.run(Ops::at("data").create("file").write(b"kept")).await.unwrap();
    let handle = client.run(Ops::at("data/file").bare(Op::GetFh)).await.unwrap();
    fixture.other().await.volumes()[0].unlink(&Caller::ROOT, Ino::ROOT, b"file").await.unwrap();

    let mut client = Client::connect(&start(fixture.restart().await).await).await;
    let reclaim = Ops::default().op(Op::PutFh, |out| out.fixed(&handle)).reclaim();
    assert!(client.run(reclaim.read()).await.unwrap().ends_with(b"kept"));
}

#[tokio::test]
async fn a_refused_change_of_owner_does_not_truncate() {
    let fixture = Fixture::new(&["data"]).await;
    let mut client = Client::mount(&start(fixture.gateway()).await).await;
    let which = Bitmap::of(&[Attribute::Size, Attribute::Owner]);
    let ops = Ops::at("data").create("file").write(b"kept");
    let ops =
        ops.op(Op::SetAttr, |out| out.put(&StateId::CURRENT).put(&which).length(16).u64(0).opaque(b"7"));
    assert_eq!(client.run(ops).await, Err(Status::Perm));
    assert!(client.run(Ops::at("data").create("file").read()).await.unwrap().ends_with(b"kept"));
}

#[tokio::test]
async fn a_retry_gets_the_first_reply() {
    let fixture = Fixture::new(&["data"]).await;
    let mut client = Client::mount(&start(fixture.gateway()).await).await;
    client.run(Ops::at("data").create("file")).await.unwrap();
    let remove = Ops::at("data").named(Op::Remove, "file");
    let first = client.run(remove.clone()).await.unwrap();
    client.sequence -= 1;
    assert_eq!(client.run(remove.clone()).await, Ok(first));
    assert_eq!(client.run(remove).await, Err(Status::NoEnt));
}

#[tokio::test]
async fn requests_stay_within_their_volume_and_permissions() {
    let fixture = Fixture::new(&["data", "other"]).await;
    let mut client = Client::mount(&start(fixture.gateway()).await).await;
    client.run(Ops::at("data").create("private")).await.unwrap();
    let mut forged = crate::handle(&fixture.gateway().volumes()[0], Ino::ROOT);
    forged[15] += 1;
    let across = |path| Ops::at(path).bare(Op::SaveFh).bare(Op::PutRootFh).named(Op::Lookup, "other");
    client.uid = 0;
    for (ops, expected) in [
        (Ops::at("data").create("private"), Status::Access),
        (Ops::at("data/private").op(Op::Read, |out| out.put(&StateId::BYPASS).u64(0).u32(1)), Status::Access),
        (Ops::at("data/.."), Status::BadName),
        (Ops::at("data").bare(Op::LookupP).bare(Op::LookupP), Status::NoEnt),
        (Ops::at("").create("file"), Status::RoFs),
        (Ops::at("").op(Op::PutFh, |out| out.opaque(&forged)), Status::Stale),
        (across("data/private").named(Op::Link, "link"), Status::XDev),
        (across("data").op(Op::Rename, |out| out.opaque(b"private").opaque(b"moved")), Status::XDev),
    ] {
        assert_eq!(client.run(ops).await, Err(expected));
    }
}

#[tokio::test]
async fn a_listing_in_small_pages_has_each_name_once() {
    let names = ["a", "b", "c", "d", "data", "e", "f"];
    let fixture = Fixture::new(&names).await;
    let mut client = Client::mount(&start(fixture.gateway()).await).await;
    for name in names {
        client.run(Ops::at("data").create(name)).await.unwrap();
    }
    for (path, attribute) in [("", Attribute::FileId), ("data", Attribute::FileId), ("data", Attribute::Size)]
    {
        let (mut listed, mut cookie, mut eof) = (Vec::new(), 0, false);
        while !eof {
            let ops = Ops::at(path)
                .op(Op::ReadDir, |out| out.u64(cookie).u64(0).u32(0).u32(100).put(&Bitmap::of(&[attribute])));
            let page = client.run(ops).await.unwrap();
            assert!(page.len() <= 100);
            let mut input = Decoder::new(&page[8..]);
            while input.bool().unwrap() {
                cookie = input.u64().unwrap();
                listed.push(String::from_utf8(input.opaque(8).unwrap().to_vec()).unwrap());
                input.fixed::<20>().unwrap();
            }
            eof = input.bool().unwrap();
        }
        listed.sort();
        assert_eq!(listed, names);
    }
}
