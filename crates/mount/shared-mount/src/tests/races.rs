//! Names that another mount changes between two requests of one system call, and the node IDs that the kernel gets then.

use std::os::unix::fs::MetadataExt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clock::Clock;
use futures_util::FutureExt;
use futures_util::future::join;
use namespace::{Cred, NewKind, SetAttr};
use types::{Consistency, Errno, Ino};
use vfs::{Ctx, Op, OpenFlags, Outcome, RenameFlags};

use super::{Mount, READ_WRITE, World, create, kernel};
use crate::nodeid::NodeId;

const TOP: Ino = Ino::ROOT;

/// Two callers, with numbers that Linux gives to no thread.
const T1: u32 = (1 << 22) + 1;
const T2: u32 = T1 + 1;

impl Mount {
    /// The node ID that a thread gets for a name.
    async fn walk(&self, pid: u32, parent: Ino, name: &str) -> Ino {
        let lookup = Op::Lookup { parent, name: name.into() };
        match self.shared.serve(lookup, Ctx { pid, ..self.ctx(0) }).await {
            Ok(Outcome::Entry { nodeid, attr, .. }) if NodeId(nodeid).ino() == attr.ino => nodeid,
            other => panic!("lookup {name}: {other:?}"),
        }
    }

    /// As stat(2), for a kernel that has done what it was told.
    async fn stat(&self, pid: u32, parent: Ino, name: &str) -> Ino {
        let nodeid = self.walk(pid, parent, name).await;
        match self.shared.serve(Op::GetAttr { ino: nodeid }, Ctx { pid, ..self.ctx(0) }).await {
            Ok(Outcome::Attr { attr, .. }) if NodeId(nodeid).ino() == attr.ino => nodeid,
            other => panic!("stat {name}: {other:?}"),
        }
    }

    async fn mkdir(&self, parent: Ino, name: &str) -> Ino {
        let (name, kind) = (name.into(), NewKind::Directory);
        match self.run(Op::Create { parent, name, kind, mode: 0o755, umask: 0, open: None }).await {
            Ok(Outcome::Entry { nodeid, .. }) => nodeid,
            other => panic!("mkdir: {other:?}"),
        }
    }

    async fn mv(&self, (parent, name): (Ino, &str), (new_parent, new_name): (Ino, &str)) {
        let (name, new_name, flags) = (name.into(), new_name.into(), RenameFlags::default());
        assert_eq!(
            self.run(Op::Rename { parent, name, new_parent, new_name, flags }).await,
            Ok(Outcome::Done)
        );
    }

    /// open(2) with `O_CREAT`, after a lookup that found nothing.
    async fn open_as(&self, cred: Cred, name: &str, flags: OpenFlags) -> Result<Ino, Errno> {
        self.open_by(Ctx { cred, ..self.ctx(0) }, name, flags).await
    }

    async fn open_by(&self, ctx: Ctx, name: &str, flags: OpenFlags) -> Result<Ino, Errno> {
        let open = Some(OpenFlags { exclusive: false, ..flags });
        let op =
            Op::Create { parent: TOP, name: name.into(), kind: NewKind::File, mode: 0o644, umask: 0, open };
        match self.shared.serve(op, ctx).await? {
            Outcome::Created { attr, .. } => Ok(attr.ino),
            other => panic!("open {name}: {other:?}"),
        }
    }
}

/// Two mounts, and directories `p`, `q` and `p/d` that the first has made.
async fn with_dirs(world: &World) -> ([Mount; 2], [Ino; 3]) {
    let [one, other] = [world.mount().await, world.mount().await];
    let (p, q) = (one.mkdir(TOP, "p").await, one.mkdir(TOP, "q").await);
    let d = one.mkdir(p, "d").await;
    ([one, other], [p, q, d])
}

