//! The frozen sample of each format version, read by this crate and by the Python reader of the manual.
//!
//! `testdata/format-N/bucket` is a repository, and `expected.txt` beside it describes its last backup. They never change. To freeze a
//! new version, set `HOLDFAST_WRITE_SAMPLE` to a new directory, and run these tests.

use std::fmt::Write;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use memory_store::{Kind, MemoryStore};
use namespace::replication::Attributes;
use namespace::{NewKind, Owner, OwnerKind, OwnerLimits};
use object::ObjectStore;
use random::content;
use test_support::skip;
use types::{Ino, Nanos};

use super::fixture::{KEY, MTIME, Series, TINY, attributes, key, paths_in, store};
use crate::bytes::sha256;
use crate::{Content, Depth, Entry, ExtractOptions, Key, Keys, Progress, Repository, extract, verify};

const NEWEST: &str = "3f9a1c07b2d4e6f8-2";

fn frozen() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/format-1")
}

fn quotas() -> [Entry; 2] {
    let limits = OwnerLimits { bytes: Some(1 << 30), grace_seconds: Some(60), ..Default::default() };
    let owner = Owner { kind: OwnerKind::Group, id: 2000 };
    [Entry::Quota { dir: Ino(2), bytes: 1 << 40, inodes: u64::MAX }, Entry::OwnerQuota { owner, limits }]
}

/// What only the first backup has, because not every machine can extract it.
fn unextracted() -> [Entry; 3] {
    let device = |ino, kind| Entry::Inode {
        ino: Ino(ino),
        attributes: Attributes { uid: 0, gid: 0, ..attributes(kind, 0) },
    };
    let unreadable = Entry::Range { ino: Ino(11), offset: 1, len: 2, content: Content::Unreadable };
    [unreadable, device(12, NewKind::CharDevice(0x103)), device(13, NewKind::BlockDevice(0x700))]
}

/// Two backups with every kind of entry and file.
async fn write_sample() -> MemoryStore {
    let mut series = Series::new(Kind::Plain, TINY).await;
    let owned = |kind, mode, size| Attributes { mode, uid: 1000, gid: 2000, ..attributes(kind, size) };
    let xattr = |ino, value: &[u8]| Entry::Xattr {
        ino: Ino(ino),
        name: b"user.note".to_vec(),
        value: value.to_vec(),
    };
    series.changes.put(Entry::Inode { ino: Ino::ROOT, attributes: owned(NewKind::Directory, 0o750, 0) });
    series.inode(1, "dir", 2, owned(NewKind::Directory, 0o2555, 0));
    series.changes.put(xattr(2, b""));
    series.inode(2, "sub", 3, Attributes { mtime: Nanos(-1), ..owned(NewKind::Directory, 0o1700, 0) });
    series.inode(3, "inline", 4, owned(NewKind::File, 0o4755, 9));
    let data = series.slice(b"hello").await;
    series.changes.put(Entry::Inline { ino: Ino(4), data });
    series.changes.put(xattr(4, b"\0\xff"));
    series.name(1, b"hard link \xff\n", 4);
    series.inode(2, "sparse", 5, owned(NewKind::File, 0o600, 3 << 20));
    series.write(5, 1 << 20, &content(5, 3000)).await;
    series.changes.put(Entry::Range {
        ino: Ino(5),
        offset: 2 << 20,
        len: 2 << 20,
        content: Content::Allocated,
    });
    series.inode(1, "logged", 6, owned(NewKind::File, 0o6755, 10));
    series.write(6, 0, b"0123456789").await;
    series.inode(1, "symlink", 7, owned(NewKind::Symlink(b"dir/sparse".to_vec()), 0o777, 10));
    series.inode(1, "fifo", 8, owned(NewKind::Fifo, 0o640, 0));
    series.inode(1, "socket", 9, owned(NewKind::Socket, 0o660, 0));
    series.inode(1, "empty", 10, owned(NewKind::File, 0, 0));
    series.inode(1, "unreadable", 11, owned(NewKind::File, 0o644, 3));
    series.name(1, "character", 12);
    series.name(1, "block", 13);
    quotas().into_iter().chain(unextracted()).for_each(|entry| series.changes.put(entry));
    series.commit().await;

    series.write(5, (1 << 20) + 1000, b"overwritten").await;
    for (ino, name) in [(11, "unreadable"), (12, "character"), (13, "block")] {
        series.changes.remove(Key::name(Ino::ROOT, name.as_bytes()));
        series.changes.remove_inode(Ino(ino));
    }
    for (sequence, offset, bytes) in [(1, 8, b"abcd"), (256, 9, b"WXYZ")] {
        let (data, time) = (series.slice(bytes).await, Nanos(MTIME.0 + sequence as i64));
        series.changes.put(Entry::Logged { ino: Ino(6), sequence, offset, time, kill_priv: true, data });
    }
    series.commit().await;
    series.store
}

async fn save(store: &MemoryStore, dir: &Path) {
    for name in store.names() {
        std::fs::create_dir_all(dir.join(&name).parent().unwrap()).unwrap();
        std::fs::write(dir.join(&name), store.get(&name, None).await.unwrap()).unwrap();
    }
}

