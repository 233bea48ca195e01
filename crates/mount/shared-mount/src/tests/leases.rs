//! What a mount caches and buffers under leases.

use std::time::Duration;

use namespace::{Command, NewKind, Owner, OwnerLimits, Query, SetAttr};
use types::{Consistency, Errno, Ino};
use vfs::{Ctx, Op, Outcome, TimeToLive};

use super::{InCall, Mount, READ_WRITE, THREAD, World, pattern};
use crate::Call;

impl Mount {
    fn buffered(&self) -> u64 {
        self.shared.vfs.stats().dirty_bytes
    }

    async fn make(&self, parent: Ino, name: &str, kind: NewKind) -> Ino {
        let open = (kind == NewKind::File).then_some(READ_WRITE);
        match self.run(Op::Create { parent, name: name.into(), kind, mode: 0o755, umask: 0, open }).await {
            Ok(Outcome::Entry { attr, .. } | Outcome::Created { attr, .. }) => attr.ino,
            other => panic!("create {name}: {other:?}"),
        }
    }

    /// The size of a file in the root directory, and the lifetimes that the kernel gets with it.
    async fn size_and_lifetime(&self, name: &str) -> (u64, TimeToLive) {
        let lookup = Op::Lookup { parent: Ino::ROOT, name: name.into() };
        match self.shared.serve(lookup, Ctx { pid: THREAD, ..self.ctx(0) }).await {
            Ok(Outcome::Entry { attr, ttl, .. }) => (attr.size, ttl),
            other => panic!("lookup {name}: {other:?}"),
        }
    }
}

#[tokio::test]
async fn each_mode_gives_the_kernel_its_own_lifetimes() {
    let world = World::new().with_leases();
    world.mount().await.create("file").await;
    let (none, second) = (Duration::ZERO, Duration::from_secs(1));
    for (consistency, entry, attr) in [
        (Consistency::Strict, second, second),
        (Consistency::Cached, second, second),
        (Consistency::CloseToOpen, none, second),
        (Consistency::Uncached, none, none),
    ] {
        let mount = world.mount_with(consistency, InCall::new(Call::Other)).await;
        assert_eq!(mount.size_and_lifetime("file").await.1, TimeToLive { entry, attr }, "{consistency}");
    }
}

#[tokio::test]
async fn a_read_recalls_what_another_mount_has_buffered() {
    let world = World::new().with_leases();
    let (writer, reader) = (world.mount_as(Consistency::Cached).await, world.mount().await);
    let (ino, _) = writer.create("file").await;
    assert_eq!(reader.size_and_lifetime("file").await.0, 0);
    assert_eq!(writer.append(ino, &pattern(10_000, 1)).await, Ok(10_000));
    assert_eq!(writer.buffered(), 10_000);
    assert_eq!(reader.read(ino, 0, 20_000).await, Ok(pattern(10_000, 1)));
    assert_eq!((writer.buffered(), reader.size_and_lifetime("file").await.0), (0, 10_000));
    assert_eq!(
        world.leases.as_ref().map(|leases| leases.stats().recalls),
        Some(2),
        "the reader's lease for the write, then the writer's for the read"
    );
    world.check();
}

#[tokio::test]
async fn files_in_a_directory_of_ones_own_are_created_in_the_journal() {
    let world = World::new().with_leases();
    let mounts = [world.mount_as(Consistency::Cached).await, world.mount_as(Consistency::Cached).await];
    let mut dirs = Vec::new();
    for (mount, name) in mounts.iter().zip(["a", "b"]) {
        dirs.push(mount.make(Ino::ROOT, name, NewKind::Directory).await);
    }
    let mut files = Vec::new();
    for number in 0..50 {
        for (mount, dir) in mounts.iter().zip(&dirs) {
            files.push(mount.make(*dir, &format!("{number}"), NewKind::File).await);
        }
    }
    let leases = world.leases.as_ref().expect("a lease server");
    assert_eq!(leases.stats().write_grants, 2, "one for each directory");
    assert_eq!(mounts[0].names(dirs[1]).await.map(|names| names.len()), Ok(50));
    let set = SetAttr { mode: Some(0o600), ..SetAttr::default() };
    assert!(mounts[0].run(Op::SetAttr { ino: files[99], set, kill_priv: false }).await.is_ok());
    let seen = mounts[1].shared.ask(Query::GetAttr { volume: world.volume, ino: files[99] }).await;
    assert!(matches!(seen, Ok(namespace::Answer::Attr(attr)) if attr.mode == 0o600), "{seen:?}");
    files.sort();
    files.dedup();
    assert_eq!(files.len(), 100);
    world.check();
}