#[tokio::test]
async fn a_rename_that_another_mount_was_quicker_with_is_no_success() {
    let world = World::new();
    let [one, other] = [world.mount().await, world.mount().await];
    let (file, _) = one.create("file").await;
    let dir = one.mkdir(TOP, "dir").await;
    for (ino, old, new) in [(file, "file", "my-file"), (dir, "dir", "my-dir")] {
        // The kernel asks for both names before it sends a rename, and sends none if they have one node ID.
        assert_eq!(one.walk(T1, TOP, old).await, ino);
        other.mv((TOP, old), (TOP, new)).await;
        let alias = one.walk(T1, TOP, new).await;
        assert_ne!(alias, ino);
        // If it had a dentry of the new name it drops that with the reply, and asks again.
        one.forget(alias).await;
        assert_eq!(one.walk(T1, TOP, new).await, alias);
    }
}

#[tokio::test]
async fn a_socket_and_a_fifo_get_no_alias() {
    let world = World::new();
    let in_rename = super::InCall::new(crate::Call::Rename);
    let [one, other] = [world.mount_with(types::Consistency::Strict, in_rename).await, world.mount().await];
    for (kind, old, new) in [(NewKind::Socket, "s", "t"), (NewKind::Fifo, "f", "g")] {
        let make = Op::Create { parent: TOP, name: old.into(), kind, mode: 0o600, umask: 0, open: None };
        one.run(make).await.expect("mknod");
        let ino = one.walk(0, TOP, old).await;
        other.mv((TOP, old), (TOP, new)).await;
        assert_eq!(one.lookup(TOP, new).await, Err(Errno::ENOENT), "the kernel then sends the rename");
        assert_eq!(one.walk(0, TOP, new).await, ino);
    }
}

#[tokio::test]
async fn names_of_one_file_and_those_of_two_calls_have_one_node_id() {
    let world = World::new();
    let [one, other] = [world.mount().await, world.mount().await];
    let (ino, _) = one.create("a").await;
    other.run(Op::Link { ino, parent: TOP, name: b"b".to_vec() }).await.expect("link");
    assert_eq!([one.walk(T1, TOP, "a").await, one.walk(T1, TOP, "b").await], [ino; 2]);
    one.stat(T1, TOP, "b").await;
    other.mv((TOP, "b"), (TOP, "c")).await;
    assert_eq!(one.stat(T1, TOP, "c").await, ino);
    one.walk(0, TOP, "c").await;
    one.mv((TOP, "c"), (TOP, "d")).await;
    assert_eq!(one.walk(0, TOP, "d").await, ino, "after its own rename");
}

#[tokio::test]
async fn a_file_that_is_open_by_an_alias_outlives_its_name_and_the_process() {
    let world = World::new();
    let [one, other] = [world.mount().await, world.mount().await];
    let (ino, _) = one.create("0").await;
    let mut ids = vec![ino];
    for round in 0..9 {
        let (old, new) = (round.to_string(), (round + 1).to_string());
        let before = one.walk(T1, TOP, &old).await;
        other.mv((TOP, &old), (TOP, &new)).await;
        ids.push(one.walk(T1, TOP, &new).await);
        assert_ne!(ids.last(), Some(&before), "also when the kernel has all that a file may have");
    }
    let asked: Vec<Ino> = NodeId::first_of(ino).map(|id| id.0).collect();
    assert!(ids.iter().all(|id| asked.contains(id)), "{ids:?}");
    let alias = asked[asked.len() - 1];
    for id in asked.iter().filter(|id| **id != alias) {
        one.forget(*id).await;
    }
    assert_eq!(one.write(alias, 0, b"data").await, Ok(4));
    assert_eq!(other.run(Op::Unlink { parent: TOP, name: b"9".to_vec() }).await, Ok(Outcome::Done));
    other.shared.tidy().await;
    one.shared.tidy().await;
    world.check();
    assert_eq!(one.read(alias, 0, 9).await, Ok(b"data".to_vec()));
    let mut one = world.taken_over(one).await;
    let aliases = kernel(|ids| ids.into_iter().filter(|id| NodeId(*id).ino() != *id).collect());
    Arc::get_mut(&mut one.shared).expect("the only reference").before = Some(aliases);
    one.shared.tidy().await;
    world.check();
    assert_eq!(one.read(alias, 0, 9).await, Ok(b"data".to_vec()));
}