async fn load(dir: &Path) -> MemoryStore {
    let store = store(Kind::Plain);
    for path in paths_in(dir).iter().filter(|path| dir.join(path).is_file()) {
        store.put(path.to_str().unwrap(), std::fs::read(dir.join(path)).unwrap()).await.unwrap();
    }
    store
}

/// Describes a local tree in the words of the Python reader.
fn describe(dir: &Path) -> String {
    let mut text = String::new();
    for relative in [PathBuf::new()].into_iter().chain(paths_in(dir)) {
        let path = dir.join(&relative);
        let stat = path.symlink_metadata().unwrap();
        let (kind, detail) = match stat.file_type() {
            kind if kind.is_file() => {
                ("file", format!(" {} {}", stat.len(), hex::encode(sha256(&std::fs::read(&path).unwrap()))))
            }
            kind if kind.is_symlink() => ("symlink", format!(" {}", path.read_link().unwrap().display())),
            kind if kind.is_dir() => ("directory", String::new()),
            kind => (if kind.is_fifo() { "fifo" } else { "socket" }, String::new()),
        };
        text.push('/');
        for &byte in relative.as_os_str().as_encoded_bytes() {
            if byte.is_ascii_alphanumeric() || byte == b'/' {
                text.push(byte.into())
            } else {
                write!(text, "%{byte:02X}").unwrap()
            }
        }
        let mtime = Nanos::from_parts(stat.mtime(), stat.mtime_nsec() as u32).0;
        write!(text, " {kind} {:04o} {}:{} {mtime}{detail}", stat.mode() & 0o7777, stat.uid(), stat.gid())
            .unwrap();
        let mut value = [0; 16];
        if let Ok(len) = rustix::fs::lgetxattr(&path, "user.note", &mut value[..]) {
            write!(text, " user.note={}", hex::encode(&value[..len])).unwrap();
        }
        text.push('\n');
    }
    text
}

#[tokio::test]
async fn the_frozen_sample_and_a_new_one_extract_to_the_same_tree() {
    let new = write_sample().await;
    if let Some(dir) = std::env::var_os("HOLDFAST_WRITE_SAMPLE") {
        save(&new, &Path::new(&dir).join("bucket")).await;
    }
    if skip::unless_root() {
        return;
    }
    for store in [load(&frozen().join("bucket")).await, new] {
        let repository = Repository::open(store.shared(), key()).await.unwrap();
        let (name, manifest) = repository.find(NEWEST).await.unwrap();
        let verified =
            verify(&repository, &[manifest.kept[0], name], Depth::Full, &Progress::default()).await;
        assert!(verified.unwrap().is_clean());
        let first = repository.manifest(&manifest.kept[0]).await.unwrap();
        let first = repository.reader(first.series).index(first.volumes[0].root);
        for entry in unextracted() {
            assert_eq!(first.get(entry.key()).await, Ok(Some(entry)));
        }
        let index = repository.reader(manifest.series).index(manifest.volume(None).unwrap().root);
        let mut scan = index.scan(vec![Keys::after(&Key::quota(Ino(0)))]);
        for quota in quotas() {
            assert_eq!(scan.next().await, Ok(Some(quota)));
        }

        let (parent, progress) = (tempfile::tempdir().unwrap(), Progress::default());
        let to = parent.path().join("new");
        let extracted = extract(&index, b"/", &to, &ExtractOptions::default(), &progress).await.unwrap();
        assert_eq!((extracted.files, extracted.directories, extracted.warnings), (8, 2, Vec::new()));
        assert_eq!(progress.bytes.into_inner(), progress.total_bytes.into_inner());
        assert_eq!(describe(&to), std::fs::read_to_string(frozen().join("expected.txt")).unwrap());
        assert_eq!(std::fs::read(to.join("logged")).unwrap(), b"01234567aWXYZ");
        assert_eq!(to.join("dir/sub/inline").metadata().unwrap().nlink(), 2);
        assert!(to.join("dir/sparse").metadata().unwrap().blocks() < 1024, "the holes take no space");
    }
}

#[tokio::test]
async fn the_python_reader_agrees() {
    let python = || Command::new("/usr/bin/python3");
    if !python()
        .args(["-c", "import cryptography, zstandard"])
        .output()
        .is_ok_and(|output| output.status.success())
    {
        return skip::because("needs python3-cryptography and python3-zstandard");
    }
    let scratch = tempfile::tempdir().unwrap();
    let (new, key_file) = (scratch.path().join("bucket"), scratch.path().join("key"));
    std::fs::write(&key_file, format!("{KEY}\n")).unwrap();
    save(&write_sample().await, &new).await;
    let read = |bucket: &Path, arguments: &[&str]| {
        let reader =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/FORMATS/read_volume_backup.py");
        let output = python().arg(reader).arg(bucket).arg(&key_file).args(arguments).output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    };
    let expected = std::fs::read_to_string(frozen().join("expected.txt")).unwrap();
    assert_eq!(read(&frozen().join("bucket"), &[NEWEST, "data"]), expected);
    assert_eq!(read(&new, &[NEWEST, "data"]), expected);
    assert_eq!(read(&new, &[NEWEST, "data", "/logged"]), "01234567aWXYZ");
    assert_eq!(read(&new, &[]).lines().count(), 2);
}
