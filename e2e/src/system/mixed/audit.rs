//! The audit after each phase: reads every file of every volume and snapshot, and compares with the model and with the tools.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use super::actions::Outcome::Done;
use super::actions::Played;
use super::model::{Condition, File, Model, Place, State, Tree};
use super::reports::{self, Key, Listing, Precision, Reports};
use super::volumes::listed_name;
use super::world::World;

/// After an error, reading continues at the next multiple of this.
const PIECE: usize = 64 << 10;

/// Mounts of all volumes, of the trash, and of a temporary clone of each snapshot.
pub struct Views {
    mounts: Vec<(Place, PathBuf)>,
    clones: Vec<String>,
}

impl Views {
    pub fn open(world: &mut World) -> anyhow::Result<Views> {
        let (mut views, mut names) = (Views { mounts: Vec::new(), clones: Vec::new() }, Vec::new());
        for place in world.model.places() {
            let mut name = place.volume.clone();
            if place.snapshot.is_some() {
                name = format!("view-{}", world.number());
                world.ask(&format!("volume clone {} {name} --read-only", listed_name(world, &place)))?;
                views.clones.push(name.clone());
            }
            views.mounts.push((place, world.mount_point(&name)));
            names.push(name);
        }
        for name in world.model.names(|volume| volume.state == State::Trashed) {
            world.ask(&format!("volume undelete {name}"))?;
        }
        world.model.volumes.values_mut().for_each(|volume| volume.has_logged_writes = false);
        world.mount(names).map(|()| views)
    }

    /// Compares the names and sizes with the model. Returns each file with one of its paths.
    pub fn files(&self, model: &Model) -> anyhow::Result<Vec<(Key, PathBuf, File)>> {
        let mut files = Vec::new();
        for (place, mount) in &self.mounts {
            let tree = model.tree(place).context("find a tree")?;
            compare_names(mount, tree).with_context(|| format!("list {place}"))?;
            for (number, file) in &tree.files {
                let path = tree.paths_of(*number).next().context("a file has no name")?;
                files.push(((place.clone(), *number), mount.join(&path[1..]), file.clone()));
            }
        }
        Ok(files)
    }

    pub fn close(self, world: &mut World) -> anyhow::Result<()> {
        world.unmount()?;
        // A read-only clone skips the trash.
        let trash = world.model.names(|volume| volume.state == State::Trashed);
        let delete = |name: &String| world.ask(&format!("volume delete {name} --yes")).map(drop);
        self.clones.iter().chain(&trash).try_for_each(delete)
    }
}

fn compare_names(mount: &Path, tree: &Tree) -> anyhow::Result<()> {
    let mut found = BTreeSet::new();
    for directory in tree.directories.iter().map(String::as_str).chain([""]) {
        for entry in fs::read_dir(mount.join(directory.trim_start_matches('/')))? {
            found.insert(format!("{directory}/{}", entry?.file_name().to_string_lossy()));
        }
    }
    let expected: BTreeSet<String> = tree.names.keys().chain(&tree.directories).cloned().collect();
    ensure!(found == expected, "it has {found:?} instead of {expected:?}");
    for (path, number) in &tree.names {
        let found = fs::metadata(mount.join(&path[1..]))?;
        let expected = (tree.files[number].bytes.len() as u64, tree.paths_of(*number).count() as u64);
        let found = (found.len(), found.nlink());
        ensure!(found == expected, "the size and the links of {path} are {found:?} instead of {expected:?}");
    }
    Ok(())
}

/// Whether all of a file can be read. A wrong byte is an error, even in a damaged file.
pub fn read(path: &Path, expected: &[u8]) -> anyhow::Result<bool> {
    let file = fs::File::open(path).with_context(|| format!("open {}", path.display()))?;
    let (mut at, mut is_whole, mut piece) = (0, true, vec![0; PIECE]);
    while at < expected.len() {
        match file.read_at(&mut piece, at as u64) {
            Ok(len) => {
                let is_right = len > 0 && expected.get(at..at + len) == Some(&piece[..len]);
                ensure!(is_right, "{} has wrong bytes among the {len} at offset {at}", path.display());
                at += len;
            }
            Err(error) if error.raw_os_error() == Some(libc::EIO) => {
                (at, is_whole) = ((at + 1).next_multiple_of(PIECE), false);
            }
            Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
        }
    }
    Ok(is_whole)
}

/// The action that ends a phase.
pub fn audit(world: &mut World) -> Played {
    audit_with(world, Vec::new())
}

/// An audit that also judges what commands have listed on the way to it.
pub fn audit_with(world: &mut World, mut listings: Vec<Listing>) -> Played {
    world.unmount()?;
    // This comes before the mounts, which empty the intent log, and before the clones.
    let first = world.eventually(|| {
        let report = reports::fsck(world)?;
        ensure!(reports::is_final(&report), "fsck has no final answer: {report}");
        Ok(report)
    })?;
    listings.push(Listing::of_json("fsck before the mounts", &first, Precision::Exact));

    let views = Views::open(world)?;
    let (files, mut unreadable) = (views.files(&world.model)?, BTreeSet::new());
    // The read cache has outlived rollbacks and restores, and may hide a loss. It must not return a wrong byte.
    for (key, path, file) in files.iter().filter(|(.., file)| file.condition != Condition::Damaged) {
        let name = reports::name(&world.model, key);
        let is_whole = read(path, &file.bytes).with_context(|| format!("read {name} with the cache"))?;
        ensure!(is_whole || file.condition != Condition::Intact, "{name} cannot be read with the cache");
    }
    world.empty_caches()?;
    for (key, path, file) in &files {
        let name = reports::name(&world.model, key);
        if !read(path, &file.bytes).with_context(|| format!("read {name}"))? {
            ensure!(file.condition != Condition::Intact, "{name} cannot be read, and no fault explains it");
            unreadable.insert(key.clone());
        }
    }
    views.close(world)?;
    let mut lost = 0;
    world.model.update(|place, number, file| {
        let is_damaged = unreadable.contains(&(place.clone(), number));
        lost += usize::from(is_damaged && file.condition != Condition::Damaged);
        file.condition = if is_damaged { Condition::Damaged } else { Condition::Intact };
    });
    world.note(format_args!("audit: {} files, of which {} cannot be read", files.len(), unreadable.len()));
    world.count("audits", 1);
    world.count("files read", files.len());
    world.count("files lost", lost);

    let order = reports::snapshots(world)?;
    reports::all_of(listings.iter().map(|listing| listing.judge(&world.model, &order, &unreadable)))?;
    // The leader's background check, which most tools quote, is a few seconds behind.
    let reports = world.eventually(|| {
        let reports = Reports::gather(world)?;
        reports.judge(&world.model, &unreadable).map(|()| reports)
    })?;
    world.last_audit = Some((reports, unreadable));
    Ok(Done)
}
