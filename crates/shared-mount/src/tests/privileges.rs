//! File capabilities and set-ID bits when root changes a file.

use namespace::{FallocateMode, SetAttr, XattrMode};
use types::{Errno, Ino};
use vfs::{Handle, Op, WriteFlags};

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
