//! Files and directories, also across a restart.

use gateway::{Access, Caller, Ino};

use super::{Client, mode, named, on, start};
use crate::Status;
use crate::v3::procedure::Procedure;
use crate::v3::request::{EXCLUSIVE, FILE_SYNC, UNSTABLE};

#[tokio::test]
async fn handles_and_committed_writes_survive_a_restart() {
    let (mut fixture, mut client, root) = start().await;
    let (committed, stable) =
        (client.create(&root, "c").await.unwrap(), client.create(&root, "s").await.unwrap());
    let verifier = client.write(&committed, b"one", UNSTABLE).await.unwrap();
    assert_eq!(client.commit(&committed).await, verifier);
    client.write(&stable, b"two", FILE_SYNC).await.unwrap();

    let mut client = Client::new(fixture.restart().await, client.xid);
    assert_eq!(client.read(&committed).await.unwrap(), b"one");
    assert_eq!(client.read(&stable).await.unwrap(), b"two");
    assert_ne!(client.commit(&committed).await, verifier, "clients must resend their uncommitted writes");
}

#[tokio::test]
async fn the_handle_of_a_removed_file_is_stale() {
    let (_fixture, mut client, root) = start().await;
    let file = client.create(&root, "f").await.unwrap();
    client.write(&file, b"old", UNSTABLE).await.unwrap();
    client.call(Procedure::Remove, &named(&root, "f")).await.unwrap();
    assert_ne!(client.create(&root, "f").await.unwrap(), file);
    assert_eq!(client.call(Procedure::GetAttr, &on(&file)).await, Err(Status::STALE));
}

#[tokio::test]
async fn no_call_succeeds_on_a_file_that_a_pod_has_removed() {
    let (fixture, mut client, root) = start().await;
    let file = client.create(&root, "f").await.unwrap();
    client.write(&file, b"old", UNSTABLE).await.unwrap();
    let other = fixture.other().await;
    let pod = other.volume("a").unwrap();
    // The pod keeps the file open, so its inode stays.
    let ino = pod.lookup(&Caller::ROOT, Ino::ROOT, b"f").await.unwrap().ino;
    let _open = pod.open(&Caller::ROOT, ino, Access::READ).await.unwrap();
    pod.unlink(&Caller::ROOT, Ino::ROOT, b"f").await.unwrap();

    for stable in [UNSTABLE, FILE_SYNC] {
        assert_eq!(client.write(&file, b"new", stable).await, Err(Status::STALE));
    }
    assert_eq!(client.read(&file).await, Err(Status::STALE));
    for procedure in [Procedure::Commit, Procedure::ReadLink, Procedure::FsStat] {
        let outcome = client.call(procedure, on(&file).u64(0).u32(0)).await;
        assert_eq!(outcome, Err(Status::STALE), "{}", procedure.name());
    }
}

#[tokio::test]
async fn a_listing_has_every_name_once_at_any_page_size() {
    let (_fixture, mut client, root) = start().await;
    let mut expected = vec![(".".to_owned(), None), ("..".to_owned(), None)];
    for name in (1..=60).map(|len| "n".repeat(len * 4)) {
        expected.push((name.clone(), client.create(&root, &name).await.ok()));
    }
    for size in [512, 4096, 1 << 20] {
        assert_eq!(client.list(&root, size).await.unwrap(), expected, "pages of {size} bytes");
    }
    assert_eq!(client.list(&root, 110).await, Err(Status::TOOSMALL));
}

#[tokio::test]
async fn an_exclusive_create_is_recognized_by_its_verifier() {
    let (mut fixture, mut client, root) = start().await;
    let create = |verifier| named(&root, "f").u32(EXCLUSIVE).u64(verifier).clone();
    let file = client.make(Procedure::Create, &create(u64::MAX)).await.unwrap();
    let mut client = Client::new(fixture.restart().await, client.xid);
    assert_eq!(client.make(Procedure::Create, &create(u64::MAX)).await, Ok(file));
    assert_eq!(client.make(Procedure::Create, &create(1)).await, Err(Status::EXIST));
}

#[tokio::test]
async fn a_guarded_setattr_needs_the_current_ctime() {
    let (_fixture, mut client, root) = start().await;
    let file = client.create(&root, "f").await.unwrap();
    let attributes = client.call(Procedure::GetAttr, &on(&file)).await.unwrap();
    let ctime = u64::from_be_bytes(*attributes.last_chunk().unwrap());
    let chmod = |ctime| on(&file).append(mode(0o644)).bool(true).u64(ctime).clone();
    assert_eq!(client.call(Procedure::SetAttr, &chmod(ctime + 1)).await, Err(Status::NOT_SYNC));
    client.call(Procedure::SetAttr, &chmod(ctime)).await.unwrap();
}