#[tokio::test]
async fn a_moved_directory_gets_an_alias_if_the_kernel_could_not_move_its_dentry() {
    let world = World::new();
    let ([one, other], [p, q, d]) = with_dirs(&world).await;
    let e = one.mkdir(p, "e").await;
    other.mv((p, "d"), (q, "d")).await;
    other.mv((p, "e"), (q, "e")).await;
    assert_eq!(one.walk(T1, q, "d").await, d, "the kernel may try");
    // It has failed, and walks both paths of a rename again, for the last time.
    let aliases = [one.walk(T1, q, "d").await, one.walk(T1, q, "e").await];
    assert!(aliases[0] != d && aliases[1] != e);
    assert_eq!(one.stat(T2, q, "d").await, aliases[0]);
    assert_eq!(one.walk(T2, aliases[0], ".").await, aliases[0]);
    let below = one.mkdir(aliases[0], "below").await;
    assert_eq!(other.names(d).await, Ok(vec![("below".to_string(), below)]));
    other.mv((q, "e"), (p, "e")).await;
    assert_eq!(one.stat(T1, p, "e").await, e, "it is back where the kernel has it");
    world.clock.sleep(Duration::from_secs(11)).await;
    other.mv((q, "d"), (TOP, "d")).await;
    assert_eq!(one.stat(T1, TOP, "d").await, aliases[0], "the kernel may try again");
    for id in [p, q, d, e, below].into_iter().chain(aliases) {
        one.forget(id).await;
    }
    assert_eq!(one.shared.nodes(), 0);
}

#[tokio::test]
async fn directories_that_a_file_handle_leads_to_keep_their_node_ids() {
    let world = World::new();
    let ([_, other], [p, q, d]) = with_dirs(&world).await;
    // The requests of `reconnect_path` in fs/exportfs/expfs.c.
    assert_eq!(other.walk(T1, d, ".").await, d);
    assert_eq!(other.walk(T1, d, "..").await, p);
    assert_eq!(other.walk(T1, p, "d").await, d);
    assert_eq!(other.walk(T1, p, "..").await, TOP);
    assert_eq!(other.walk(T1, TOP, "p").await, p);
    assert_eq!(other.walk(T1, q, ".").await, q);
    assert_eq!(other.walk(T1, TOP, "q").await, q);
}

#[tokio::test]
async fn a_later_look_by_a_descriptor_is_no_sign_that_a_dentry_has_moved() {
    let world = World::new();
    let ([one, other], [p, q, d]) = with_dirs(&world).await;
    other.mv((p, "d"), (q, "d")).await;
    assert_eq!(one.walk(0, q, "d").await, d, "the kernel may try");
    let alias = one.walk(0, q, "d").await;
    one.attr(d).await.expect("fstat");
    one.forget(alias).await;
    assert_ne!(one.walk(0, q, "d").await, d, "the kernel still has it in the old parent");
}

#[tokio::test]
async fn a_directory_keeps_its_node_id_while_the_kernel_follows() {
    let world = World::new();
    let ([one, other], [p, q, d]) = with_dirs(&world).await;
    for (from, to) in [(p, q), (q, TOP), (TOP, p)] {
        other.mv((from, "d"), (to, "d")).await;
        assert_eq!([one.stat(T1, to, "d").await, one.stat(T2, to, "d").await], [d; 2]);
    }
    one.mv((p, "d"), (q, "e")).await;
    assert_eq!([one.walk(T1, q, "e").await, one.walk(T2, q, "e").await], [d; 2]);
}

#[tokio::test]
async fn a_lookup_that_passes_a_rename_of_its_own_mount_moves_no_dentry() {
    let world = World::new();
    let ([one, _], [p, q, d]) = with_dirs(&world).await;
    let mut early = pin!(one.lookup(p, "d"));
    assert!(early.as_mut().now_or_never().is_none(), "its answer is under way");
    one.mv((p, "d"), (q, "d")).await;
    assert_eq!(early.await, Err(Errno::ENOENT));
    let (mut rename, mut late) = (pin!(one.mv((q, "d"), (p, "d"))), pin!(one.walk(T1, p, "d")));
    assert!(rename.as_mut().now_or_never().is_none(), "its reply is under way");
    assert!((0..10).all(|_| late.as_mut().now_or_never().is_none()), "the lookup waits for it");
    assert_eq!(join(rename, late).await, ((), d));
    assert_eq!(one.walk(T2, p, "d").await, d);
}

