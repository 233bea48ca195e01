//! Which writes count as the cost of the mode `strict`.

use types::Consistency;
use vfs::{Handle, Op, OpenFlags, WriteFlags};

use super::{READ_WRITE, World};

#[tokio::test]
async fn only_small_asynchronous_writes_of_a_strict_mount_are_bufferable() {
    for (mode, bufferable, writes) in [
        (Consistency::Strict, 2, vec![5]),
        (Consistency::Cached, 0, vec![]),
        (Consistency::Uncached, 0, vec![]),
    ] {
        let world = World::new();
        let mount = world.mount_as(mode).await;
        let (ino, _) = mount.create("log").await;
        mount.append(ino, b"a line\n").await.expect("an append");
        mount.write(ino, 0, &[1; 4096]).await.expect("a small write");
        mount.write(ino, 0, &vec![1; 128 << 10]).await.expect("a large write");
        let flags = WriteFlags { sync: true, ..WriteFlags::default() };
        mount.write_as(ino, 0, b"RWF_DSYNC", flags).await.expect("a synchronous write");
        let handle = Handle::new(OpenFlags { sync: true, ..READ_WRITE }, 0, 0);
        let write =
            Op::Write { ino, handle, offset: 0, data: b"O_DSYNC".to_vec(), flags: WriteFlags::default() };
        mount.run(write).await.expect("a synchronous write");

        let tally = mount.shared.vfs.take_write_tally();
        assert_eq!(
            (tally.bufferable, Vec::from_iter(tally.files.into_values())),
            (bufferable, writes),
            "{mode}"
        );
        assert!(mount.shared.vfs.take_write_tally().files.is_empty());
    }
}