#[tokio::test]
async fn nothing_is_buffered_below_a_quota_or_near_the_limit() {
    let world = World::of_size(40 << 20).with_leases();
    let mount = world.mount_as(Consistency::Cached).await;
    let dir = mount.make(Ino::ROOT, "limited", NewKind::Directory).await;
    assert_eq!(mount.shared.vfs.set_quota(dir, Some(16 << 10), None).await, Ok(()));
    let limited = mount.make(dir, "file", NewKind::File).await;
    assert_eq!((mount.append(limited, &pattern(12 << 10, 1)).await, mount.buffered()), (Ok(12 << 10), 0));
    assert_eq!(mount.append(limited, &pattern(12 << 10, 2)).await, Err(Errno::EDQUOT));

    let (ino, _) = mount.create("large").await;
    let (data, mut written) = (pattern(1 << 20, 3), 1 << 20);
    assert_eq!((mount.append(ino, &data).await, mount.buffered()), (Ok(1 << 20), 1 << 20));
    let error = loop {
        match mount.append(ino, &data).await {
            Ok(bytes) => written += bytes,
            Err(error) => break error,
        }
    };
    assert_eq!((error, written >> 20, mount.buffered()), (Errno::ENOSPC, 39, 0));
    world.check();
}

#[tokio::test]
async fn writes_are_buffered_only_far_from_their_owners_limit_and_outlast_a_lower_one() {
    let world = World::of_size(1 << 30).with_leases();
    let (writer, admin) =
        (world.mount_as(Consistency::Cached).await, world.mount_as(Consistency::Cached).await);
    let (ino, _) = writer.create("file").await;
    let [user, _] = Owner::both(0, 0);
    let data = pattern(8 << 10, 1);
    for (bytes, written, buffered) in
        [(1 << 29, Ok(8 << 10), 8 << 10), (4 << 10, Err(Errno::EDQUOT), 0), (16 << 10, Ok(8 << 10), 0)]
    {
        let limits = OwnerLimits { bytes: Some(bytes), ..OwnerLimits::default() };
        admin.shared.vfs.change_quota(Command::OwnerQuota(user, Some(limits))).await.expect("a quota");
        admin.shared.vfs.call(Command::CountQuota { steps: 100 }).await.expect("counted");
        assert_eq!(
            (writer.append(ino, &data).await, writer.buffered()),
            (written, buffered),
            "limit {bytes}"
        );
    }
    assert_eq!(admin.read(ino, 0, 1 << 20).await, Ok(data.repeat(2)));
    world.check();
}

#[tokio::test]
async fn a_map_is_cached_under_a_lease_until_another_mount_writes() {
    for consistency in [Consistency::Strict, Consistency::Cached] {
        let world = World::new().with_leases();
        let (writer, reader) = (world.mount().await, world.mount_as(consistency).await);
        let (ino, _) = writer.create("file").await;
        writer.write(ino, 0, &[1; 50_000]).await.expect("write");
        for offset in [0, 20_000, 40_000] {
            assert_eq!(reader.read(ino, offset, 10).await, Ok(vec![1; 10]));
        }
        assert_eq!(reader.shared.vfs.stats().map_misses, 1, "{consistency}");
        writer.write(ino, 20_000, &[2; 10]).await.expect("write");
        assert_eq!(reader.read(ino, 20_000, 10).await, Ok(vec![2; 10]), "{consistency}");
    }
}