#[tokio::test]
async fn no_dentry_is_moved_below_itself() {
    let world = World::new();
    let ([one, other], [p, _, d]) = with_dirs(&world).await;
    other.mv((p, "d"), (TOP, "d")).await;
    other.mv((TOP, "p"), (d, "p")).await;
    assert_ne!(one.walk(T1, d, "p").await, p, "from a working directory that the kernel has below it");
}

#[tokio::test]
async fn the_kernel_moves_its_own_dentry_whatever_the_service_has_renamed() {
    let world = World::new();
    let ([one, other], [p, q, d]) = with_dirs(&world).await;
    other.mv((p, "d"), (p, "old")).await;
    other.mkdir(p, "d").await;
    one.mv((p, "d"), (q, "d")).await;
    assert_eq!(one.walk(T1, p, "old").await, d);
    assert_ne!(one.walk(T1, p, "old").await, d, "that was a move, and it has failed");
}

#[tokio::test]
async fn a_directory_keeps_its_alias_after_a_failover() {
    let world = World::new();
    let ([one, _], [p, _, d]) = with_dirs(&world).await;
    let mut one = world.taken_over(one).await;
    Arc::get_mut(&mut one.shared).expect("the only reference").before = Some(kernel(|ids| vec![ids[1]]));
    let alias = NodeId::all_of(d).nth(1).expect("an alias").0;
    assert_eq!([one.walk(T1, p, "d").await, one.walk(T2, p, "d").await], [alias; 2]);
}

#[tokio::test]
async fn a_file_that_another_mount_has_just_made_is_opened() {
    let world = World::new();
    let [one, other] = [world.mount().await, world.mount().await];
    let (ino, _) = one.create("f").await;
    one.write(ino, 0, b"data").await.expect("write");
    let owner = other.ctx(0).cred;
    assert_eq!(other.run(create("f")).await, Err(Errno::EEXIST), "with O_EXCL");
    assert_eq!(other.open_as(owner, "f", READ_WRITE).await, Ok(ino));
    assert_eq!(other.read(ino, 0, 9).await, Ok(b"data".to_vec()));
    assert_eq!(other.open_as(owner, "f", OpenFlags { truncate: true, ..READ_WRITE }).await, Ok(ino));
    assert_eq!(one.read(ino, 0, 9).await, Ok(Vec::new()));
    assert_eq!(other.run(Op::Forget { ino, count: 1 }).await, Ok(Outcome::Done));
    assert_eq!(other.shared.nodes(), 1, "each reply is a reference");
    one.write(ino, 0, b"data").await.expect("write");
    let read_only = OpenFlags { truncate: true, write: false, ..READ_WRITE };
    assert_eq!(other.open_as(owner, "f", read_only).await, Ok(ino));
    assert_eq!(one.read(ino, 0, 9).await, Ok(Vec::new()), "Linux truncates for a reader too");
    one.mkdir(TOP, "d").await;
    assert_eq!(
        other.open_as(owner, "d", READ_WRITE).await,
        Err(Errno::ESTALE),
        "the kernel says what is wrong"
    );
}

