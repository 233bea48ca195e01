//! Failover of a shared mount: the process that serves it dies, and the kernel sends its requests again.

use std::sync::Arc;
use std::time::Duration;

use namespace::{Answer, Command, FallocateMode, Query, Reply, SetAttr, XattrMode};
use types::{Consistency, Errno, Ino};
use vfs::{Ctx, Handle, Op, Outcome, RenameFlags, WriteFlags};

use super::{APPEND, READ_WRITE, World, create, kernel, pattern};

/// It does so to find the path policies of the buffered writes, before it polls for recalls.
#[tokio::test(start_paused = true)]
async fn a_new_engine_reads_other_inodes_without_recalling_its_own_leases() {
    let world = World { level: 2, ..World::new() }.with_leases();
    let mut mount = world.mount_as(Consistency::Cached).await;
    let (ino, _) = mount.create("f").await;
    assert!(mount.shared.vfs.client().lease_for_writing(Ino::ROOT).await.expect("an answer"));
    mount.shared.vfs.client().sync().await.expect("sent");
    mount.write(ino, 0, &pattern(20_000, 1)).await.expect("write");
    assert!(mount.shared.vfs.is_dirty(ino));
    mount.polls.take().inspect(|polls| polls.abort());
    let mount = world.taken_over(mount).await;
    let read = mount.shared.vfs.client().read(Query::GetAttr { volume: world.volume, ino: Ino::ROOT });
    let answer = tokio::time::timeout(Duration::from_secs(1), read).await.expect("it waits for itself");
    assert!(matches!(answer, Ok(Answer::Attr(_))), "{answer:?}");
}

#[tokio::test]
async fn what_was_run_is_not_run_again_and_what_was_not_is() {
    let world = World::new();
    let (mut mount, other) = (world.mount().await, world.mount().await);
    let (ino, _) = mount.create("f").await;
    let (from, _) = mount.create("from").await;
    mount.write(from, 0, &pattern(40_000, 3)).await.expect("write");
    let (parent, handle) = (Ino::ROOT, Handle::new(READ_WRITE, 0, 0));
    let name = |name: &str| name.as_bytes().to_vec();
    let write =
        |data: &[u8], flags: WriteFlags| Op::Write { ino, handle, offset: 9, data: data.to_vec(), flags };
    let copy = |len| Op::CopyRange {
        ino: from,
        handle,
        offset: 8192,
        to: ino,
        to_handle: handle,
        to_offset: 1 << 20,
        len,
    };
    let rename = Op::Rename {
        parent,
        name: name("l"),
        new_parent: parent,
        new_name: name("m"),
        flags: RenameFlags::default(),
    };
    let (attribute, value) = (name("user.a"), vec![1]);
    let set = SetAttr { size: Some(70_000), ..SetAttr::default() };
    let ops = [
        write(b"small", APPEND),
        write(&pattern(30_000, 1), APPEND),
        write(b"there", WriteFlags::default()),
        create("new"),
        Op::Link { ino, parent, name: name("l") },
        rename,
        Op::Unlink { parent, name: name("m") },
        Op::SetXattr { ino, name: attribute.clone(), value, mode: XattrMode::Create, in_group: None },
        Op::RemoveXattr { ino, name: attribute },
        Op::SetAttr { ino, set, kill_priv: false },
        copy(20_000),
        copy(100),
        Op::Fallocate { ino, handle, mode: FallocateMode::Allocate, offset: 2 << 20, len: 4096 },
        Op::CreateNameless { parent, mode: 0o600, umask: 0, open: READ_WRITE },
    ];
    for op in ops {
        // Lost before it was run: it is run when it comes again.
        let ctx = mount.ctx(0);
        mount = world.taken_over(mount).await;
        let resent = Ctx { resent: true, ..ctx };
        let first = mount.shared.serve(op.clone(), resent).await;
        assert!(first.is_ok(), "{op:?}: {first:?}");
        let (before, names) = (other.attr(ino).await, other.names(parent).await);
        // Its reply was lost, twice.
        for _ in 0..2 {
            mount = world.taken_over(mount).await;
            let again = mount.shared.serve(op.clone(), resent).await;
            match (&first, again) {
                (Ok(Outcome::Created { attr: one, .. }), Ok(Outcome::Created { attr, .. })) => {
                    assert_eq!(attr.ino, one.ino);
                }
                (Ok(first), again) => assert_eq!(again.as_ref(), Ok(first), "{op:?}"),
                (Err(_), _) => unreachable!(),
            }
            assert_eq!((other.attr(ino).await, other.names(parent).await), (before, names.clone()), "{op:?}");
        }
        mount.shared.vfs.resends_ended(&[ctx.unique]);
        mount.shared.vfs.answered(ctx.unique);
        assert_eq!(mount.shared.vfs.client().reply_to(ctx.unique), Ok(None));
    }
    assert_eq!(other.read(from, 0, 50_000).await, Ok(pattern(40_000, 3)));
    mount.shared.session().close().await.expect("closed: no slot is taken");
    world.check();
}

#[tokio::test]
async fn a_mount_that_was_fenced_answers_nothing_more() {
    let world = World::new();
    // Both mounts are on one node, and the other mount's session continues.
    let (mount, other) = (world.mount().await, world.mount().await);
    let (ino, _) = mount.create("f").await;
    mount.write(ino, 0, b"data").await.expect("write");
    let session = mount.shared.session().info().session;
    assert_eq!(world.service.order(Command::CloseSession { volume: world.volume, session }), Reply::Done);
    mount.shared.tidy().await;
    assert!(mount.shared.is_over() && !other.shared.is_over());
    assert_eq!(mount.read(ino, 0, 9).await, Err(Errno::EIO));
    assert_eq!(mount.write(ino, 0, b"late").await, Err(Errno::EIO));
    assert_eq!(other.read(ino, 0, 9).await, Ok(b"data".to_vec()));
}

#[tokio::test]
async fn a_removed_file_outlives_the_process_while_the_kernel_refers_to_it() {
    let world = World::new();
    let (mount, other) = (world.mount().await, world.mount().await);
    let (ino, _) = mount.create("f").await;
    mount.write(ino, 0, b"data").await.expect("write");
    let mut mount = world.taken_over(mount).await;
    let unlink = Op::Unlink { parent: Ino::ROOT, name: b"f".to_vec() };
    assert_eq!(other.run(unlink).await, Ok(Outcome::Done));
    other.shared.tidy().await;
    // Only the kernel knows whether it still refers to an inode from a reply of an earlier process.
    Arc::get_mut(&mut mount.shared).expect("the only reference").before = Some(kernel(|inos| inos));
    mount.shared.tidy().await;
    world.check();
    assert_eq!(mount.read(ino, 0, 9).await, Ok(b"data".to_vec()));
    let mount = world.taken_over(mount).await;
    mount.shared.tidy().await;
    world.check();
    assert_eq!(mount.read(ino, 0, 9).await, Err(Errno::ESTALE), "its kernel has forgotten it");
}
