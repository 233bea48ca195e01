//! Passes between plain directories.

mod random_trees;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::fs::{CWD, FileType, Mode, XattrFlags, lgetxattr, llistxattr, lsetxattr, mkdirat, mknodat};
use rustix::io::Errno;
use tempfile::TempDir;

use crate::links::Links;
use crate::{CopyError, EntryError, Options, Progress, copy, node};

/// Longer than a tick of the clock that filesystems use.
const TICK: Duration = Duration::from_millis(12);

struct Trees {
    dir: TempDir,
    source: PathBuf,
    target: PathBuf,
}

impl Trees {
    fn new() -> Trees {
        let dir = tempfile::tempdir().expect("a directory");
        let [source, target] = ["source", "target"].map(|name| dir.path().join(name));
        for root in [&source, &target] {
            fs::create_dir(root).expect("a root");
        }
        Trees { dir, source, target }
    }

    fn options(&self, is_last: bool) -> Options<'_> {
        Options {
            source: &self.source,
            target: &self.target,
            scratch: self.dir.path(),
            is_last,
            compare_all: false,
            excluded: &[],
            skipped_xattrs: &[],
            threads: 3,
            quiet_time: TICK,
            sync: &|_| Ok(()),
        }
    }

    fn write(&self, path: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.source.join(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("its directory");
        fs::write(&path, content).expect("a file");
        path
    }

    /// A pass that finds all files quiet.
    fn first_pass(&self) -> Progress {
        std::thread::sleep(2 * TICK);
        run(&self.options(false)).expect("a pass")
    }

    /// Runs the last pass, and checks its result and that the source is unchanged.
    fn finish(&self) -> Progress {
        let before = describe(&self.source);
        let progress = run(&self.options(true)).expect("the last pass");
        assert_eq!(describe(&self.target), before);
        assert_eq!(describe(&self.source), before);
        progress
    }
}

fn run(options: &Options<'_>) -> Result<Progress, CopyError> {
    let progress = Progress::default();
    copy(options, &progress).map(|()| progress)
}

/// All paths in a tree, in order, beginning with its root.
fn paths(root: &Path) -> Vec<PathBuf> {
    let mut all = vec![root.to_owned()];
    if fs::symlink_metadata(root).expect("an entry").is_dir() {
        all.extend(
            fs::read_dir(root).expect("a listing").flat_map(|entry| paths(&entry.expect("a name").path())),
        );
    }
    all.sort();
    all
}

/// Everything that a copy must keep. It shares no code with the copy.
fn describe(root: &Path) -> Vec<String> {
    let mut first_names = BTreeMap::new();
    let line = |path: PathBuf| {
        let (name, stat) =
            (path.strip_prefix(root).expect("inside"), fs::symlink_metadata(&path).expect("a status"));
        let first_name = first_names.entry(stat.ino()).or_insert_with(|| name.to_owned());
        let content = stat.is_file().then(|| xxhash_rust::xxh3::xxh3_64(&fs::read(&path).expect("content")));
        let (mut list, mut value) = ([0; 1024], [0; 1024]);
        let len = llistxattr(&path, &mut list[..]).unwrap_or(0);
        let keys = list[..len].split(|byte| *byte == 0).filter(|key| !key.is_empty());
        let mut read = |key: &[u8]| lgetxattr(&path, key, &mut value[..]).map(|len| value[..len].to_vec());
        let xattrs: BTreeMap<_, _> = keys.map(|key| (key, read(key))).collect();
        let numbers = (stat.mode(), stat.uid(), stat.gid(), stat.mtime(), stat.mtime_nsec(), stat.rdev());
        format!("{name:?} {first_name:?} {numbers:?} {content:?} {:?} {xattrs:?}", fs::read_link(&path).ok())
    };
    paths(root).into_iter().map(line).collect()
}

/// Changes a file's bytes, and keeps its size and mtime.
fn overwrite(path: &Path, offset: u64, bytes: &[u8]) {
    let file = File::options().write(true).open(path).expect("a file");
    let mtime = file.metadata().and_then(|stat| stat.modified()).expect("its mtime");
    file.write_all_at(bytes, offset).expect("a write");
    file.set_modified(mtime).expect("the old mtime");
}