#[tokio::test]
async fn the_kernel_decides_where_a_creator_may_lack_the_permission() {
    let world = World::new();
    let [one, other] = [world.mount().await, world.mount().await];
    let (ino, _) = one.create("f").await;
    one.write(ino, 0, b"data").await.expect("write");
    let [owner, member, root] = [(5, 9), (6, 5), (0, 0)].map(|(uid, gid)| Cred { uid, gid });
    let read = OpenFlags { write: false, ..READ_WRITE };
    let (write, emptying) =
        (OpenFlags { read: false, ..READ_WRITE }, OpenFlags { truncate: true, ..READ_WRITE });
    for (mode, cred, flags, may) in [
        (0o600, owner, READ_WRITE, true),
        (0o400, owner, read, true),
        (0o200, owner, write, true),
        (0o466, owner, write, false),
        (0o266, owner, read, false),
        (0o400, owner, OpenFlags { truncate: true, ..read }, false),
        (0o4600, owner, emptying, false),
        (0o666, member, emptying, false),
        (0o666, root, read, false),
    ] {
        for (mode, uid, gid) in [(None, Some(5), Some(5)), (Some(mode), None, None)] {
            let set = SetAttr { mode, uid, gid, ..SetAttr::default() };
            one.run(Op::SetAttr { ino, set, kill_priv: false }).await.expect("chown and chmod");
        }
        let expected = if may { Ok(ino) } else { Err(Errno::ESTALE) };
        assert_eq!(other.open_as(cred, "f", flags).await, expected, "{mode:o}, {cred:?}, {flags:?}");
    }
    assert_eq!(one.read(ino, 0, 9).await, Ok(b"data".to_vec()));
}

#[tokio::test]
async fn a_visible_creator_opens_the_file_of_another_user_if_it_has_the_permission() {
    let world = World::new();
    let [one, other] = [world.mount().await, world.mount().await];
    let (ino, _) = one.create("log").await;
    let change = async |ino, mode, uid| {
        let set = SetAttr { mode: Some(mode), uid: Some(uid), ..SetAttr::default() };
        one.run(Op::SetAttr { ino, set, kill_priv: false }).await.expect("chown and chmod");
    };
    let this = std::fs::metadata("/proc/self").expect("this process");
    let (cred, owner) = (Cred { uid: this.uid(), gid: this.gid() }, this.uid() + 1);
    let open = async |cred, flags| {
        other.open_by(Ctx { cred, pid: std::process::id(), ..other.ctx(0) }, "log", flags).await
    };
    change(ino, 0o666, owner).await;
    assert_eq!(open(cred, READ_WRITE).await, Ok(ino));
    assert_eq!(open(cred, OpenFlags { keeps_atime: true, ..READ_WRITE }).await, Err(Errno::ESTALE));
    let borrowed = Cred { uid: owner + 1, ..cred };
    assert_eq!(open(borrowed, READ_WRITE).await, Err(Errno::ESTALE), "its groups are not known");
    change(TOP, 0o1777, owner + 1).await;
    assert_eq!(open(cred, READ_WRITE).await, Err(Errno::ESTALE), "a stranger's file in a sticky directory");
    change(TOP, 0o1777, owner).await;
    assert_eq!(open(cred, READ_WRITE).await, Ok(ino));
}

#[tokio::test(start_paused = true)]
async fn a_truncation_succeeds_if_another_mount_writes_between_its_flush_and_its_command() {
    let world = World::at_newest_level();
    let other = world.mount_as(Consistency::Cached).await;
    let (mount, link) = world.linked_mount(Consistency::Cached).await;
    let (ino, _) = mount.create("file").await;
    mount.shared.vfs.client().sync().await.expect("the other mount can find it");
    assert_eq!(mount.write(ino, 0, &[1; 100_000]).await, Ok(100_000));
    // The truncation reads the rows that its flush has changed.
    link.delays_queries.store(true, Ordering::Relaxed);

    let began = tokio::time::Instant::now();
    let set = SetAttr { size: Some(50_000), ..SetAttr::default() };
    let truncate = mount.run(Op::SetAttr { ino, set, kill_priv: false });
    let write = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_eq!(other.write(ino, 0, &[2; 10_000]).await, Ok(10_000));
        began.elapsed()
    };
    let (truncated, written) = tokio::join!(truncate, write);
    assert!(written < began.elapsed(), "the write did not overtake the truncation");
    assert!(matches!(truncated, Ok(Outcome::Attr { attr, .. }) if attr.size == 50_000), "{truncated:?}");
    assert!(other.read(ino, 0, 1 << 20).await == Ok([vec![2; 10_000], vec![1; 40_000]].concat()));
}
