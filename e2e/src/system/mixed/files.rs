//! Actions on the files of mounted volumes.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use random::content;
use rustix::fs::FallocateFlags;

use super::actions::Outcome::{Done, Skipped};
use super::actions::Played;
use super::model::{self, Condition, Tree, directory_of};
use super::world::World;

/// Sizes that are stored inline, in one block, as whole copies under an erasure code, as shards, and in pieces that are deduplicated.
const SIZES: [usize; 8] = [0, 100, 3_000, 5_000, 20_000, 70_000, 131_072, 400_000];

/// The most names in a volume, which keeps audits short.
const NAMES_MAX: usize = 16;

/// A path in a mounted volume.
pub struct Spot {
    pub volume: String,
    pub path: String,
    mount: PathBuf,
}

impl Spot {
    pub fn new(world: &mut World, volume: &str, path: &str) -> anyhow::Result<Spot> {
        Ok(Spot { volume: volume.to_owned(), path: path.to_owned(), mount: world.mounted(volume)? })
    }

    pub fn on_disk(&self) -> PathBuf {
        self.mount.join(&self.path[1..])
    }

    pub fn tree<'a>(&self, world: &'a mut World) -> &'a mut Tree {
        &mut world.model.volume(&self.volume).tree
    }

    pub fn file<'a>(&self, world: &'a mut World) -> &'a mut model::File {
        self.tree(world).file(&self.path)
    }

    /// A name that is not in use, in any directory of the same volume.
    fn new_name(&self, world: &mut World) -> anyhow::Result<Spot> {
        new_name(world, &self.volume)
    }

    /// Applies a change to the file and to its model. A damaged file may refuse it, and is then deleted, as the manual advises.
    fn change(
        &self,
        world: &mut World,
        real: impl FnOnce(&File) -> io::Result<()>,
        modeled: impl FnOnce(&mut model::File),
    ) -> Played {
        let is_damaged = self.file(world).condition == Condition::Damaged;
        let changed = open(&self.on_disk()).and_then(|file| {
            real(&file)?;
            if is_damaged { file.sync_all() } else { Ok(()) }
        });
        match changed {
            Ok(()) => modeled(self.file(world)),
            Err(error) if is_damaged && error.raw_os_error() == Some(libc::EIO) => {
                world.note("the damaged file refuses the change, and is deleted");
                let tree = self.tree(world);
                let paths: Vec<String> = tree.paths_of(tree.names[&self.path]).cloned().collect();
                paths.iter().try_for_each(|path| fs::remove_file(self.mount.join(&path[1..])))?;
                tree.unlink(|path| paths.iter().any(|name| name == path));
            }
            Err(error) => return Err(error).with_context(|| format!("change {self}")),
        }
        Ok(Done)
    }
}

impl std::fmt::Display for Spot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.volume, self.path)
    }
}

pub fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).open(path)
}

fn choose(world: &mut World, paths: impl Fn(&Tree) -> Vec<String>) -> anyhow::Result<Option<Spot>> {
    let mut all = Vec::new();
    for volume in world.usable() {
        all.extend(paths(&world.model.volumes[&volume].tree).into_iter().map(|path| (volume.clone(), path)));
    }
    world.choose(all).map(|(volume, path)| Spot::new(world, &volume, &path)).transpose()
}

fn any_file(world: &mut World) -> anyhow::Result<Option<Spot>> {
    choose(world, |tree| tree.names.keys().cloned().collect())
}

/// A file in a volume that has room for another name.
fn file_with_room(world: &mut World) -> anyhow::Result<Option<Spot>> {
    choose(world, |tree| tree.names.keys().filter(|_| tree.names.len() < NAMES_MAX).cloned().collect())
}

/// A directory that the metadata service knows already.
pub fn any_directory(world: &mut World) -> anyhow::Result<Option<Spot>> {
    let directory = choose(world, |tree| tree.directories.iter().cloned().collect())?;
    world.sync().map(|()| directory)
}

fn new_name(world: &mut World, volume: &str) -> anyhow::Result<Spot> {
    let directories = world.model.volumes[volume].tree.directories.clone();
    let directory = world.choose(directories.into_iter().chain([String::new()])).unwrap_or_default();
    let path = format!("{directory}/f{}", world.number());
    Spot::new(world, volume, &path)
}

