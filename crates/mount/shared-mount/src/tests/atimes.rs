//! Reads update the atime on all mounts, and recall no lease.

use std::sync::Arc;
use std::time::Duration;

use namespace::{Lease, SetAttr, SetTime};
use tokio::time::sleep;
use types::{Consistency, Ino, Nanos};
use vfs::{Ctx, Op, OpenFlags, Outcome};

use super::kernel::FakeKernel;
use super::{Mount, World};

const OLD: Nanos = Nanos(-5);

/// Long enough for a read to reach every mount.
const SPREAD: Duration = Duration::from_secs(3);

impl Mount {
    async fn set_atime(&self, ino: Ino, atime: Nanos) {
        let set = SetAttr { atime: Some(SetTime::To(atime)), ..SetAttr::default() };
        self.run(Op::SetAttr { ino, set, kill_priv: false }).await.expect("utimes");
    }

    async fn open_to_read(&self, ino: Ino, pid: u32) {
        let open = Op::Open { ino, flags: OpenFlags { read: true, ..OpenFlags::default() } };
        self.shared.serve(open, Ctx { pid, ..self.ctx(0) }).await.expect("open");
    }

    async fn atime(&self, ino: Ino) -> Nanos {
        match self.run(Op::GetAttr { ino }).await {
            Ok(Outcome::Attr { attr, .. }) => attr.atime,
            other => panic!("{other:?}"),
        }
    }
}

/// A reader and another mount that have both cached a file with an old atime.
async fn cached_file(level: u32, mode: Consistency) -> (World, [Mount; 2], Ino) {
    let world = World { level, ..World::new() }.with_leases();
    let mounts = [world.mount_as(mode).await, world.mount_as(mode).await];
    let (ino, _) = mounts[1].create("file").await;
    mounts[1].set_atime(ino, OLD).await;
    mounts[0].run(Op::Lookup { parent: Ino::ROOT, name: b"file".to_vec() }).await.expect("lookup");
    for mount in [&mounts[0], &mounts[1], &mounts[0], &mounts[1]] {
        sleep(2 * SPREAD).await;
        assert_eq!(mount.atime(ino).await, OLD);
    }
    assert!(mounts.iter().all(|mount| mount.shared.leases().holds(ino, Lease::Read)), "{mode}");
    (world, mounts, ino)
}

#[tokio::test(start_paused = true)]
async fn a_read_moves_the_atime_on_every_mount_and_recalls_nothing() {
    for mode in [Consistency::Strict, Consistency::Cached] {
        let (world, [reader, other], ino) = cached_file(4, mode).await;
        let stamp = other.shared.leases().stamp();
        reader.open_to_read(ino, 0).await;
        assert!(reader.atime(ino).await > OLD, "{mode}");
        sleep(SPREAD).await;
        assert!(other.shared.leases().is_current(ino, stamp), "{mode}");
        for mount in [&reader, &other, &world.mount_as(Consistency::Uncached).await] {
            assert!(mount.atime(ino).await > OLD, "{mode}");
            let found = mount.run(Op::Lookup { parent: Ino::ROOT, name: b"file".to_vec() }).await;
            assert!(matches!(found, Ok(Outcome::Entry { attr, .. }) if attr.atime > OLD), "{mode}");
        }
        world.check();
    }
}

#[tokio::test(start_paused = true)]
async fn an_atime_that_is_set_after_a_read_stays() {
    let (_world, [reader, other], ino) = cached_file(4, Consistency::Strict).await;
    reader.open_to_read(ino, 0).await;
    other.set_atime(ino, OLD).await;
    sleep(SPREAD).await;
    assert_eq!([reader.atime(ino).await, other.atime(ino).await], [OLD; 2]);
}

#[tokio::test(start_paused = true)]
async fn the_atime_stays_with_noatime_and_below_level_4() {
    for level in [3, 4] {
        let (_world, [reader, other], ino) = cached_file(level, Consistency::Cached).await;
        let (kernel, pid) = (Arc::new(FakeKernel::default()), std::process::id());
        kernel.serve(reader.shared.as_ref());
        kernel.noatime.lock().extend((level == 4).then_some(pid));
        reader.open_to_read(ino, pid).await;
        sleep(SPREAD).await;
        assert_eq!([reader.atime(ino).await, other.atime(ino).await], [OLD; 2], "{level}");
    }
}
