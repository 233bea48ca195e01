//! Directories: readdir under changes, atomic replacement, unlinked files; and statfs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{ErrorKind, Read, Write};
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use rustix::fs::{OFlags, RawDir, SeekFrom};
use rustix::io::Errno;

use super::{Behaviour, Place, refused};
use crate::harness::wait;
use crate::system::tmpfile::{create, link};

pub const ALL: &[Behaviour] = &[
    ("a_half_read_listing_misses_nothing_and_repeats_nothing", half_read),
    ("a_listing_shows_what_was_changed_since_the_last_one", listed_again),
    ("a_listing_misses_nothing_because_another_one_began_before", overlapping),
    ("seekdir_returns_to_its_place", seek),
    ("a_name_is_never_absent_while_it_is_replaced", replaced),
    ("one_of_many_exclusive_creators_wins", exclusive),
    ("an_unlinked_file_lives_while_it_is_open", unlinked),
    ("a_file_without_a_name_gets_one_or_goes", nameless),
    ("statfs_follows_what_is_written_and_deleted", statfs),
];

/// A directory that is read name by name, with the cookie behind each.
struct Listing {
    dir: std::os::fd::OwnedFd,
}

impl Listing {
    fn open(path: &Path) -> anyhow::Result<Listing> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Listing { dir: rustix::fs::open(path, flags, rustix::fs::Mode::empty())? })
    }

    /// The inode number behind each name from the current place on.
    fn numbers(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        let mut space = [MaybeUninit::<u8>::uninit(); 4096];
        let (mut numbers, mut raw) = (BTreeMap::new(), RawDir::new(&self.dir, &mut space));
        while let Some(entry) = raw.next() {
            let entry = entry?;
            numbers.insert(entry.file_name().to_str()?.to_owned(), entry.ino());
        }
        Ok(numbers)
    }

    /// The names that one system call gives, none at the end.
    fn next_names(&self) -> anyhow::Result<Vec<String>> {
        let mut space = [MaybeUninit::<u8>::uninit(); 4096];
        let (mut names, mut raw) = (Vec::new(), RawDir::new(&self.dir, &mut space));
        while let Some(entry) = raw.next() {
            names.push(entry?.file_name().to_str()?.to_owned());
            if raw.is_buffer_empty() {
                break;
            }
        }
        Ok(names)
    }

    /// At most `max` names and their cookies from the current place on.
    fn read(&self, max: usize) -> anyhow::Result<Vec<(String, u64)>> {
        let mut space = [MaybeUninit::<u8>::uninit(); 4096];
        let mut names = Vec::new();
        let mut raw = RawDir::new(&self.dir, &mut space);
        while names.len() < max {
            let Some(entry) = raw.next() else { break };
            let entry = entry?;
            names.push((entry.file_name().to_str()?.to_owned(), entry.next_entry_cookie()));
        }
        Ok(names)
    }

    fn seek(&self, cookie: u64) -> anyhow::Result<()> {
        rustix::fs::seek(&self.dir, SeekFrom::Start(cookie))?;
        Ok(())
    }
}

/// Half of a large directory is read, others come, go and move, and the rest is read.
fn half_read(place: &Place) -> anyhow::Result<()> {
    half_read_after(place, false)?;
    fs::remove_dir_all(&place.dir)?;
    fs::create_dir(&place.dir)?;
    half_read_after(place, true)
}