/// Bytes that are unique, that compress, or that other files have too.
fn bytes(world: &mut World, len: usize) -> Vec<u8> {
    match world.below(4) {
        0 => content(world.random.draw(), 61).into_iter().cycle().take(len).collect(),
        1 => content(0, len),
        _ => content(world.random.draw(), len),
    }
}

fn create_empty(world: &mut World, spot: &Spot) -> anyhow::Result<()> {
    File::create_new(spot.on_disk()).with_context(|| format!("create {spot}"))?;
    let (number, tree) = (world.number(), spot.tree(world));
    tree.files.insert(number, model::File::empty());
    tree.link(&spot.path, number);
    Ok(())
}

pub fn write(world: &mut World, spot: &Spot, at: usize, len: usize, syncs: bool) -> Played {
    world.note(format_args!("write {len} bytes at {at} of {spot}{}", if syncs { ", and sync" } else { "" }));
    let new = bytes(world, len);
    let real = |file: &File| {
        file.write_all_at(&new, at as u64)?;
        if syncs { file.sync_data() } else { Ok(()) }
    };
    spot.change(world, real, |file| file.write(at, &new))
}

pub fn create_sized(world: &mut World, volume: &str, len: usize) -> anyhow::Result<Spot> {
    let spot = new_name(world, volume)?;
    create_empty(world, &spot)?;
    let syncs = world.random.percent(50);
    write(world, &spot, 0, len, syncs).map(|_| spot)
}

/// Gives a new volume two directories and a few files.
pub fn populate(world: &mut World, volume: &str) -> anyhow::Result<()> {
    (0..2).try_for_each(|_| add_directory(world, volume))?;
    [100, 20_000, 70_000, 131_072, 131_072]
        .into_iter()
        .try_for_each(|len| create_sized(world, volume, len).map(drop))
}

pub fn create(world: &mut World) -> Played {
    let mut volumes = world.usable();
    volumes.retain(|name| world.model.volumes[name].tree.names.len() < NAMES_MAX);
    let Some(volume) = world.choose(volumes) else { return Ok(Skipped) };
    let len = world.random.pick(&SIZES);
    create_sized(world, &volume, len).map(|_| Done)
}

/// The write may begin beyond the end, which leaves a hole.
pub fn overwrite(world: &mut World) -> Played {
    let Some(spot) = any_file(world)? else { return Ok(Skipped) };
    let size = spot.file(world).bytes.len();
    let (at, len) = (world.below(size + 20_000), world.random.pick(&SIZES[1..7]));
    write(world, &spot, at, len, false)
}

/// Scattered writes with a sync each, as a database makes them. They pass through the intent log, and invite compaction.
pub fn commit(world: &mut World) -> Played {
    let Some(spot) = any_file(world)? else { return Ok(Skipped) };
    for _ in 0..4 {
        if spot.tree(world).names.contains_key(&spot.path) {
            let size = spot.file(world).bytes.len();
            let (at, len) = (world.below(size + 1), 1 + world.below(8_192));
            write(world, &spot, at, len, true)?;
        }
    }
    Ok(Done)
}

pub fn truncate(world: &mut World) -> Played {
    let Some(spot) = any_file(world)? else { return Ok(Skipped) };
    let size = spot.file(world).bytes.len();
    let len = world.below(size + 30_000);
    world.note(format_args!("truncate {spot} to {len}"));
    spot.change(world, |file| file.set_len(len as u64), |file| file.set_len(len))
}

pub fn punch_hole(world: &mut World) -> Played {
    let Some(spot) = any_file(world)? else { return Ok(Skipped) };
    let size = spot.file(world).bytes.len();
    let (at, len) = (world.below(size + 1), 1 + world.below(80_000));
    world.note(format_args!("punch {len} bytes at {at} of {spot}"));
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    let real = |file: &File| Ok(rustix::fs::fallocate(file, flags, at as u64, len as u64)?);
    spot.change(world, real, |file| file.write(at, &vec![0; len.min(size - at)]))
}

/// Copies a whole file or its end with copy_file_range(2), which shares the extents.
pub fn copy(world: &mut World) -> Played {
    let Some(from) = file_with_room(world)? else { return Ok(Skipped) };
    let (to, source) = (from.new_name(world)?, from.file(world).clone());
    let start = if world.random.percent(60) { 0 } else { world.below(source.bytes.len() + 1) };
    world.note(format_args!("copy {from} from {start} to {to}"));
    create_empty(world, &to)?;
    *to.file(world) = model::File { bytes: Default::default(), ..source };
    let real = |copy: &File| {
        let (original, mut at) = (File::open(from.on_disk())?, start as u64);
        while rustix::fs::copy_file_range(&original, Some(&mut at), copy, None, 1 << 30)? > 0 {}
        Ok(())
    };
    to.change(world, real, |file| file.write(0, &source.bytes[start..]))
}

