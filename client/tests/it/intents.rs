//! The intent log, as the kernel's callers use it.

use std::fs;

use extents::{FixedPlacement, MetadataFeatures};

use super::World;
use super::shared::{self, python};

/// Writes 8 KiB to one file for each way of syncing, and names the file after it.
const SYNCS: &str = "
import mmap, os, sys
def create(name, flags=0):
    return os.open(os.path.join(sys.argv[1], name), os.O_RDWR | os.O_CREAT | flags), name.encode().ljust(8192)
fd, data = create('fsync'); os.write(fd, data); os.fsync(fd)
fd, data = create('fdatasync'); os.write(fd, data); os.fdatasync(fd)
fd, data = create('O_DSYNC', os.O_DSYNC); os.write(fd, data)
fd, data = create('RWF_DSYNC'); os.pwritev(fd, [data], 0, os.RWF_DSYNC)
fd, data = create('msync'); os.ftruncate(fd, 8192); pages = mmap.mmap(fd, 8192); pages[:] = data; pages.flush()
";

#[test]
fn every_kind_of_sync_is_logged_and_a_shared_mount_finds_what_was_left_in_the_log() {
    let Some(mut world) = World::new() else { return };
    world.meta.raise_level();
    let features = MetadataFeatures { level: 1, intents: true, extended_intents: false };
    let placement = FixedPlacement::with_features(world.groups.clone(), features);
    let mut options = world.options();
    options.session.placement = placement;
    let served = async { client::open(options, |_| Ok(())).await?.serve().await };
    let mount = world.runtime.block_on(served).expect("a mount");
    // The disk accepts no extent, so only the intent log can hold the data.
    world.store.set_longest(0);
    python(SYNCS, &world.dir);
    world.runtime.block_on(async {
        mount.detach().await.expect("detached");
        mount.flush().await.expect_err("nothing can be flushed");
        assert!(!mount.has_buffered_writes());
        mount.stop().await.expect("the log has all writes");
    });
    assert_eq!((mount.stats().files.intents, world.store.fragments()), (5, 0));

    world.store.set_longest(u32::MAX);
    let dir = world.dir.join("shared");
    let mount = shared::mount(&world, &dir);
    let names = ["fsync", "fdatasync", "O_DSYNC", "RWF_DSYNC", "msync"];
    let contents = names.map(|name| fs::read_to_string(dir.join(name)).ok());
    world.stop(mount);
    assert!(contents == names.map(|name| Some(format!("{name:8192}"))));
    assert_eq!(world.sessions(), 0);
}