/// `remembered`: the kernel has the names from an earlier listing.
fn half_read_after(place: &Place, remembered: bool) -> anyhow::Result<()> {
    let count = if place.long { 100_000 } else { 10_000 };
    let untouched: BTreeSet<String> =
        (0..count).filter(|n| n % 4 != 0).map(|n| format!("name-{n}")).collect();
    std::thread::scope(|scope| -> anyhow::Result<()> {
        let parts: Vec<_> = (0..8)
            .map(|part| {
                scope.spawn(move || -> anyhow::Result<()> {
                    for n in (part..count).step_by(8) {
                        File::create(place.path(&format!("name-{n}")))?;
                    }
                    Ok(())
                })
            })
            .collect();
        parts.into_iter().try_for_each(|part| part.join().expect("no panic"))
    })?;
    if remembered {
        let names = Listing::open(&place.dir)?.numbers()?.len();
        ensure!(names == count + 2, "{names} names were listed");
    }
    let listing = Listing::open(&place.dir)?;
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    let mut read = 0;
    let mut changed = false;
    loop {
        let names = listing.read(usize::MAX)?;
        if names.is_empty() {
            break;
        }
        read += names.len();
        for (name, _) in names {
            let times = seen.entry(name).or_default();
            *times += 1;
            // At once: a listing that turns in circles has no end.
            ensure!(*times == 1, "a name was listed twice");
        }
        if read > count / 2 && !changed {
            changed = true;
            for n in (0..count).step_by(4) {
                let name = place.path(&format!("name-{n}"));
                match n % 12 {
                    0 => fs::remove_file(name)?,
                    4 => fs::rename(name, place.path(&format!("moved-{n}")))?,
                    _ => drop(File::create(place.path(&format!("other-{n}")))?),
                }
            }
        }
    }
    ensure!(changed, "the listing was read at once: the test tests nothing");
    for name in &untouched {
        let times = seen.get(name).copied().unwrap_or(0);
        ensure!(times == 1, "{name} was listed {times} times");
    }
    Ok(())
}

fn overlapping(place: &Place) -> anyhow::Result<()> {
    const NAMES: usize = 5_000;
    let make = |kind: &str, count: usize| {
        (0..count).try_for_each(|n| File::create(place.path(&format!("{kind}-{n}"))).map(drop))
    };
    make("early", NAMES)?;
    let (first, mut read) = (Listing::open(&place.dir)?, 0);
    while read < NAMES / 2 {
        read += first.next_names()?.len();
    }
    ensure!(read < NAMES, "void: the first listing is at its end");
    make("late", NAMES / 10)?;
    let second = Listing::open(&place.dir)?;
    let mut seen = second.next_names()?;
    while !first.next_names()?.is_empty() {}
    loop {
        match second.next_names()? {
            more if more.is_empty() => break,
            more => seen.extend(more),
        }
    }
    let (all, count) = (NAMES + NAMES / 10 + 2, seen.len());
    let different = seen.into_iter().collect::<BTreeSet<_>>().len();
    ensure!(
        count == all && different == all,
        "{count} names were listed, {different} different ones, of {all}"
    );
    Ok(())
}

fn listed_again(place: &Place) -> anyhow::Result<()> {
    let (here, there) = (place.path("here"), place.path("there"));
    let inner = here.join("inner");
    fs::create_dir_all(&inner)?;
    fs::create_dir(&there)?;
    File::create(inner.join("one"))?;
    let listed = |dir: &Path| -> anyhow::Result<BTreeMap<String, u64>> {
        // Twice, for the second one may come from what the kernel remembers.
        Listing::open(dir)?.numbers()?;
        Listing::open(dir)?.numbers()
    };
    let ino = |path: &Path| anyhow::Ok(fs::symlink_metadata(path)?.ino());
    let is = |dir: &Path, names: &[(&str, &Path)]| -> anyhow::Result<()> {
        let wanted = names.iter().map(|(name, path)| Ok(((*name).to_owned(), ino(path)?)));
        let (found, wanted) = (listed(dir)?, wanted.collect::<anyhow::Result<BTreeMap<_, _>>>()?);
        ensure!(found == wanted, "{} has {found:?} and not {wanted:?}", dir.display());
        Ok(())
    };
    is(&inner, &[(".", &inner), ("..", &here), ("one", &inner.join("one"))])?;
    File::create(inner.join("two"))?;
    fs::rename(inner.join("one"), inner.join("three"))?;
    is(
        &inner,
        &[(".", &inner), ("..", &here), ("two", &inner.join("two")), ("three", &inner.join("three"))],
    )?;
    fs::remove_file(inner.join("two"))?;
    // One takes the place of another: the names stay the same.
    fs::write(here.join("new"), "")?;
    fs::rename(here.join("new"), inner.join("three"))?;
    is(&inner, &[(".", &inner), ("..", &here), ("three", &inner.join("three"))])?;
    let moved = there.join("moved");
    fs::rename(&inner, &moved)?;
    is(&moved, &[(".", &moved), ("..", &there), ("three", &moved.join("three"))])?;
    is(&here, &[(".", &here), ("..", &place.dir)])
}

