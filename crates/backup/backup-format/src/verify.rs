//! Finds damage in backups, and the files that it affects.
//!
//! The backups of a series share packs, so each pack is checked once for all of them. An index is read only for a full verification,
//! or to name the files in a damaged pack.

mod packs;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::{
    BackupId, ChunkRef, Damage, Entry, Error, HiddenObject, Keys, Manifest, ManifestName, NAMED_MAX, PackId,
    PackInfo, PackList, Presence, Progress, Reader, Repository, Scan, SeriesId,
};

/// The most problems that are listed for one backup.
const PROBLEMS_MAX: usize = 20;

/// How much a verification reads. At every depth it reads the manifests and pack lists, and checks that all packs are listed with
/// their size, and are neither hidden nor archived.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Depth {
    /// Some packs.
    Packs {
        /// Those to read.
        read: BTreeSet<PackId>,
        /// Those that count as corrupt unless they are read.
        corrupt: BTreeSet<PackId>,
    },
    /// All packs and all indexes. Every chunk in use is decrypted.
    Full,
}

impl Depth {
    /// Reads no pack.
    pub const QUICK: Depth = Depth::Packs { read: BTreeSet::new(), corrupt: BTreeSet::new() };

    fn reads(&self, pack: PackId) -> bool {
        match self {
            Depth::Packs { read, .. } => read.contains(&pack),
            Depth::Full => true,
        }
    }
}

/// The result of a verification.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Verification {
    /// The backups, by series and number.
    pub backups: Vec<VerifiedBackup>,
    /// The missing and corrupt packs. One may damage no backup, because it has a copy or its damaged chunks are not in use.
    pub damaged_packs: Vec<DamagedPack>,
    /// The objects that can still be read, but only as noncurrent versions.
    #[serde(skip)]
    pub hidden: Vec<HiddenObject>,
    /// The number of packs that the backups need.
    pub packs: u64,
    /// How many of them were read.
    pub packs_read: u64,
    /// Their bytes.
    pub bytes_read: u64,
    /// The bytes of the others, which may be corrupt without this verification noticing.
    pub bytes_not_read: u64,
}

impl Verification {
    /// Whether it has found no damaged backup or pack.
    pub fn is_clean(&self) -> bool {
        self.damaged_packs.is_empty() && !self.backups.iter().any(|backup| backup.is_damaged)
    }

    /// What belongs in a damage report, if the backups are of one series.
    pub fn damage(&self) -> Damage {
        Damage {
            packs: self.damaged_packs.iter().filter(|one| one.is_corrupt).map(|one| one.pack).collect(),
            backups: self.backups.iter().filter(|one| one.is_damaged).map(|one| one.name).collect(),
        }
    }
}

/// A missing, archived or corrupt pack.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct DamagedPack {
    /// Its series.
    pub series: SeriesId,
    /// The pack.
    pub pack: PackId,
    /// What is wrong, with the name of the object.
    pub why: String,
    /// Whether it is neither missing nor archived, so that no listing shows the damage.
    pub is_corrupt: bool,
}

/// What a verification has found in one backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct VerifiedBackup {
    /// The backup.
    pub id: BackupId,
    /// Its manifest.
    pub name: ManifestName,
    /// Whether some of what was backed up cannot be restored.
    pub is_damaged: bool,
    /// The first problems. Some are no damage, such as a lost second copy.
    pub problems: Vec<String>,
    /// The number of files with lost data.
    pub damaged_files: u64,
    /// The first 100 of them.
    pub files: Vec<DamagedFile>,
}

/// A file with lost data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct DamagedFile {
    /// The name of its volume.
    pub volume: String,
    /// One of its paths.
    pub path: String,
}

impl VerifiedBackup {
    fn note(&mut self, problem: String) {
        if self.problems.len() < PROBLEMS_MAX && !self.problems.contains(&problem) {
            self.problems.push(problem);
        }
    }

    /// Records an error as damage of this backup, unless the store is at fault.
    fn absorb<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error @ Error::Store(_)) => Err(error),
            Err(error) => {
                self.is_damaged = true;
                self.note(error.to_string());
                Ok(None)
            }
        }
    }

    /// The next entry that can be read.
    async fn next_entry(&mut self, scan: &mut Scan) -> Result<Option<Entry>, Error> {
        loop {
            if let Some(next) = self.absorb(scan.next().await)? {
                return Ok(next);
            }
        }
    }
}

