//! An extraction that has failed, or was killed, continues.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use memory_store::{Fault, Kind};
use namespace::NewKind;
use namespace::replication::Attributes;
use random::content;
use types::Ino;

use super::fixture::{MTIME, Series, TINY, attributes, paths_in};
use crate::{Entry, Error, ExtractOptions, Extracted, Progress, WriteOptions, extract, unfinished};

/// The size of a piece, which has a pack to itself.
const PIECE: usize = 5000;

/// Three files of three pieces each in one directory. The second has another name and a logged write.
async fn series() -> Series {
    let mut series = Series::new(Kind::Plain, TINY).await;
    series.inode(1, "dir", 2, Attributes { mode: 0o750, ..attributes(NewKind::Directory, 0) });
    series.inode(2, "inner", 3, Attributes { mode: 0o500, ..attributes(NewKind::Directory, 0) });
    for (ino, name) in [(4, "a"), (5, "b"), (6, "c")] {
        series.inode(2, name, ino, Attributes { mode: 0o400, ..attributes(NewKind::File, 3 * PIECE as u64) });
        for (number, piece) in content(ino, 3 * PIECE).chunks(PIECE).enumerate() {
            series.write(ino, (number * PIECE) as u64, piece).await;
        }
    }
    series.name(1, "also-b", 5);
    let data = series.slice(b"synced").await;
    series.changes.put(Entry::Logged {
        ino: Ino(5),
        sequence: 1,
        offset: 10,
        time: MTIME,
        kill_priv: false,
        data,
    });
    series.commit().await;
    series
}

/// The path, mode, time, link count and content of everything in a directory.
fn describe(dir: &Path) -> Vec<(PathBuf, [i64; 3], Vec<u8>)> {
    let one = |path: PathBuf| {
        let (found, bytes) =
            (dir.join(&path).metadata().unwrap(), fs::read(dir.join(&path)).unwrap_or_default());
        (path, [found.mode().into(), found.mtime_nsec(), found.nlink() as i64], bytes)
    };
    std::iter::once(PathBuf::new()).chain(paths_in(dir)).map(one).collect()
}

/// Extracts with one corrupt piece, which stops the extraction there, and repairs it. Returns the workspace.
async fn fail_at(series: &Series, piece: usize, to: &Path) -> PathBuf {
    let pack = &series.objects(".data")[piece];
    series.store.flip(pack, 100);
    assert!(matches!(series.extract("/", to, false).await, Err(Error::DamagedFile { .. })));
    series.store.flip(pack, 100);
    unfinished(to).pop().map(|found| found.directory).unwrap_or_default()
}

/// Requires the result of an undisturbed extraction, while the first pieces are `lost`.
async fn assert_completes(series: &Series, lost: usize, to: &Path) {
    let fresh = tempfile::tempdir().unwrap();
    let expected = series.extract("/", &fresh.path().join("new"), false).await.unwrap();
    let flip = || series.objects(".data")[..lost].iter().for_each(|pack| series.store.flip(pack, 100));
    flip();
    assert_eq!(series.extract("/", to, false).await, Ok(expected), "{lost}");
    flip();
    assert!(describe(to) == describe(&fresh.path().join("new")), "{:?}", paths_in(to));
}

#[tokio::test]
async fn after_a_failure_at_any_piece_only_the_rest_is_fetched() {
    let (series, parent) = (series().await, tempfile::tempdir().unwrap());
    for piece in 0..9 {
        let to = parent.path().join(piece.to_string());
        let workspace = fail_at(&series, piece, &to).await;
        assert_eq!(to.exists(), piece > 0, "it is kept exactly if it has something");
        let staged = ["a", "b", "c"].map(|name| piece > 0 && workspace.join("files/dir").join(name).exists());
        assert_eq!(staged, [piece >= 3, piece >= 6, false], "an incomplete file has no name");
        assert_completes(&series, piece, &to).await;
    }
}

#[tokio::test]
async fn after_a_crash_nothing_beyond_the_checkpoint_is_trusted() {
    let (series, parent) = (series().await, tempfile::tempdir().unwrap());
    for piece in 1..6 {
        let to = parent.path().join(piece.to_string());
        let workspace = fail_at(&series, piece, &to).await;
        let checkpoint = fs::read(workspace.join("checkpoint")).unwrap();
        fail_at(&series, 8, &to).await;
        fs::write(workspace.join("checkpoint"), checkpoint).unwrap();
        // A power loss has destroyed the later pieces.
        for (first, path) in [(0, "files/dir/a"), (3, "files/dir/b"), (6, "6.partial")] {
            let (path, intact) = (workspace.join(path), PIECE * piece.saturating_sub(first).min(3));
            if intact < 3 * PIECE {
                let mut bytes = fs::read(&path).unwrap();
                bytes[intact..].fill(b'?');
                fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
                fs::write(path, bytes).unwrap();
            }
        }
        assert_completes(&series, piece, &to).await;
    }
}