/// Whether a link or a rename has worked. The boundary of a quota or of a redundancy may refuse it.
fn has_crossed(world: &World, result: io::Result<()>, from: &Spot, to: &Spot) -> anyhow::Result<bool> {
    let Err(error) = result else { return Ok(true) };
    let tree = &world.model.volumes[&from.volume].tree;
    let is_across =
        tree.paths_of(tree.names[&from.path]).any(|path| directory_of(path) != directory_of(&to.path));
    ensure!(
        is_across && error.raw_os_error() == Some(libc::EXDEV),
        "cannot give {from} the name {to}: {error}"
    );
    world.note("refused with EXDEV");
    Ok(false)
}

pub fn link(world: &mut World) -> Played {
    let Some(from) = file_with_room(world)? else { return Ok(Skipped) };
    let to = from.new_name(world)?;
    world.note(format_args!("link {from} as {to}"));
    if has_crossed(world, fs::hard_link(from.on_disk(), to.on_disk()), &from, &to)? {
        let tree = from.tree(world);
        tree.link(&to.path, tree.names[&from.path]);
    }
    Ok(Done)
}

/// The new name may replace another file.
pub fn rename(world: &mut World) -> Played {
    let Some(from) = any_file(world)? else { return Ok(Skipped) };
    let names = from.tree(world).names.clone();
    let others = names.iter().filter(|(_, file)| **file != names[&from.path]).map(|(path, _)| path);
    let to = match world.choose(others) {
        Some(path) if world.random.percent(30) => Spot::new(world, &from.volume, path)?,
        _ => from.new_name(world)?,
    };
    world.note(format_args!("rename {from} to {to}"));
    if has_crossed(world, fs::rename(from.on_disk(), to.on_disk()), &from, &to)? {
        let tree = from.tree(world);
        tree.link(&to.path, names[&from.path]);
        tree.unlink(|path| path == from.path);
    }
    Ok(Done)
}

pub fn remove(world: &mut World) -> Played {
    any_file(world)?.map_or(Ok(Skipped), |spot| remove_at(world, &spot))
}

pub fn remove_at(world: &mut World, spot: &Spot) -> Played {
    world.note(format_args!("remove {spot}"));
    fs::remove_file(spot.on_disk())?;
    spot.tree(world).unlink(|path| path == spot.path);
    Ok(Done)
}

fn add_directory(world: &mut World, volume: &str) -> anyhow::Result<()> {
    let path = format!("/d{}", world.number());
    let spot = Spot::new(world, volume, &path)?;
    world.note(format_args!("create the directory {spot}"));
    spot.tree(world).directories.insert(path);
    Ok(fs::create_dir(spot.on_disk())?)
}

pub fn rename_directory(world: &mut World) -> Played {
    let Some(from) = any_directory(world)? else { return Ok(Skipped) };
    let path = format!("/d{}", world.number());
    let to = Spot::new(world, &from.volume, &path)?;
    world.note(format_args!("rename {from} to {to}"));
    fs::rename(from.on_disk(), to.on_disk())?;
    let tree = from.tree(world);
    let moved = |name: String| match directory_of(&name) == from.path {
        true => name.replacen(&from.path, &path, 1),
        false => name,
    };
    tree.names =
        std::mem::take(&mut tree.names).into_iter().map(|(name, file)| (moved(name), file)).collect();
    tree.directories.remove(&from.path);
    tree.directories.insert(path);
    Ok(Done)
}

/// Removes a directory with its files, its policy and its quota, and creates another.
pub fn replace_directory(world: &mut World) -> Played {
    let Some(spot) = any_directory(world)? else { return Ok(Skipped) };
    world.note(format_args!("remove the directory {spot}"));
    fs::remove_dir_all(spot.on_disk())?;
    let tree = spot.tree(world);
    tree.unlink(|path| directory_of(path) == spot.path);
    tree.directories.remove(&spot.path);
    add_directory(world, &spot.volume).map(|()| Done)
}
