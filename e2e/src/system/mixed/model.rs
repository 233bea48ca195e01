//! What every volume and snapshot must contain, and which files a fault may have taken.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

/// What is known about the stored data of a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Condition {
    /// It must be readable.
    Intact,
    /// A fault since the last audit may have taken some of it.
    Exposed,
    /// The last audit could not read all of it.
    Damaged,
}

/// A regular file.
#[derive(Clone)]
pub struct File {
    /// Copies of a model share this allocation until the file is written, which is how a backup notices changes.
    pub bytes: Arc<Vec<u8>>,
    pub condition: Condition,
    /// The manual promises the redundancy of its path. It does not after a rollback, or if the file has names under several policies.
    pub follows_policy: bool,
}

impl File {
    pub fn empty() -> File {
        File { bytes: Arc::default(), condition: Condition::Intact, follows_policy: true }
    }

    pub fn write(&mut self, at: usize, new: &[u8]) {
        let bytes = Arc::make_mut(&mut self.bytes);
        bytes.resize(bytes.len().max(at + new.len()), 0);
        bytes[at..at + new.len()].copy_from_slice(new);
    }

    pub fn set_len(&mut self, len: usize) {
        Arc::make_mut(&mut self.bytes).resize(len, 0);
    }

    pub fn expose(&mut self) {
        self.condition = self.condition.max(Condition::Exposed);
    }
}

/// The content of a volume or a snapshot. Directories are not nested, and paths begin with a slash.
#[derive(Clone, Default)]
pub struct Tree {
    pub directories: BTreeSet<String>,
    /// The number of the file at each path.
    pub names: BTreeMap<String, u32>,
    pub files: BTreeMap<u32, File>,
}

impl Tree {
    pub fn file(&mut self, path: &str) -> &mut File {
        self.files.get_mut(&self.names[path]).expect("every name has a file")
    }

    pub fn paths_of(&self, file: u32) -> impl Iterator<Item = &String> {
        self.names.iter().filter(move |(_, number)| **number == file).map(|(path, _)| path)
    }

    /// Gives a file one more name, which replaces what was there.
    pub fn link(&mut self, path: &str, file: u32) {
        self.names.insert(path.to_owned(), file);
        self.drop_nameless();
    }

    pub fn unlink(&mut self, is_meant: impl Fn(&str) -> bool) {
        self.names.retain(|path, _| !is_meant(path));
        self.drop_nameless();
    }

    fn drop_nameless(&mut self) {
        self.files.retain(|file, _| self.names.values().any(|named| named == file));
    }

    /// The tree as a rollback or a clone brings it back: equal bytes, but possibly other extents and an older redundancy.
    pub fn revived(&self) -> Tree {
        let mut tree = self.clone();
        for file in tree.files.values_mut() {
            (file.bytes, file.follows_policy) = (Arc::new(file.bytes.to_vec()), false);
        }
        tree
    }
}

/// The directory of a path; empty for the root.
pub fn directory_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(directory, _)| directory)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    Live,
    Trashed,
    /// Only its snapshots are left.
    Purged,
}

#[derive(Clone)]
pub struct Volume {
    pub id: u32,
    pub state: State,
    /// The first volume of its line of clones.
    pub family: String,
    pub is_encrypted: bool,
    /// Its client died with writes in the intent log. It stays unmounted until the next audit, so that they remain there.
    pub has_logged_writes: bool,
    pub tree: Tree,
    pub snapshots: BTreeMap<String, Tree>,
}

/// The present files of a volume, or one of its snapshots.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub volume: String,
    pub snapshot: Option<String>,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.volume)?;
        self.snapshot.iter().try_for_each(|snapshot| write!(f, "@{snapshot}"))
    }
}

/// All volumes by their names, which are never reused.
#[derive(Clone, Default)]
pub struct Model {
    pub volumes: BTreeMap<String, Volume>,
}

impl Model {
    pub fn volume(&mut self, name: &str) -> &mut Volume {
        self.volumes.get_mut(name).expect("the name comes from the model")
    }

    pub fn names(&self, is_meant: impl Fn(&Volume) -> bool) -> Vec<String> {
        self.volumes.iter().filter(|(_, volume)| is_meant(volume)).map(|(name, _)| name.clone()).collect()
    }

    /// The name by which commands know a volume.
    pub fn listed_name(&self, name: &str) -> String {
        match &self.volumes[name] {
            Volume { state: State::Live, .. } => name.to_owned(),
            Volume { id, .. } => format!("{name}~{id}"),
        }
    }

    /// Everything that holds files.
    pub fn places(&self) -> Vec<Place> {
        let mut places = Vec::new();
        for (name, volume) in &self.volumes {
            let present = (volume.state != State::Purged).then_some(None);
            let snapshots = present.into_iter().chain(volume.snapshots.keys().cloned().map(Some));
            places.extend(snapshots.map(|snapshot| Place { volume: name.clone(), snapshot }));
        }
        places
    }

    pub fn snapshots(&self) -> Vec<Place> {
        self.places().into_iter().filter(|place| place.snapshot.is_some()).collect()
    }

    pub fn tree(&self, place: &Place) -> Option<&Tree> {
        let volume = self.volumes.get(&place.volume)?;
        match &place.snapshot {
            Some(snapshot) => volume.snapshots.get(snapshot),
            None => (volume.state != State::Purged).then_some(&volume.tree),
        }
    }

    /// Visits every file of every place.
    pub fn update(&mut self, mut visit: impl FnMut(&Place, u32, &mut File)) {
        for place in self.places() {
            let volume = self.volume(&place.volume);
            let snapshot = place.snapshot.as_ref().and_then(|snapshot| volume.snapshots.get_mut(snapshot));
            for (number, file) in &mut snapshot.unwrap_or(&mut volume.tree).files {
                visit(&place, *number, file);
            }
        }
    }

    /// For the model of a backup: exposes the files that were changed, deleted or damaged in `present`. A restore must bring back
    /// all others.
    pub fn expose_changes(&mut self, present: &Model) {
        self.update(|place, number, file| {
            let now = present.tree(place).and_then(|tree| tree.files.get(&number));
            if !now
                .is_some_and(|now| Arc::ptr_eq(&now.bytes, &file.bytes) && now.condition == Condition::Intact)
            {
                file.expose();
            }
        });
    }
}
