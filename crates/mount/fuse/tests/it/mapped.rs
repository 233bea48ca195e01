//! Tests of ID-mapped mounts, which show other owners than are stored. Pods with user namespaces use them.
#![allow(unsafe_code)]

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command};

use rustix::fs::{AtFlags, Mode, OFlags, openat, statat};
use rustix::mount::{OpenTreeFlags, open_tree};
use vfs::Op;

use crate::{fixture, wait_until};

/// The user ID as it is stored, and as the ID-mapped mount shows it.
const STORED: u32 = 1000;
const SHOWN: u32 = 3000;

/// `struct mount_attr` of linux/mount.h.
#[repr(C)]
struct Change {
    set: u64,
    clear: u64,
    propagation: u64,
    user_namespace: u64,
}

const MOUNT_ATTR_IDMAP: u64 = 0x0010_0000;

/// A process in a user namespace of its own.
struct Namespace(Child);

impl Namespace {
    fn new() -> Namespace {
        let child = Command::new("unshare").args(["-U", "sleep", "60"]).spawn().expect("unshare");
        let namespace = Namespace(child);
        let ours = fs::read_link("/proc/self/ns/user").expect("our namespace");
        wait_until("it has its namespace", || {
            fs::read_link(namespace.path("ns/user")).is_ok_and(|its| its != ours)
        });
        for map in ["uid_map", "gid_map"] {
            fs::write(namespace.path(map), format!("{STORED} {SHOWN} 1")).expect("map an id");
        }
        namespace
    }

    fn path(&self, of: &str) -> String {
        format!("/proc/{}/{of}", self.0.id())
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = self.0.kill(); // it may be gone
        let _ = self.0.wait();
    }
}

fn map_ids(tree: &OwnedFd, namespace: &File) -> io::Result<()> {
    let change = Change {
        set: MOUNT_ATTR_IDMAP,
        clear: 0,
        propagation: 0,
        user_namespace: namespace.as_raw_fd() as u64,
    };
    // SAFETY: the path is an empty C string, and the kernel reads only `size_of::<Change>()` bytes of `change`.
    let result = unsafe {
        let (path, size) = (c"".as_ptr(), size_of::<Change>());
        let flags = libc::AT_EMPTY_PATH;
        libc::syscall(libc::SYS_mount_setattr, tree.as_raw_fd(), path, flags, &raw const change, size)
    };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[test]
fn a_mount_may_show_other_owners() {
    let Some(mount) = fixture() else { return };
    mount.memory.tree().put(b"f", b"some");
    // A directory whose owner is not mapped cannot be written to.
    fs::create_dir(mount.path("d")).expect("mkdir");
    fs::set_permissions(mount.path("d"), PermissionsExt::from_mode(0o777)).expect("chmod");
    for name in ["f", "d"] {
        std::os::unix::fs::chown(mount.path(name), Some(STORED), Some(STORED)).expect("chown");
    }
    let namespace = Namespace::new();
    let tree = open_tree(rustix::fs::CWD, &mount.dir, OpenTreeFlags::OPEN_TREE_CLONE).expect("a copy");
    let file = File::open(namespace.path("ns/user")).expect("the namespace");
    map_ids(&tree, &file).expect("mount_setattr with MOUNT_ATTR_IDMAP (Linux 6.12)");
    let shown = |name: &str| statat(&tree, name, AtFlags::empty()).expect("stat");
    assert_eq!((shown("f").st_uid, shown("f").st_gid), (SHOWN, SHOWN));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // SAFETY: these calls change only the filesystem IDs of this thread.
            unsafe {
                libc::setfsgid(SHOWN);
                libc::setfsuid(SHOWN);
            }
            let flags = OFlags::CREATE | OFlags::WRONLY;
            openat(&tree, "d/new", flags, Mode::from_raw_mode(0o644)).expect("create");
        });
    });
    assert_eq!(shown("d/new").st_uid, SHOWN);
    let makers =
        mount.memory.asked(|op, ctx| matches!(op, Op::Create { open: Some(_), .. }).then_some(ctx.cred.uid));
    assert_eq!(makers, [STORED]);
    let others = mount.memory.asked(|op, ctx| matches!(op, Op::Lookup { .. }).then_some(ctx.cred.uid));
    assert!(others.iter().all(|uid| *uid == u32::MAX), "{others:?}");
}
