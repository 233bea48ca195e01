//! The service has a file's content before it has the file's new name.

use namespace::NewKind;
use types::{Consistency, Ino};
use vfs::{Op, Outcome, RenameFlags};

use super::{World, pattern};

#[tokio::test(start_paused = true)]
async fn nothing_of_a_renamed_or_linked_file_is_only_in_memory() {
    for (is_gateway, len) in [(false, 20_000), (false, 200_000), (true, 20_000), (true, 200_000)] {
        let world = World { level: 2, ..World::new() }.with_leases();
        let mount = world.mount_as(Consistency::Cached).await;
        let vfs = mount.shared.vfs();
        if is_gateway {
            vfs.client().keep_replies_at_service();
        }
        let run = async |op| match is_gateway {
            true => mount.shared.serve_direct(op, mount.ctx(0)).await,
            false => mount.run(op).await,
        };
        let make = async |parent, kind| match run(Op::Create {
            parent,
            name: "old".into(),
            kind,
            mode: 0o755,
            umask: 0,
            open: None,
        })
        .await
        {
            Ok(Outcome::Entry { attr, .. }) => attr.ino,
            other => panic!("{other:?}"),
        };
        let dir = make(Ino::ROOT, NewKind::Directory).await;
        let ino = make(dir, NewKind::File).await;
        let rename = |parent| Op::Rename {
            parent,
            name: "old".into(),
            new_parent: parent,
            new_name: "new".into(),
            flags: RenameFlags::default(),
        };
        for op in [rename(dir), rename(Ino::ROOT), Op::Link { ino, parent: dir, name: "link".into() }] {
            mount.write(ino, 0, &pattern(len, 1)).await.expect("write");
            assert!(vfs.has_unlogged_writes(), "the write was not buffered");
            run(op.clone()).await.expect("a new name");
            vfs.client().sync().await.expect("the name is durable");
            assert!(!vfs.has_unlogged_writes(), "{op:?} of {len} bytes, gateway: {is_gateway}");
        }
        world.check();
    }
}
