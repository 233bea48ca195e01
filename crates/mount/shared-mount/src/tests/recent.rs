//! Names in the mode `close-to-open`, which the kernel does not cache.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use namespace::{ACCESS_ACL, NewKind};
use tokio::time::sleep;
use types::{Consistency, Errno, Ino};
use vfs::{Ctx, Handle, Op, Outcome, RenameFlags};

use super::{InCall, Mount, READ_WRITE, THREAD, World};
use crate::Call;

const TOP: Ino = Ino::ROOT;

/// The mount under test, which has just examined `dir/file`, and another mount.
struct Scene {
    world: World,
    threads: Arc<InCall>,
    mount: Mount,
    other: Mount,
    dir: Ino,
    file: Ino,
}

fn make(parent: Ino, name: &str, kind: NewKind) -> Op {
    Op::Create { parent, name: name.into(), kind, mode: 0o755, umask: 0, open: None }
}

fn rename(parent: Ino, name: &str, new_name: &str) -> Op {
    let (name, new_name) = (name.into(), new_name.into());
    Op::Rename { parent, name, new_parent: parent, new_name, flags: RenameFlags::default() }
}

impl Scene {
    async fn new() -> Scene {
        let world = World::new().with_leases();
        let other = world.mount_as(Consistency::Uncached).await;
        other.run(make(TOP, "dir", NewKind::Directory)).await.expect("mkdir");
        let dir = other.lookup(TOP, "dir").await.expect("lookup").ino;
        for name in ["file", "second"] {
            other.run(make(dir, name, NewKind::File)).await.expect("create");
        }
        let file = other.lookup(dir, "file").await.expect("lookup").ino;
        let threads = InCall::new(Call::Other);
        let mount = world.mount_with(Consistency::CloseToOpen, threads.clone()).await;
        // Until no lease is refused because of the changes above.
        sleep(Duration::from_secs(6)).await;
        let scene = Scene { world, threads, mount, other, dir, file };
        assert_eq!(scene.step(Call::Examine, TOP, "dir").await, Some(dir));
        assert_eq!(scene.step(Call::Examine, dir, "file").await, Some(file));
        scene
    }

    async fn call(&self, call: Call, op: Op) -> Result<Outcome, Errno> {
        *self.threads.0.lock() = call;
        self.mount.shared.serve(op, Ctx { pid: THREAD, ..self.mount.ctx(0) }).await
    }

    /// One step of a call's path.
    async fn step(&self, call: Call, parent: Ino, name: &str) -> Option<Ino> {
        match self.call(call, Op::Lookup { parent, name: name.into() }).await {
            Ok(Outcome::Entry { nodeid, ttl, .. }) if ttl.entry.is_zero() => Some(nodeid),
            Ok(Outcome::NoEntry { .. }) => None,
            other => panic!("lookup {name}: {other:?}"),
        }
    }

    fn leader_reads(&self) -> u64 {
        self.world.leases.as_ref().expect("a lease server").stats().reads
    }
}

#[tokio::test(start_paused = true)]
async fn a_change_follows_no_stale_name_and_a_reader_opens_the_current_file() {
    for (call, sees_file, sees_dir) in [
        (Call::Examine, true, true),
        (Call::OpenToRead, false, true),
        (Call::Other, false, false),
        (Call::Running, false, false),
    ] {
        let scene = Scene::new().await;
        let Scene { other, dir, .. } = &scene;
        other.run(rename(*dir, "file", "rotated")).await.expect("rename");
        other.run(rename(TOP, "dir", "old")).await.expect("rename");
        assert_eq!(scene.step(call, *dir, "file").await.is_some(), sees_file, "{call:?}");
        assert_eq!(scene.step(call, TOP, "dir").await.is_some(), sees_dir, "{call:?}");
        assert_eq!(
            scene.step(Call::Examine, *dir, "file").await.is_some(),
            sees_file,
            "no answer goes back in time"
        );
        sleep(Duration::from_secs(1)).await;
        assert_eq!([scene.step(call, *dir, "file").await, scene.step(call, TOP, "dir").await], [None; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn examining_listed_files_stays_on_the_node_for_a_second() {
    let scene = Scene::new().await;
    let (dir, handle) = (scene.dir, Handle::new(READ_WRITE, 0, 0));
    let get_acl = || scene.call(Call::Examine, Op::GetXattr { ino: dir, name: ACCESS_ACL.into() });
    scene
        .call(Call::Other, Op::ReadDir { ino: dir, handle, after: 0, max: 9, plus: true })
        .await
        .expect("a listing");
    assert_eq!(get_acl().await, Err(Errno::ENODATA));
    sleep(Duration::from_millis(400)).await;
    let before = scene.leader_reads();
    let found = scene.call(Call::Examine, Op::Lookup { parent: dir, name: b"second".into() }).await;
    assert!(
        matches!(found, Ok(Outcome::Entry { ttl, .. }) if ttl.attr == Duration::from_millis(600)),
        "{found:?}"
    );
    assert_eq!(get_acl().await, Err(Errno::ENODATA));
    assert_eq!(scene.leader_reads(), before);
    assert!(!scene.mount.shared.leases().holds(dir, namespace::Lease::Name), "a reader delays nobody");
}

#[tokio::test(start_paused = true)]
async fn a_mount_sees_its_own_changes_and_what_it_has_opened() {
    let scene = Scene::new().await;
    let Scene { mount, other, dir, file, .. } = &scene;
    assert_eq!(other.write(*file, 0, b"data").await, Ok(4));
    let flags = vfs::OpenFlags { read: true, ..vfs::OpenFlags::default() };
    mount.run(Op::Open { ino: *file, flags }).await.expect("open");
    let found = scene.call(Call::Examine, Op::Lookup { parent: *dir, name: b"file".into() }).await;
    assert!(matches!(found, Ok(Outcome::Entry { attr, .. }) if attr.size == 4), "{found:?}");
    mount.run(rename(*dir, "file", "moved")).await.expect("rename");
    assert_eq!(scene.step(Call::Examine, *dir, "file").await, None);
}

#[tokio::test(start_paused = true)]
async fn the_warm_path_of_a_change_costs_no_query() {
    let (scene, mut queries) = (Scene::new().await, Vec::new());
    for round in 0..6 {
        let before = scene.world.service.lookups.load(Ordering::Relaxed);
        assert_eq!(scene.step(Call::Other, TOP, "dir").await, Some(scene.dir));
        queries.push(scene.world.service.lookups.load(Ordering::Relaxed) - before);
        scene.mount.run(make(scene.dir, &format!("new-{round}"), NewKind::File)).await.expect("create");
    }
    assert!(queries[0] > 0 && queries[4..] == [0; 2], "{queries:?}");
}