#[tokio::test]
async fn what_a_user_has_changed_in_the_workspace_is_extracted_again() {
    let (series, parent) = (series().await, tempfile::tempdir().unwrap());
    for (number, path) in ["files/dir/a", "files/also-b", "files/dir", "files", "6.partial", "checkpoint"]
        .into_iter()
        .enumerate()
    {
        let to = parent.path().join(number.to_string());
        let workspace = fail_at(&series, 7, &to).await;
        fs::create_dir_all(workspace.join("files/dir/foreign/deep")).unwrap();
        fs::rename(workspace.join(path), parent.path().join(format!("taken-{number}"))).unwrap();
        if path == "checkpoint" {
            // Nothing else says that the first attempt has created the destination.
            fs::write(workspace.join(path), "{torn").unwrap();
            series.extract("/", &to, false).await.unwrap();
            assert_eq!(fs::read(to.join("dir/c")).unwrap(), content(6, 3 * PIECE));
        } else {
            assert_completes(&series, 0, &to).await;
        }
    }
}

#[tokio::test]
async fn partial_continues_an_extraction_that_damage_has_stopped() {
    let (series, parent) = (series().await, tempfile::tempdir().unwrap());
    let (to, packs) = (parent.path().join("new"), series.objects(".data"));
    fail_at(&series, 4, &to).await;
    for piece in [0, 3, 4] {
        series.store.flip(&packs[piece], 100);
    }
    let Extracted { damaged, files, .. } = series.extract("/", &to, true).await.unwrap();
    assert_eq!((damaged, files), (vec!["/also-b".to_owned()], 4));
    let remains = fs::read(to.join("dir/b.5.partial")).unwrap();
    assert!(
        remains[100..PIECE] == content(5, 3 * PIECE)[100..PIECE] && remains[PIECE..2 * PIECE] == [0; PIECE]
    );
}

#[tokio::test]
async fn publishing_continues_and_replaces_nothing() {
    let (series, parent) = (series().await, tempfile::tempdir().unwrap());
    for is_replaced in [false, true] {
        let to = parent.path().join(is_replaced.to_string());
        // Someone takes a name while the data is fetched.
        let (taken, last) = (to.join("dir"), series.objects(".data").remove(8));
        series.store.before_request(move |request| {
            if request.name == last {
                fs::write(&taken, "mine").unwrap();
            }
        });
        assert!(matches!(series.extract("/", &to, false).await, Err(Error::Local { .. })));
        series.store.before_request(|_| {});
        assert_eq!(fs::read(to.join("dir")).unwrap(), b"mine");
        fs::remove_file(to.join("dir")).unwrap();
        // The next attempt is killed after its first move.
        let staged = unfinished(&to).remove(0).directory.join("files/dir");
        if is_replaced {
            fs::create_dir(to.join("dir")).unwrap();
            fs::rename(&staged, parent.path().join("elsewhere")).unwrap();
            let before = describe(&to.join("dir"));
            assert!(matches!(series.extract("/", &to, false).await, Err(Error::Local { .. })));
            assert!(describe(&to.join("dir")) == before);
        } else {
            fs::rename(&staged, to.join("dir")).unwrap();
            assert_completes(&series, 9, &to).await;
        }
    }
}

#[tokio::test]
async fn a_workspace_that_is_in_use_or_not_private_is_refused() {
    let (series, to) = (series().await, tempfile::tempdir().unwrap());
    let workspace = fail_at(&series, 4, to.path()).await;
    let lock = fs::File::open(workspace.join("lock")).unwrap();
    lock.lock().unwrap();
    assert!(matches!(series.extract("/", to.path(), false).await, Err(Error::Local { .. })));
    lock.unlock().unwrap();
    fs::set_permissions(&workspace, fs::Permissions::from_mode(0o777)).unwrap();
    assert!(matches!(series.extract("/", to.path(), false).await, Err(Error::Local { .. })));
    assert!(unfinished(to.path()).is_empty() && workspace.join("files/dir/a").exists());
}

#[tokio::test]
async fn an_outage_and_a_kill_in_a_large_file_lose_little() {
    const MIB: usize = 1 << 20;
    let mut series = Series::new(Kind::Plain, WriteOptions::default()).await;
    let (bytes, parent) = (content(1, 72 * MIB), tempfile::tempdir().unwrap());
    series.inode(1, "disk.img", 2, attributes(NewKind::File, bytes.len() as u64));
    for (number, piece) in (0..).zip(bytes.chunks(MIB)) {
        series.write(2, number << 20, piece).await;
    }
    series.commit().await;
    let (index, progress) = (series.index(), Progress::default());
    let (to, killed) = (parent.path().join("failed"), parent.path().join("killed"));
    let options =
        ExtractOptions { request: "asked".to_owned(), backup: "chosen".to_owned(), is_partial: false };
    let disturb = async {
        while progress.bytes.load(std::sync::atomic::Ordering::Relaxed) < 20 * MIB as u64 {
            tokio::task::yield_now().await;
        }
        // The copy is what a kill would leave now.
        assert!(Command::new("cp").arg("-a").args([&to, &killed]).status().unwrap().success());
        series.store.fail_from(0, Fault::Before);
    };
    let (failed, ()) = tokio::join!(extract(&index, b"/", &to, &options, &progress), disturb);
    assert!(matches!(failed, Err(Error::Store(_))), "{failed:?}");
    let found = unfinished(&to).remove(0);
    assert_eq!((found.request, found.backup), (options.request, options.backup));
    series.store.heal();
    for (dir, left) in [(to, 41), (killed, 57)] {
        series.store.take_counts();
        assert_eq!(series.extract("/", &dir, false).await.unwrap().bytes, bytes.len() as u64);
        assert!(series.store.take_counts().bytes_read < left * MIB as u64);
        assert!(fs::read(dir.join("disk.img")).unwrap() == bytes);
    }
}