#[test]
fn every_kind_of_file_is_copied_with_its_attributes() {
    if test_support::skip::unless_root() {
        return;
    }
    let trees = Trees::new();
    let program = trees.write("bin/program", "code");
    lchown(&program, Some(1000), Some(2000)).expect("an owner");
    fs::set_permissions(&program, Permissions::from_mode(0o6750)).expect("a mode");
    let capability = [[1, 0, 0, 2], [0, 4, 0, 0], [0; 4], [0; 4], [0; 4]].concat();
    lsetxattr(&program, "security.capability", &capability, XattrFlags::empty()).expect("a capability");
    let entry = |tag: u8, id: u32| [[tag, 0, 5, 0], id.to_le_bytes()].concat();
    let acl =
        [vec![2, 0, 0, 0], entry(1, !0), entry(2, 7), entry(4, !0), entry(16, !0), entry(32, !0)].concat();
    for key in ["system.posix_acl_access", "system.posix_acl_default"] {
        lsetxattr(trees.source.join("bin"), key, &acl, XattrFlags::empty()).expect("an ACL");
    }
    fs::hard_link(&program, trees.source.join(OsStr::from_bytes(b"\xff\n"))).expect("a link");
    symlink("/nowhere", trees.source.join("link")).expect("a symbolic link");
    lchown(trees.source.join("link"), Some(5), Some(6)).expect("its owner");
    for (name, kind) in [("fifo", FileType::Fifo), ("socket", FileType::Socket)] {
        mknodat(CWD, trees.source.join(name), kind, Mode::RWXG, 0).expect("a special file");
    }
    trees.first_pass();

    // Its copy inherits the default ACL, which the original does not have.
    fs::rename(trees.write("plain", "text"), trees.source.join("bin/plain")).expect("a move");
    overwrite(&trees.target.join("bin/program"), 0, b"c0de");
    trees.finish();
}

#[test]
fn the_last_pass_reads_only_what_has_changed() {
    let trees = Trees::new();
    let large = trees.write("large", random::content(1, 3 << 20));
    fs::hard_link(trees.write("a/same", "same"), trees.source.join("link")).expect("a link");
    assert_eq!(trees.first_pass().written_bytes.get(), (3 << 20) + 4);
    overwrite(&large, 1 << 20, b"new");
    let progress = trees.finish();
    assert_eq!((progress.read_bytes.get(), progress.written_bytes.get()), (3 << 20, 1 << 20));
}

#[test]
fn a_recent_ctime_proves_nothing_and_neither_does_any_with_compare_all() {
    let trees = Trees::new();
    trees.write("file", "text");
    run(&Options { quiet_time: crate::QUIET_TIME, ..trees.options(false) }).expect("a pass");
    assert_eq!(trees.first_pass().read_bytes.get(), 4);
    assert_eq!(trees.first_pass().read_bytes.get(), 0);
    assert_eq!(
        run(&Options { compare_all: true, ..trees.options(true) }).expect("a pass").read_bytes.get(),
        4
    );
}

#[test]
fn swapped_directories_are_noticed_although_their_files_look_alike() {
    let trees = Trees::new();
    for (path, text) in [("a/file", "one"), ("b/file", "two")] {
        File::open(trees.write(path, text))
            .and_then(|file| file.set_modified(std::time::UNIX_EPOCH))
            .expect("a time");
    }
    for _ in 0..2 {
        trees.first_pass();
        for (from, to) in [("a", "c"), ("b", "a"), ("c", "b")] {
            fs::rename(trees.source.join(from), trees.source.join(to)).expect("a rename");
        }
    }
    trees.finish();
}

#[test]
fn holes_are_kept_and_follow_the_source() {
    let trees = Trees::new();
    let path = trees.write("sparse", vec![7; 1 << 20]);
    trees.first_pass();
    let file = File::create(path).expect("an empty file");
    file.write_all_at(b"island", 2 << 20).and_then(|()| file.set_len(4 << 20)).expect("holes");
    trees.finish();
    assert!(fs::metadata(trees.target.join("sparse")).expect("a copy").blocks() < 256);
}

#[test]
fn links_in_the_target_are_never_followed() {
    let (trees, outside) = (Trees::new(), Trees::new());
    let victim = outside.write("file", "precious");
    let before = describe(&outside.source);
    for (name, to) in
        [("dir", &outside.source), ("file", &victim), ("gone", &outside.source), ("fifo", &victim)]
    {
        symlink(to, trees.target.join(name)).expect("a link");
    }
    trees.write("dir/file", "new");
    trees.write("file", "new");
    mknodat(CWD, trees.source.join("fifo"), FileType::Fifo, Mode::RWXU, 0).expect("a FIFO");
    trees.finish();
    assert_eq!(describe(&outside.source), before);
}

#[test]
fn paths_may_be_longer_than_the_kernel_takes() {
    let trees = Trees::new();
    let name = std::ffi::CString::new("d".repeat(200)).expect("a name");
    let descend = |root: &Path, creates: bool| {
        (0..30).fold(File::open(root).expect("the root"), |dir, _| {
            assert!(!creates || mkdirat(&dir, &name, Mode::RWXU).is_ok());
            node::open_dir(&dir, &name).expect("a directory")
        })
    };
    let bottom = descend(&trees.source, true);
    mknodat(&bottom, "a", FileType::Fifo, Mode::RWXU, 0).expect("a FIFO");
    rustix::fs::linkat(&bottom, "a", &bottom, "b", rustix::fs::AtFlags::empty()).expect("a link");
    trees.first_pass();
    assert_eq!(node::Node::Named(&descend(&trees.target, false), c"b").stat().expect("a copy").links, 2);
    fs::remove_dir_all(trees.source.join("d".repeat(200))).expect("a removal");
    assert!(matches!(run(&trees.options(true)), Err(CopyError::EmptySource)));
    trees.write("other", "text");
    trees.finish();
}