fn seek(place: &Place) -> anyhow::Result<()> {
    for n in 0..2_000 {
        File::create(place.path(&format!("name-{n}")))?;
    }
    let listing = Listing::open(&place.dir)?;
    let mut all = Vec::new();
    loop {
        let more = listing.read(usize::MAX)?;
        if more.is_empty() {
            break;
        }
        all.extend(more);
    }
    ensure!(all.len() == 2_002, "{} names were listed", all.len());
    for at in [0, 1, 2, 700, 1_999] {
        listing.seek(all[at].1)?;
        let next = listing.read(1)?;
        ensure!(
            next[0].0 == all[at + 1].0,
            "behind {} comes {} and not {}",
            all[at].0,
            next[0].0,
            all[at + 1].0
        );
    }
    // The name at the cookie goes: what is behind it is found all the same.
    fs::remove_file(place.path(&all[1_000].0))?;
    listing.seek(all[1_000].1)?;
    ensure!(listing.read(1)?[0].0 == all[1_001].0, "a cookie breaks when its name goes");
    listing.seek(0)?;
    ensure!(listing.read(1)?[0].0 == all[0].0, "rewinddir does not begin anew");
    Ok(())
}

fn replaced(place: &Place) -> anyhow::Result<()> {
    let path = place.path("file");
    fs::write(&path, "0")?;
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| -> anyhow::Result<u64> {
            let mut reads = 0;
            while !done.load(Ordering::Relaxed) {
                let text = match fs::read_to_string(&path) {
                    // The kernel looks a name up again only once: it met two replacements in a row.
                    Err(why) if why.raw_os_error() == Some(rustix::io::Errno::STALE.raw_os_error()) => {
                        continue;
                    }
                    text => text.context("the name was absent")?,
                };
                ensure!(text.parse::<u32>().is_ok(), "a half file was seen: {text:?}");
                reads += 1;
            }
            Ok(reads)
        });
        let result = (1..300).try_for_each(|n| -> std::io::Result<()> {
            fs::write(place.path("new"), n.to_string())?;
            fs::rename(place.path("new"), &path)
        });
        done.store(true, Ordering::Relaxed);
        let reads = reader.join().expect("no panic")?;
        result?;
        ensure!(reads > 0, "nothing was read meanwhile");
        Ok(())
    })
}

fn exclusive(place: &Place) -> anyhow::Result<()> {
    for round in 0..50 {
        let winners = AtomicUsize::new(0);
        let path = place.path(&format!("lock-{round}"));
        let all: anyhow::Result<()> = std::thread::scope(|scope| {
            let tries: Vec<_> = (0..8)
                .map(|_| {
                    scope.spawn(|| match File::create_new(&path) {
                        Ok(_) => Ok(winners.fetch_add(1, Ordering::Relaxed)),
                        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(0),
                        Err(error) => Err(error),
                    })
                })
                .collect();
            for one in tries {
                one.join().expect("no panic")?;
            }
            Ok(())
        });
        all?;
        let winners = winners.into_inner();
        ensure!(winners == 1, "{winners} made the same file");
    }
    Ok(())
}

