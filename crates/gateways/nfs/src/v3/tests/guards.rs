//! Calls that must be refused, and fuzzing.

use onc_rpc::Program;
use onc_rpc::xdr::{Encoder, fuzz};

use super::{Client, Handle, mode, named, on, start};
use crate::v3::attributes::NF3CHR;
use crate::v3::procedure::Procedure;
use crate::v3::request::{FILE_SYNC, UNCHECKED, UNSTABLE};
use crate::{HANDLE_LEN, Status};

const MUTATIONS_PER_PROCEDURE: usize = 1000;

async fn symlink(client: &mut Client, directory: &[u8], target: &str) -> Handle {
    client
        .make(Procedure::Symlink, named(directory, "link").append(mode(0o777)).opaque(target.as_bytes()))
        .await
        .unwrap()
}

#[tokio::test]
async fn altered_handles_are_refused() {
    let (_fixture, mut client, root) = start().await;
    let (file, other_root) = (client.create(&root, "f").await.unwrap(), client.mount("/b").await.unwrap());
    for bit in 0..HANDLE_LEN * 8 {
        let mut altered = file.clone();
        altered[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(
            client.read(&altered).await,
            Err(if bit < 32 { Status::BADHANDLE } else { Status::STALE })
        );
    }
    for len in 0..HANDLE_LEN {
        assert_eq!(client.read(&file[..len]).await, Err(Status::BADHANDLE));
    }
    assert_eq!(client.read(&[&other_root[..8], &root[8..]].concat()).await, Err(Status::STALE));
}

#[tokio::test]
async fn no_name_leads_out_of_a_volume() {
    let (_fixture, mut client, root) = start().await;
    let link = symlink(&mut client, &root, "/etc").await;
    let (directory, other) = (client.mkdir(&root, "d", 0o755).await, client.mount("/b").await.unwrap());
    assert_eq!(client.mount("//a/d/").await, Ok(directory));
    for path in ["/", "/etc", "/../a", "/a/../b"] {
        assert_eq!(client.mount(path).await, Err(Status::NOENT), "{path}");
    }
    assert_eq!(client.mount("/a/link").await, Err(Status::NOTDIR));
    assert_eq!(client.lookup(&root, "..").await.unwrap(), root);
    assert_eq!(client.lookup(&root, "../b").await, Err(Status::INVAL));
    assert_eq!(client.lookup(&root, &"n".repeat(256)).await, Err(Status::NAMETOOLONG));
    assert_eq!(client.lookup(&link, "passwd").await, Err(Status::NOTDIR));
    assert_eq!(client.read(&link).await, Err(Status::INVAL));
    assert_eq!(client.call(Procedure::Link, on(&link).append(named(&other, "x"))).await, Err(Status::XDEV));
    assert_eq!(
        client.call(Procedure::Rename, named(&root, "d").append(named(&other, "x"))).await,
        Err(Status::XDEV)
    );
}

#[tokio::test]
async fn squashed_root_has_no_privileges() {
    let (_fixture, mut client, root) = start().await;
    let directory = client.mkdir(&root, "d", 0o744).await;
    let file = client.create(&directory, "f").await.unwrap();
    client.uid = 0;
    assert_eq!(client.read(&file).await, Err(Status::ACCES));
    assert_eq!(client.write(&file, b"x", FILE_SYNC).await, Err(Status::ACCES));
    assert_eq!(client.lookup(&directory, "f").await, Err(Status::ACCES));
    assert_eq!(client.list(&directory, 4096).await.unwrap().pop(), Some(("f".into(), None)));
    assert_eq!(
        client.call(Procedure::SetAttr, on(&file).append(mode(0o4777)).bool(false)).await,
        Err(Status::PERM)
    );
    let device = named(&root, "null").u32(NF3CHR).append(mode(0o666)).u32(1).u32(3).clone();
    assert_eq!(client.call(Procedure::Mknod, &device).await, Err(Status::PERM));
}

/// Valid arguments for a procedure, without the first file handle.
fn sample(procedure: Procedure, root: &[u8]) -> Vec<u8> {
    let (mut all, mut out) = (Encoder::new(), Encoder::new());
    all.bool(true).u32(0o644).bool(false).bool(false).bool(true).u64(9000).u32(1).u32(2).u64(5);
    match procedure {
        Procedure::SetAttr => out.append(all).bool(false),
        Procedure::Lookup | Procedure::Remove | Procedure::Rmdir => out.opaque(b"new file"),
        Procedure::Read | Procedure::Commit | Procedure::Access => out.u64(1).u32(100),
        Procedure::Write => out.u64(1).u32(5).u32(UNSTABLE).opaque(b"hello"),
        Procedure::Create => out.opaque(b"new file").u32(UNCHECKED).append(all),
        Procedure::Mkdir => out.opaque(b"new directory").append(all),
        Procedure::Symlink => out.opaque(b"new link").append(all).opaque(b"target"),
        Procedure::Mknod => out.opaque(b"new node").u32(NF3CHR).append(all).u32(1).u32(3),
        Procedure::Rename => out.opaque(b"new link").append(named(root, "renamed")),
        Procedure::Link => out.append(named(root, "linked")),
        Procedure::ReadDir | Procedure::ReadDirPlus => out.u64(0).u64(0).u32(512).u32(512),
        _ => &mut out,
    }
    .to_vec()
}

#[tokio::test]
async fn fuzzed_calls_get_replies_within_the_reserved_memory() {
    let seed = test_support::settings::seed();
    println!("seed {seed}");
    let (_fixture, mut client, root) = start().await;
    let handles =
        [client.create(&root, "f").await.unwrap(), symlink(&mut client, &root, "f").await, root.clone()];
    for procedure in (1..).map_while(Procedure::from_number) {
        let (sample, mut executed) = (sample(procedure, &root), 0);
        for (args, handle) in
            fuzz::mutations(&sample, seed).zip(handles.iter().cycle()).take(MUTATIONS_PER_PROCEDURE)
        {
            let call = client.next_call(procedure as u32, &[on(handle).to_vec(), args].concat());
            let Ok(reply) = client.nfs.call(&call).await else { continue };
            assert!(reply.len() <= call.reserved_reply(), "{call:?}");
            assert_ne!(super::after_status(Ok(reply)), Err(Status::IO), "{call:?}");
            executed += 1;
        }
        assert!(executed > MUTATIONS_PER_PROCEDURE / 20, "{procedure:?} was executed {executed} times");
    }
    client.create(&root, "afterwards").await.unwrap();
}