#[test]
fn a_source_that_has_only_directories_left_does_not_empty_the_copy() {
    let trees = Trees::new();
    fs::create_dir_all(trees.source.join("sub/path")).expect("directories");
    trees.first_pass();
    let file = trees.write("sub/path/file", "text");
    trees.first_pass();
    fs::remove_file(file).expect("a removal");
    assert!(matches!(run(&trees.options(true)), Err(CopyError::EmptySource)));
    assert!(trees.target.join("sub/path/file").exists());
}

#[test]
fn a_time_beyond_2262_becomes_the_latest_that_can_be_stored() {
    let trees = Trees::new();
    let file = File::open(trees.write("file", "text")).expect("a file");
    node::Node::Open(&file).set_times((0, 0), (10_000_000_000, 5)).expect("a time");
    // A filesystem with 32-bit times has clamped it already.
    let stored = file.metadata().expect("its status").mtime();
    run(&trees.options(true)).expect("a pass");
    assert_eq!(fs::metadata(trees.target.join("file")).expect("a copy").mtime(), stored.min(9_223_372_036));
}

#[test]
fn a_directory_that_holdfast_would_hide_is_refused_in_the_first_pass() {
    let trees = Trees::new();
    trees.write("deep/.holdfast-s3/file", "listed");
    trees.write(".holdfast-s3/file", "hidden");
    assert!(matches!(run(&trees.options(false)), Err(CopyError::HiddenName)));
    let excluded = [".holdfast-s3".to_owned()];
    run(&Options { excluded: &excluded, ..trees.options(false) }).expect("a pass");
    fs::rename(trees.source.join(".holdfast-s3"), trees.source.join("uploads")).expect("renamed");
    trees.write(".holdfast-s3", "a file is listed");
    trees.finish();
}

#[test]
fn only_an_empty_lost_and_found_and_excluded_names_are_left_out() {
    let trees = Trees::new();
    fs::create_dir(trees.source.join("lost+found")).expect("a directory");
    trees.write(".holdfast-migration", "theirs");
    assert!(matches!(run(&trees.options(false)), Err(CopyError::ReservedName)));
    let excluded = [".holdfast-migration".to_owned()];
    let options = Options { excluded: &excluded, ..trees.options(true) };
    run(&options).expect("a pass");
    assert_eq!(paths(&trees.target).len(), 1);
    trees.write("lost+found/#12", "recovered");
    run(&options).expect("a pass");
    assert_eq!(paths(&trees.target).len(), 3);
}

#[test]
fn a_link_to_a_copy_that_was_pruned_counts_as_a_change_of_the_source() {
    let trees = Trees::new();
    let original = node::Node::Open(&File::open(trees.write("file", "text")).expect("a file"))
        .stat()
        .expect("its status");
    let (links, root) =
        (Links::new(trees.dir.path()).expect("a table"), File::open(&trees.target).expect("a root"));
    links.remember(&original, 1, b"/pruned/file").expect("a record");
    let first = links.find(&original).expect("a search").expect("the record");
    assert!(matches!(
        first.link(&root, &root, c"second").map_err(EntryError::link),
        Err(EntryError::Changed)
    ));
}

#[test]
fn data_that_the_target_has_damaged_fails_the_pass() {
    let trees = Trees::new();
    trees.write("file", "text");
    let path = trees.target.join("file");
    let damage = |_: &File| {
        path.exists().then(|| overwrite(&path, 1, b"!"));
        Ok(())
    };
    let error = run(&Options { sync: &damage, ..trees.options(true) }).expect_err("a difference");
    assert!(
        matches!(&error, CopyError::Entry { path, cause: EntryError::Differs("content") } if path == "/file")
    );
    trees.finish();
}

#[test]
fn a_full_target_is_pruned_and_tried_once_more() {
    let trees = Trees::new();
    trees.write("old/file", "text");
    trees.first_pass();
    fs::rename(trees.source.join("old"), trees.source.join("new")).expect("a rename");
    let refusals = AtomicU32::new(0);
    let needs_space = |_: &File| match trees.target.join("old").exists() {
        true => {
            refusals.fetch_add(1, Ordering::Relaxed);
            Err(io::Error::from(Errno::NOSPC))
        }
        false => Ok(()),
    };
    run(&Options { sync: &needs_space, ..trees.options(false) }).expect("a pass");
    assert_eq!(refusals.into_inner(), 1);
    let error =
        run(&Options { sync: &|_| Err(Errno::NOSPC.into()), ..trees.options(true) }).expect_err("no space");
    assert!(error.is_full());
}
