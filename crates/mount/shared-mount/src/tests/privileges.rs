//! File capabilities and set-ID bits when a file is changed.

use namespace::{FallocateMode, SetAttr, XattrMode};
use types::{Consistency, Errno, Ino};
use vfs::{Handle, Op, Outcome, WriteFlags};

use super::{READ_WRITE, World, pattern};

#[tokio::test]
async fn every_change_of_data_removes_capabilities_and_root_keeps_set_id_bits() {
    let world = World::new();
    let [one, other] = [world.mount().await, world.mount().await];
    let ((ino, _), (source, _)) = (one.create("program").await, one.create("source").await);
    one.write(source, 0, &pattern(100_000, 1)).await.expect("write");
    let (handle, name) = (Handle::new(READ_WRITE, 0, 0), || b"security.capability".to_vec());
    let set = |set| Op::SetAttr { ino, set, kill_priv: false };
    let copy = |len| Op::CopyRange {
        ino: source,
        handle,
        offset: 8192,
        to: ino,
        to_handle: handle,
        to_offset: 8192,
        len,
    };
    for mode in [0o755, 0o4755] {
        let changes = [
            Op::Write { ino, handle, offset: 0, data: b"data".to_vec(), flags: WriteFlags::default() },
            set(SetAttr { size: Some(2), ..SetAttr::default() }),
            Op::Fallocate { ino, handle, mode: FallocateMode::Allocate, offset: 0, len: 10_000 },
            copy(10),
            copy(50_000),
        ];
        for (index, change) in changes.into_iter().enumerate() {
            other.run(set(SetAttr { mode: Some(mode), ..SetAttr::default() })).await.expect("chmod");
            one.lookup(Ino::ROOT, "program").await.expect("lookup");
            let grant =
                Op::SetXattr { ino, name: name(), value: vec![1], mode: XattrMode::Set, in_group: None };
            other.run(grant).await.expect("setcap");
            one.run(change).await.expect("a change");
            let left = other.run(Op::GetXattr { ino, name: name() }).await;
            assert_eq!(left, Err(Errno::ENODATA), "change {index}, mode {mode:o}");
            // Only for these two does the kernel say whether the caller is privileged.
            if index < 2 {
                assert_eq!(other.attr(ino).await.expect("stat").mode, mode, "change {index}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_store_to_a_mapping_keeps_capabilities() {
    for mode in [Consistency::Strict, Consistency::Cached] {
        let world = World::new().with_leases();
        let (mount, other) = (world.mount_as(mode).await, world.mount_as(Consistency::Uncached).await);
        let ((ino, _), name) = (other.create("program").await, || b"security.capability".to_vec());
        other.write(ino, 0, &pattern(100_000, 1)).await.expect("write");
        let grant = Op::SetXattr { ino, name: name(), value: vec![1], mode: XattrMode::Set, in_group: None };
        other.run(grant).await.expect("setcap");
        mount.run(Op::Lookup { parent: Ino::ROOT, name: "program".into() }).await.expect("lookup");
        for write_back in [true, false] {
            let (handle, flags) =
                (Handle::new(READ_WRITE, 0, 0), WriteFlags { write_back, ..WriteFlags::default() });
            let write = Op::Write { ino, handle, offset: 0, data: vec![2; 4096], flags };
            mount.run(write).await.expect("write");
            mount.run(Op::Fsync { ino, handle, data_only: false }).await.expect("fsync");
            assert_eq!(other.run(Op::GetXattr { ino, name: name() }).await.is_ok(), write_back, "{mode:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_users_change_clears_set_id_bits_and_capabilities_also_for_the_kernel_in_every_mode() {
    for mode in [Consistency::Strict, Consistency::Cached, Consistency::CloseToOpen, Consistency::Uncached] {
        let world = World::new().with_leases();
        let (mount, other) = (world.mount_as(mode).await, world.mount_as(Consistency::Uncached).await);
        let ((ino, _), (source, _)) = (other.create("program").await, other.create("source").await);
        other.write(source, 0, &pattern(100_000, 1)).await.expect("write");
        let (handle, none) = (Handle::new(READ_WRITE, 0, 0), SetAttr::default());
        let name = || b"security.capability".to_vec();
        let set = |set, kill_priv| Op::SetAttr { ino, set, kill_priv };
        let flags = WriteFlags { kill_priv: true, ..WriteFlags::default() };
        let write = |flags| Op::Write { ino, handle, offset: 0, data: b"data".to_vec(), flags };
        let copy = |len| Op::CopyRange {
            ino: source,
            handle,
            offset: 8192,
            to: ino,
            to_handle: handle,
            to_offset: 8192,
            len,
        };
        let changes = [
            write(flags),
            write(WriteFlags { sync: true, ..flags }),
            set(SetAttr { size: Some(2), ..none }, true),
            set(SetAttr { gid: Some(5), ..none }, true),
            Op::Fallocate { ino, handle, mode: FallocateMode::Allocate, offset: 0, len: 10_000 },
            copy(10),
            copy(50_000),
        ];
        for (change, granter) in changes.iter().flat_map(|change| [(change, &other), (change, &mount)]) {
            granter.run(set(SetAttr { mode: Some(0o6755), ..none }, false)).await.expect("chmod");
            let grant =
                Op::SetXattr { ino, name: name(), value: vec![1], mode: XattrMode::Set, in_group: None };
            granter.run(grant).await.expect("setcap");
            // No lease is refused any more.
            tokio::time::sleep(std::time::Duration::from_secs(6)).await;
            match mount.run(Op::GetAttr { ino }).await {
                Ok(Outcome::Attr { attr, ttl }) if attr.mode == 0o6755 && ttl.is_zero() => {}
                other => panic!("{mode}: the kernel would keep the bits after {change:?}: {other:?}"),
            }
            let ctx = mount.ctx(1000);
            mount.shared.serve(change.clone(), ctx).await.expect("a change");
            mount.shared.vfs.answered(ctx.unique);
            for observer in [&mount, &other] {
                let shown = observer.run(Op::GetAttr { ino }).await;
                assert!(
                    matches!(shown, Ok(Outcome::Attr { attr, .. }) if attr.mode == 0o755),
                    "{mode}, {change:?}: {shown:?}"
                );
                let left = observer.run(Op::GetXattr { ino, name: name() }).await;
                assert_eq!(left, Err(Errno::ENODATA), "{mode}, {change:?}");
            }
        }
    }
}