fn unlinked(place: &Place) -> anyhow::Result<()> {
    let path = place.path("file");
    let mut file = File::options().read(true).write(true).create_new(true).open(&path)?;
    file.write_all(b"before")?;
    fs::remove_file(&path)?;
    ensure!(!path.exists(), "the name is still there");
    file.write_all(b" and after")?;
    file.sync_all()?;
    let mut text = String::new();
    rustix::fs::seek(&file, SeekFrom::Start(0))?;
    file.read_to_string(&mut text)?;
    ensure!(text == "before and after", "it reads {text:?}");
    let nlink = rustix::fs::fstat(&file)?.st_nlink;
    ensure!(nlink == 0, "it has {nlink} names");
    Ok(())
}

fn nameless(place: &Place) -> anyhow::Result<()> {
    let file = create(&place.dir, OFlags::empty())?;
    file.write_all_at(&[7; 100_000], 0)?;
    file.sync_all()?;
    file.write_all_at(b"later", 100_000)?;
    let nlink = rustix::fs::fstat(&file)?.st_nlink;
    ensure!(nlink == 0 && fs::read_dir(&place.dir)?.count() == 0, "it has {nlink} names");
    link(&file, &place.path("one"))?;
    link(&file, &place.path("two"))?;
    refused("a name that is there", link(&file, &place.path("one")), Errno::EXIST)?;
    drop(file);
    fs::remove_file(place.path("one"))?;
    ensure!(fs::read(place.path("two"))? == [&[7; 100_000][..], b"later"].concat(), "it has other bytes");
    let exclusive = create(&place.dir, OFlags::EXCL)?;
    refused("a name after O_EXCL", link(&exclusive, &place.path("three")), Errno::NOENT)?;
    let unlinked = File::create(place.path("four"))?;
    fs::remove_file(place.path("four"))?;
    refused("a new name of an unlinked file", link(&unlinked, &place.path("four")), Errno::NOENT)
}

fn statfs(place: &Place) -> anyhow::Result<()> {
    const MIB: u64 = 1 << 20;
    let space = || rustix::fs::statvfs(&place.dir);
    let before = space()?;
    ensure!(before.f_frsize == 4096 && before.f_namemax == 255, "blocks or names of another size");
    ensure!(
        before.f_bavail <= before.f_bfree && before.f_bfree <= before.f_blocks,
        "more is free than there is"
    );
    ensure!(
        before.f_ffree <= before.f_files && before.f_ffree > 0,
        "more names are free than there are, or none"
    );
    let free = |space: &rustix::fs::StatVfs| space.f_bavail * space.f_frsize;
    let file = File::create(place.path("file"))?;
    // The files of earlier tests may be reclaimed during a measurement, which is then repeated.
    let append = |bytes: u64, is_synced: bool, expected: Range<u64>| {
        wait::every(Duration::from_secs(1)).until_ok(Duration::from_secs(10), || {
            let earlier = free(&space()?);
            let written = (&file).write_all(&vec![1; bytes as usize]);
            let written = written.and_then(|()| if is_synced { file.sync_all() } else { Ok(()) });
            let used = earlier.saturating_sub(free(&space()?));
            ensure!(
                written.is_err() || expected.contains(&used),
                "{bytes} bytes took {used} of the free space"
            );
            Ok(written)
        })
    };
    append(16 * MIB, true, 16 * MIB..64 * MIB)??;
    // A new byte is counted before it is stored anywhere. Free space is rounded to extents with their headers.
    append(MIB, false, MIB - 8192..4 * MIB)??;
    drop(file);
    fs::remove_file(place.path("file"))?;
    let began = std::time::Instant::now();
    while free(&space()?) + MIB < free(&before) {
        if began.elapsed().as_secs() > 60 {
            bail!("deleted space does not come back: {} of {}", free(&space()?), free(&before));
        }
        std::thread::yield_now();
    }
    Ok(())
}