/// Verifies backups. It only reads, and fails only if the store is unavailable.
#[border::boxed]
pub async fn verify(
    repository: &Repository,
    backups: &[ManifestName],
    depth: Depth,
    progress: &Progress,
) -> Result<Verification, Error> {
    let mut by_series: BTreeMap<SeriesId, BTreeSet<ManifestName>> = BTreeMap::new();
    for name in backups {
        by_series.entry(name.id.series).or_default().insert(*name);
    }
    let mut result = Verification::default();
    for (series, names) in by_series {
        let mut check = Check {
            repository,
            reader: repository.reader(series),
            depth: &depth,
            packs: BTreeMap::new(),
            chunks: BTreeMap::new(),
            damaged: BTreeMap::new(),
            archived: BTreeSet::new(),
            is_intact: BTreeMap::new(),
            hidden: Vec::new(),
        };
        let mut opened = Vec::new();
        for name in names {
            opened.push(check.open(name).await?);
        }
        check.check_packs(&mut result, progress).await?;
        let mut needed = BTreeSet::new();
        for (mut backup, manifest) in opened {
            if let Some(manifest) = manifest.filter(|_| backup.is_damaged || !check.damaged.is_empty()) {
                needed.extend(check.assess(&mut backup, &manifest).await?);
            }
            result.backups.push(backup);
        }
        let damaged = check.damaged.iter().filter(|(pack, _)| needed.contains(*pack));
        result.damaged_packs.extend(damaged.map(|(pack, why)| DamagedPack {
            series,
            pack: *pack,
            why: why.to_string(),
            is_corrupt: !matches!(why, Error::Missing { .. }) && !check.archived.contains(pack),
        }));
        result.hidden.append(&mut check.hidden);
    }
    Ok(result)
}

/// The verification of one series.
struct Check<'a> {
    repository: &'a Repository,
    reader: Reader,
    depth: &'a Depth,
    /// The packs of all its backups.
    packs: BTreeMap<PackId, PackInfo>,
    /// In a full verification, the chunks of file data that are in use.
    chunks: BTreeMap<PackId, BTreeSet<ChunkRef>>,
    damaged: BTreeMap<PackId, Error>,
    /// Those of `damaged` that are in an archive.
    archived: BTreeSet<PackId>,
    /// The chunks of damaged packs that have been tried.
    is_intact: BTreeMap<ChunkRef, bool>,
    hidden: Vec<HiddenObject>,
}

