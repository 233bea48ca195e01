//! Labels, which tell from one listing which series may have a plan, a volume or a claim. Without them, finding a backup by such a
//! name would have to decrypt the manifests of all series.
//!
//! A label is a keyed Bloom filter of all names in the backups of its series, and is stored in the name of an object. It only rules
//! series out. A series without a valid label may have any name, so losing or forging labels costs requests and hides no backup.
//!
//! A label also outlasts lost manifests, and then shows that its series had backups.

use std::collections::BTreeMap;

use object::{Depth, ObjectError, Version};
use types::Nanos;

use crate::names::MANIFESTS;
use crate::{Error, Listed, Manifest, ManifestName, NAMED_MAX, Repository, SealedManifest, SeriesId};

/// The prefix of the labels of all series.
pub const LABELS: &str = "labels/";

/// The size of a filter. Some stores limit each part of an object's name to 255 bytes.
const FILTER_BYTES: usize = 64;

/// The bits that a name sets.
const BITS_PER_NAME: usize = 4;

/// A series counts as finished when it has had no backup for this many seconds.
const IDLE_SECONDS: i64 = 8 * 86_400;

/// What a user finds backups by.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Name<'a> {
    /// A plan.
    Plan(&'a str),
    /// A volume, or its claim as `NAMESPACE/NAME`.
    Volume(&'a str),
    /// The namespace of a claim.
    Namespace(&'a str),
}

/// The names that the backups of one series may have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Label {
    series: SeriesId,
    filter: [u8; FILTER_BYTES],
}

impl Label {
    /// `false` if no backup of the series has this name.
    pub fn may_have(&self, repository: &Repository, name: Name<'_>) -> bool {
        let mut alone = Label::empty(self.series);
        alone.add(repository, name);
        self.includes(&alone)
    }

    fn empty(series: SeriesId) -> Label {
        Label { series, filter: [0; FILTER_BYTES] }
    }

    /// The bits depend on the series, so that nobody without the key sees which series share a name.
    fn add(&mut self, repository: &Repository, name: Name<'_>) {
        let (kind, text) = match name {
            Name::Plan(text) => ("plan", text),
            Name::Volume(text) => ("volume", text),
            Name::Namespace(text) => ("namespace", text),
        };
        let tag = repository.key().tag(&format!("{kind} {} {text}", self.series));
        for at in 0..BITS_PER_NAME {
            let bit = usize::from(u16::from_le_bytes([tag[2 * at], tag[2 * at + 1]])) % (8 * FILTER_BYTES);
            self.filter[bit / 8] |= 1 << (bit % 8);
        }
    }

    fn add_all(&mut self, repository: &Repository, manifest: &Manifest) {
        self.add(repository, Name::Plan(&manifest.plan));
        for volume in &manifest.volumes {
            self.add(repository, Name::Volume(&volume.name));
            let Some(claim) = &volume.claim else { continue };
            if let (Some(namespace), Some(name)) = (claim["namespace"].as_str(), claim["name"].as_str()) {
                self.add(repository, Name::Namespace(namespace));
                self.add(repository, Name::Volume(&format!("{namespace}/{name}")));
            }
        }
    }

    fn includes(&self, other: &Label) -> bool {
        self.filter.iter().zip(other.filter).all(|(own, other)| other & !own == 0)
    }

    fn merge(&mut self, other: &Label) {
        self.filter.iter_mut().zip(other.filter).for_each(|(own, other)| *own |= other);
    }

    fn object(&self, repository: &Repository) -> String {
        let start = format!("{}{}", prefix(self.series), hex::encode(self.filter));
        format!("{start}-{}", hex::encode(&repository.key().tag(&start)[..16]))
    }

    /// `None` for a delete marker, and for an object that was not named with the key.
    fn of(repository: &Repository, version: &Version) -> Option<Label> {
        let (series, rest) = version.name.strip_prefix(LABELS)?.split_once('/')?;
        let filter = hex::decode(rest.split_once('-')?.0).ok()?.try_into().ok()?;
        let label = Label { series: series.parse().ok()?, filter };
        (!version.is_delete_marker && label.object(repository) == version.name).then_some(label)
    }
}

fn prefix(series: SeriesId) -> String {
    format!("{LABELS}{series}/")
}

impl Repository {
    /// All series that have manifests or a label, each with its label if it has one. It takes two requests for each 1,000 series.
    #[border::boxed]
    pub async fn labels(&self) -> Result<BTreeMap<SeriesId, Option<Label>>, Error> {
        let folders = self.store().list(MANIFESTS, Depth::Folder).await?.folders;
        let labels = self.merged(&self.store().list(LABELS, Depth::All).await?.versions);
        let ids = folders
            .iter()
            .filter_map(|folder| folder.strip_prefix(MANIFESTS)?.strip_suffix('/')?.parse::<SeriesId>().ok());
        let mut all: BTreeMap<SeriesId, Option<Label>> = ids.map(|series| (series, None)).collect();
        all.extend(labels.into_iter().map(|(series, label)| (series, Some(label))));
        Ok(all)
    }

    /// Whether a series has a label, but neither a manifest nor the mark of its deletion. That is also true between the label and the
    /// manifest of its first backup.
    #[border::boxed]
    pub async fn is_lost(&self, series: SeriesId) -> Result<bool, Error> {
        // A deletion writes the mark, and then removes the manifests, the label and the mark, in this order.
        if !self.manifests(Some(series)).await?.is_empty()
            || self.marks(series).await?.deleted_through().is_some()
        {
            return Ok(false);
        }
        let versions = self.store().list(&prefix(series), Depth::All).await?.versions;
        Ok(self.merged(&versions).contains_key(&series))
    }

    /// The first series that are lost. Those of the manifests in `present` are not examined.
    #[border::boxed]
    pub async fn lost(&self, present: &[ManifestName]) -> Result<Vec<SeriesId>, Error> {
        let mut labels = self.merged(&self.store().list(LABELS, Depth::All).await?.versions);
        for name in present {
            labels.remove(&name.id.series);
        }
        let mut lost = Vec::new();
        for series in labels.into_keys() {
            if lost.len() < NAMED_MAX && self.is_lost(series).await? {
                lost.push(series);
            }
        }
        Ok(lost)
    }

    /// Adds the names of a backup to the label of its series. Call it before the manifest is uploaded, so that no label rules out a
    /// backup that exists. `earlier` are the listed manifests of the series.
    #[border::boxed]
    pub async fn label(&self, next: &SealedManifest, earlier: &[Listed]) -> Result<(), Error> {
        let (series, manifest) = (next.name.id.series, next.open(self.key())?);
        let versions = self.store().list(&prefix(series), Depth::All).await?.versions;
        let mut label = match self.merged(&versions).remove(&series) {
            Some(label) => label,
            None => self.label_of(series, earlier).await?.unwrap_or_else(|| Label::empty(series)),
        };
        label.add_all(self, &manifest);
        self.replace_labels(&label, &versions).await
    }

    /// Replaces a label that is lost or outdated, and removes that of a deleted series without backups.
    ///
    /// Release 0.3 writes no labels. So a series that another cluster may still write gets no first label, which that cluster
    /// could outdate. `is_own` says that this cluster writes it.
    #[border::boxed]
    pub async fn repair_label(&self, series: SeriesId, is_own: bool, now: Nanos) -> Result<(), Error> {
        let listed = self.manifests(Some(series)).await?;
        let Some(newest) = listed.last() else {
            let is_deleted = self.marks(series).await?.deleted_through().is_some();
            return if is_deleted { self.remove_labels(series).await } else { Ok(()) };
        };
        let versions = self.store().list(&prefix(series), Depth::All).await?.versions;
        let known = self.merged(&versions).remove(&series);
        let unknown = match known {
            Some(_) => std::slice::from_ref(newest),
            None if is_own || now.secs() - newest.uploaded.secs() > IDLE_SECONDS => &listed[..],
            None => return Ok(()),
        };
        let Some(mut label) = self.label_of(series, unknown).await? else { return Ok(()) };
        if let Some(known) = &known {
            label.merge(known);
        }
        self.replace_labels(&label, &versions).await
    }

    /// Removes the labels of a series, as far as the store allows.
    #[border::boxed]
    pub async fn remove_labels(&self, series: SeriesId) -> Result<(), Error> {
        for version in self.store().list(&prefix(series), Depth::All).await?.versions {
            self.remove_label(&version).await?;
        }
        Ok(())
    }

    /// A series has several labels while one replaces another, and for as long as a lock keeps the old one.
    fn merged(&self, versions: &[Version]) -> BTreeMap<SeriesId, Label> {
        let mut all = BTreeMap::new();
        for label in versions.iter().filter_map(|version| Label::of(self, version)) {
            all.entry(label.series).or_insert_with(|| Label::empty(label.series)).merge(&label);
        }
        all
    }

    /// The label of these manifests; `None` if none of them can be read. They may come back, as from an archive.
    async fn label_of(&self, series: SeriesId, listed: &[Listed]) -> Result<Option<Label>, Error> {
        let mut label = None;
        for (_, manifest) in self.read_listed(listed.to_vec()).await? {
            if let Ok(manifest) = manifest {
                label.get_or_insert_with(|| Label::empty(series)).add_all(self, &manifest);
            }
        }
        Ok(label)
    }

    /// Uploads a label unless it is among the listed `versions`, and removes the others, which it includes.
    async fn replace_labels(&self, label: &Label, versions: &[Version]) -> Result<(), Error> {
        let object = label.object(self);
        if versions.iter().all(|version| version.name != object || version.is_delete_marker) {
            match self.store().put(&object, b"the name of this object is a label".to_vec()).await {
                // A policy that admits only the folders of earlier releases must not stop backups.
                Err(ObjectError::Denied(_)) => {}
                put => put?,
            }
        }
        for version in versions.iter().filter(|version| version.name != object) {
            self.remove_label(version).await?;
        }
        Ok(())
    }

    async fn remove_label(&self, version: &Version) -> Result<(), Error> {
        match self.store().remove(version).await {
            Ok(()) | Err(ObjectError::Denied(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}
