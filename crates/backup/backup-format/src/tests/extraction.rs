//! Listing and extracting. The tests of the sample cover content, owners, modes and times.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use memory_store::{Fault, Kind};
use namespace::replication::Attributes;
use namespace::{ACCESS_ACL, NewKind};
use random::content;
use types::{Ino, Nanos};

use super::fixture::{MTIME, Series, TINY, attributes, paths_in};
use crate::{Content, Entry, Error, ls, unfinished};

/// /dir/{a,b,c}, each in its own pack, and /link, which leads to /dir.
async fn series() -> Series {
    let mut series = Series::new(Kind::Plain, TINY).await;
    series.directory(1, "dir", 2);
    for (ino, name) in [(3, "a"), (4, "b"), (5, "c")] {
        series.file(2, name, ino, &content(ino, 5000)).await;
    }
    series.inode(1, "link", 6, attributes(NewKind::Symlink(b"dir".to_vec()), 3));
    series.commit().await;
    series
}

fn assert_paths(dir: &Path, expected: &[&str]) {
    assert_eq!(paths_in(dir), expected.iter().map(PathBuf::from).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_listing_has_pages_and_follows_no_link() {
    let index = series().await.index();
    let names = async |path: &str, after: Option<&str>| {
        let (mut listing, mut names) =
            (ls(&index, path.as_bytes(), after.map(str::as_bytes)).await?, Vec::new());
        while let Some((name, _, attributes)) = listing.next().await? {
            names.push(format!("{}:{}", String::from_utf8(name).unwrap(), attributes.size));
        }
        Ok::<_, Error>(names.join(" "))
    };
    assert_eq!(names("", None).await.unwrap(), "dir:0 link:3");
    assert_eq!(names("//dir/./", Some("a")).await.unwrap(), "b:5000 c:5000");
    assert_eq!(names("dir/b", None).await.unwrap(), "b:5000");
    assert_eq!(names("dir/b", Some("b")).await.unwrap(), "");
    for path in ["none", "link/a", "dir/a/x", &"x".repeat(70_000)] {
        assert!(matches!(names(path, None).await, Err(Error::NotFound(_))));
    }
    assert!(matches!(names("dir/../link", None).await, Err(Error::Invalid(_))));
}

#[tokio::test]
async fn a_listing_shows_the_size_and_the_time_after_the_logged_writes() {
    let (mut series, time) = (series().await, Nanos(MTIME.0 + 1));
    for (sequence, offset) in [(1, 5000), (2, 0)] {
        let data = series.slice(b"synced").await;
        series.changes.put(Entry::Logged { ino: Ino(3), sequence, offset, time, kill_priv: false, data });
    }
    series.commit().await;
    let index = series.index();
    for path in ["dir", "dir/a"] {
        let mut listing = ls(&index, path.as_bytes(), None).await.unwrap();
        let (_, ino, shown) = listing.next().await.unwrap().unwrap();
        assert_eq!((ino, shown.size, shown.mtime), (Ino(3), 5006, time), "{path}");
    }
}

#[tokio::test]
async fn nothing_is_overwritten_or_written_through_a_link() {
    let (series, to, outside) = (series().await, tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    std::os::unix::fs::symlink(outside.path(), to.path().join("dir")).unwrap();
    std::os::unix::fs::symlink(outside.path().join("new"), to.path().join("a")).unwrap();
    std::fs::write(to.path().join("b"), "mine").unwrap();
    for path in ["/", "dir", "dir/a", "dir/b"] {
        assert!(matches!(series.extract(path, to.path(), true).await, Err(Error::Local { .. })), "{path}");
    }
    let mode = to.path().metadata().unwrap().mode();
    assert_eq!(series.extract("dir/c", to.path(), false).await.unwrap().bytes, 5000);
    assert_paths(to.path(), &["a", "b", "c", "dir"]);
    assert_paths(outside.path(), &[]);
    assert_eq!(std::fs::read(to.path().join("b")).unwrap(), b"mine");
    assert_eq!(to.path().metadata().unwrap().mode(), mode);
}

#[tokio::test]
async fn a_forged_tree_stays_inside_and_ends() {
    let (mut series, outside) = (series().await, tempfile::tempdir().unwrap());
    let target = outside.path().as_os_str().as_encoded_bytes().to_vec();
    let before = outside.path().metadata().unwrap();
    series.inode(1, "escape", 7, Attributes { mode: 0o777, ..attributes(NewKind::Symlink(target), 0) });
    series.file(7, "planted", 8, b"evil").await;
    series.write(7, 0, b"evil").await;
    series.name(2, "cycle", 2);
    series.name(2, "root", 1);
    series.name(2, "dangling", 99);
    series.commit().await;
    let to = tempfile::tempdir().unwrap();
    assert!(matches!(series.extract("/", to.path(), false).await, Err(Error::DamagedFile { .. })));
    assert_paths(to.path(), &[]);
    let extracted = series.extract("/", to.path(), true).await.unwrap();
    assert_eq!(extracted.damaged, ["/dir/root", "/dir/cycle", "/dir/dangling"]);
    assert_paths(to.path(), &["dir", "dir/a", "dir/b", "dir/c", "escape", "link"]);
    assert_paths(outside.path(), &[]);
    let after = outside.path().metadata().unwrap();
    assert_eq!((after.mode(), after.mtime()), (before.mode(), before.mtime()));
}

#[tokio::test]
async fn a_damaged_file_never_has_its_own_name() {
    let (mut series, to) = (series().await, tempfile::tempdir().unwrap());
    series.name(2, "also-b", 4);
    series.changes.put(Entry::Range { ino: Ino(5), offset: 10, len: 10, content: Content::Unreadable });
    series.commit().await;
    series.store.flip(&series.objects(".data")[1], 100);
    let new = to.path().join("new");
    let error = series.extract("dir", &new, false).await.unwrap_err();
    assert!(matches!(error, Error::DamagedFile { path, .. } if path == "/dir/also-b"));
    assert!(!new.join("dir").exists());
    assert_eq!(
        paths_in(&new).iter().filter(|path| path.ends_with("b") || path.ends_with("also-b")).count(),
        0
    );

    let extracted = series.extract("dir", &new, true).await.unwrap();
    assert!(!extracted.is_complete());
    assert_eq!(extracted.damaged, ["/dir/also-b", "/dir/c"]);
    assert_paths(&new.join("dir"), &["a", "also-b.4.partial", "b.4.partial", "c.5.partial"]);
    let mut remains = content(5, 5000);
    remains[10..20].fill(0);
    assert_eq!(std::fs::read(new.join("dir/c.5.partial")).unwrap(), remains);
}

#[tokio::test]
async fn after_any_lost_node_every_unmarked_file_is_whole() {
    let mut series = Series::new(Kind::Plain, crate::WriteOptions { pack_bytes: 1, node_bytes: 150 }).await;
    for ino in 2..8 {
        series.file(1, ino.to_string(), ino, &content(ino, 10)).await;
        for offset in [3, 6] {
            series.write(ino, offset, &content(ino, 10)[offset as usize..]).await;
        }
    }
    series.commit().await;
    let (whole, mut incomplete) = (series.store.clone(), 0);
    for lost in series.objects(".index") {
        let (store, to) = (whole.copy(), tempfile::tempdir().unwrap());
        series.repository = crate::Repository::unchecked(store.shared(), super::fixture::key());
        store.lose(&lost);
        store.lose(&lost.replace(".index", ".copy"));
        let is_complete = series.extract("/", to.path(), true).await.unwrap().is_complete();
        let whole: Vec<u64> =
            paths_in(to.path()).iter().filter_map(|path| path.to_str()?.parse().ok()).collect();
        for ino in &whole {
            assert_eq!(std::fs::read(to.path().join(ino.to_string())).unwrap(), content(*ino, 10), "{lost}");
        }
        assert!(!is_complete || whole.len() == 6, "{lost}");
        incomplete += u32::from(!is_complete);
    }
    assert!(incomplete > 10);
}

#[tokio::test]
async fn an_outage_at_any_request_publishes_nothing_and_is_not_damage() {
    let (series, to) = (series().await, tempfile::tempdir().unwrap());
    for requests in 0.. {
        series.store.fail_from(requests, Fault::Before);
        match series.extract("/", to.path(), true).await {
            Ok(extracted) => return assert!(extracted.is_complete() && extracted.files == 4 && requests > 3),
            Err(error) => assert!(matches!(error, Error::Store(_)), "{error}"),
        }
        assert_eq!(std::fs::read_dir(to.path()).unwrap().count(), unfinished(to.path()).len());
    }
}

#[tokio::test]
async fn refused_attributes_are_warnings_and_widen_no_access() {
    let (mut series, to) = (Series::new(Kind::Plain, TINY).await, tempfile::tempdir().unwrap());
    series.inode(1, "tool", 2, Attributes { uid: u32::MAX, mode: 0o6755, ..attributes(NewKind::File, 0) });
    series.changes.put(Entry::Xattr { ino: Ino(2), name: ACCESS_ACL.to_vec(), value: b"no ACL".to_vec() });
    series.commit().await;
    let extracted = series.extract("tool", to.path(), false).await.unwrap();
    assert_eq!((extracted.warnings.len(), extracted.is_complete()), (2, true));
    assert_eq!(to.path().join("tool").metadata().unwrap().mode() & 0o7777, 0o705);
}