impl Check<'_> {
    /// Reads the manifest of a backup, and notes what it needs.
    async fn open(&mut self, name: ManifestName) -> Result<(VerifiedBackup, Option<Manifest>), Error> {
        let (problems, files) = (Vec::new(), Vec::new());
        let mut backup =
            VerifiedBackup { id: name.id, name, is_damaged: false, problems, damaged_files: 0, files };
        let listed = self.repository.store().list(&name.objects()[0], object::Depth::All).await?.versions;
        let (uploads, mut intact) =
            (Vec::from_iter(listed.iter().filter(|one| !one.is_delete_marker).cloned()), None);
        for object in name.objects() {
            match self.repository.manifest_copy(&name, &object, &uploads).await {
                Ok(bytes) => {
                    intact = Some(crate::SealedManifest { name, bytes });
                    let versions = listed.iter().filter(|version| version.name == object).cloned().collect();
                    self.note_if_hidden(HiddenObject { name: object, versions, hash: name.hash }, None)
                        .await?;
                }
                Err(error) if error.is_damage() => backup.note(error.to_string()),
                Err(error) => return Err(error),
            }
        }
        backup.is_damaged = intact.is_none();
        let opened = intact.map(|sealed| sealed.open(self.repository.key())).transpose();
        let Some(manifest) = backup.absorb(opened)?.flatten() else { return Ok((backup, None)) };
        if manifest.is_partial() {
            backup.note("it is partial: the cluster could not read some files".to_owned());
        }
        if let Some(list) = backup.absorb(self.reader.pack_list(&manifest.packs).await)? {
            self.packs.extend(list.iter());
            if *self.depth == Depth::Full {
                self.read_indexes(&mut backup, &manifest, &list).await?;
            }
        } else {
            // The packs of the list itself are all that is known.
            let mut list = PackList::default();
            manifest.packs.iter().for_each(|segment| list.add_segment(*segment, Vec::new()));
            self.packs.extend(list.iter());
        }
        Ok((backup, Some(manifest)))
    }

    /// Notes an object if its current version is not the true one.
    async fn note_if_hidden(&mut self, object: HiddenObject, size: Option<u64>) -> Result<(), Error> {
        let is_hidden = match Presence::of(&object.versions, size) {
            Presence::Hidden => true,
            Presence::Doubtful => !self.repository.is_current(&object.name, &object.hash).await?,
            Presence::Absent | Presence::Current | Presence::Archived => false,
        };
        self.hidden.extend(is_hidden.then_some(object));
        Ok(())
    }

    async fn read_indexes(
        &mut self,
        backup: &mut VerifiedBackup,
        manifest: &Manifest,
        list: &PackList,
    ) -> Result<(), Error> {
        for volume in &manifest.volumes {
            let (mut scan, mut used) =
                (self.reader.index(volume.root).scan(vec![Keys::all()]), BTreeSet::new());
            while let Some(entry) = backup.next_entry(&mut scan).await? {
                if let Some(slice) = entry.slice() {
                    used.insert(slice.chunk.pack);
                    self.chunks.entry(slice.chunk.pack).or_default().insert(slice.chunk);
                }
            }
            for pack in used.union(&scan.packs).filter(|pack| !list.contains(**pack)) {
                backup.is_damaged = true;
                backup.note(format!("it needs pack {pack}, which is not in its list and so may expire"));
            }
        }
        Ok(())
    }

    /// Finds out what the damaged packs mean for a backup, and returns those that it lists.
    async fn assess(
        &mut self,
        backup: &mut VerifiedBackup,
        manifest: &Manifest,
    ) -> Result<Vec<PackId>, Error> {
        match self.repository.manifest(&backup.name).await {
            Err(Error::Missing { .. }) => {
                // Expiry deletes a manifest before its packs, so their absence is no damage.
                backup.is_damaged = false;
                backup.problems = vec!["it was deleted during the verification".to_owned()];
                return Ok(Vec::new());
            }
            other => backup.absorb(other)?,
        };
        let list = backup.absorb(self.reader.pack_list(&manifest.packs).await)?;
        let mut listed = Vec::new();
        for (pack, error) in &self.damaged {
            let is_segment = || manifest.packs.iter().any(|segment| segment.pack.copies().contains(pack));
            if list.as_ref().map_or_else(is_segment, |list| list.contains(*pack)) {
                backup.note(error.to_string());
                listed.push(*pack);
            }
        }
        if listed.is_empty() && list.is_some() {
            return Ok(listed);
        }
        for volume in &manifest.volumes {
            let index = self.reader.index(volume.root);
            let (mut scan, mut files) = (index.scan(vec![Keys::all()]), BTreeSet::new());
            while let Some(entry) = backup.next_entry(&mut scan).await? {
                if let Some((ino, slice)) = entry.file_data()
                    && !self.can_read(slice.chunk).await?
                {
                    files.insert(ino);
                }
            }
            backup.is_damaged |= !files.is_empty();
            backup.damaged_files += files.len() as u64;
            let named = files.into_iter().take(NAMED_MAX - backup.files.len()).collect();
            let paths = index.paths(&named).await?;
            backup
                .files
                .extend(paths.into_values().map(|path| DamagedFile { volume: volume.name.clone(), path }));
        }
        Ok(listed)
    }

    async fn can_read(&mut self, chunk: ChunkRef) -> Result<bool, Error> {
        match (self.damaged.get(&chunk.pack), self.is_intact.get(&chunk)) {
            (None, _) => return Ok(true),
            (Some(Error::Missing { .. }), _) => return Ok(false),
            (Some(_), _) if self.archived.contains(&chunk.pack) || self.is_presumed_corrupt(chunk.pack) => {
                return Ok(false);
            }
            (Some(_), Some(is_intact)) => return Ok(*is_intact),
            (Some(_), None) => {}
        }
        let is_intact = self.reader.read_chunks(&[chunk]).await?.remove(0).is_ok();
        self.is_intact.insert(chunk, is_intact);
        Ok(is_intact)
    }
}
