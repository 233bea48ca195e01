//! Lists the backups of a repository, finds one by its ID, and finds those that are missing.

use std::collections::{BTreeMap, BTreeSet};

use object::{Depth, Version};
use tokio::task::JoinSet;
use types::{Nanos, calendar};

use crate::error::joined;
use crate::names::MANIFESTS;
use crate::{BackupId, Error, Manifest, ManifestName, NAMED_MAX, Presence, Repository, SeriesId};

/// The most manifests that are fetched at once.
const PARALLEL: usize = 32;

/// By how much the clocks of a cluster and a store may differ without being wrong.
const SKEW_SECONDS: u64 = 300;

/// A manifest that a listing shows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listed {
    /// Its name.
    pub name: ManifestName,
    /// When the store received its oldest version. A forger can choose the time in the name, but not this one.
    pub uploaded: Nanos,
    /// How many of its two copies are listed.
    pub copies: u8,
    pub(crate) versions: Vec<Version>,
}

/// The times of the backups of one series, which never go back, even if the cluster's clock did.
#[derive(Clone, Copy, Default, Debug)]
pub struct Timeline(u64);

impl Timeline {
    /// The time of the next backup by number, in seconds since 1970. It is `taken`, unless the backup cannot have been taken then:
    /// after the store received it, or before its predecessor.
    pub fn place(&mut self, taken: u64, uploaded: Option<u64>) -> u64 {
        let earlier_upload = uploaded.filter(|at| at.saturating_add(SKEW_SECONDS) < taken);
        self.0 = self.0.max(earlier_upload.unwrap_or(taken));
        self.0
    }
}

impl Repository {
    /// Lists the manifests of one series or of all, by series and number. It reads none of them.
    #[border::boxed]
    pub async fn manifests(&self, series: Option<SeriesId>) -> Result<Vec<Listed>, Error> {
        self.manifests_under(&series.map_or(MANIFESTS.to_owned(), SeriesId::manifests_prefix)).await
    }

    /// The manifests that listings have shown behind a delete marker since the last call.
    pub fn take_hidden(&self) -> BTreeSet<ManifestName> {
        std::mem::take(&mut *self.hidden.lock())
    }

    /// Lists and reads the manifests. An inner error means that this one is damaged or has a newer format.
    #[border::boxed]
    pub async fn catalog(
        &self,
        series: Option<SeriesId>,
    ) -> Result<Vec<(Listed, Result<Manifest, Error>)>, Error> {
        self.read_listed(self.manifests(series).await?).await
    }

    /// The backup with this ID, or with this full name of its manifest.
    #[border::boxed]
    pub async fn find(&self, text: &str) -> Result<(ManifestName, Manifest), Error> {
        let location = self.store().location();
        let absent = || {
            Error::NotFound(format!("there is no backup {text} at {location}; see `holdfast backup list`"))
        };
        if let Ok(name) = text.parse::<ManifestName>() {
            return match self.manifest(&name).await {
                Err(Error::Missing { .. }) => Err(absent()),
                result => Ok((name, result?)),
            };
        }
        let id: BackupId = text.parse()?;
        let mut found = self.read_listed(self.manifests_under(&id.prefix()).await?).await?;
        // An object that was added without the key must not hide the backup.
        if found.iter().any(|(_, manifest)| manifest.is_ok()) {
            found.retain(|(_, manifest)| manifest.is_ok());
        } else {
            found.truncate(1);
        }
        if found.len() > 1 {
            let choices: Vec<String> = found.iter().take(10).map(|(listed, _)| describe(listed)).collect();
            return Err(Error::Invalid(format!(
                "{} backups have the ID {id}, so a second writer or a forger has made some; \
                 give the full name of one: {}",
                found.len(),
                choices.join(", ")
            )));
        }
        let (listed, manifest) = found.pop().ok_or_else(absent)?;
        Ok((listed.name, manifest?))
    }

    /// The backups whose manifests are gone, although the newest manifest names them and no mark says that they have ended.
    #[border::boxed]
    pub async fn missing(&self, series: SeriesId) -> Result<Vec<ManifestName>, Error> {
        let (listed, named) = self.listed_and_named(series).await?;
        let mut missing = Vec::new();
        for name in named.difference(&listed) {
            match self.manifest(name).await {
                Err(Error::Missing { .. }) => missing.push(*name),
                Err(error @ Error::Store(_)) => return Err(error),
                _ => {}
            }
        }
        if missing.is_empty() {
            return Ok(missing);
        }
        // A mark is written before its manifest is removed, so the marks are read after the manifests.
        let marks = self.marks_trusting(series, &listed).await?;
        // If a later backup was deleted, the marks of those that it no longer named may be gone.
        let newest = listed.last().map(|name| name.id.number);
        let is_outdated = marks
            .backups()
            .iter()
            .any(|name| Some(name.id.number) > newest && marks.standing(name).is_ended());
        missing.retain(|name| !is_outdated && !marks.standing(name).is_ended());
        if !missing.is_empty() {
            // The same is true if a later backup has arrived meanwhile.
            let (_, named) = self.listed_and_named(series).await?;
            missing.retain(|name| named.contains(name));
        }
        Ok(missing)
    }

    /// The first series that have packs but none of the `listed` manifests, unless they are deleted.
    #[border::boxed]
    pub async fn unfinished(&self, listed: &[Listed]) -> Result<Vec<SeriesId>, Error> {
        let finished: BTreeSet<SeriesId> = listed.iter().map(|one| one.name.id.series).collect();
        let mut unfinished = Vec::new();
        for folder in self.store().list("packs/", Depth::Folder).await?.folders {
            let id = folder.strip_prefix("packs/").and_then(|rest| rest.strip_suffix('/')?.parse().ok());
            if let Some(series) =
                id.filter(|series| unfinished.len() < NAMED_MAX && !finished.contains(series))
                && self.marks(series).await?.deleted_through().is_none()
            {
                unfinished.push(series);
            }
        }
        Ok(unfinished)
    }

    /// The one of [`Repository::missing`] that has this ID or full name.
    #[border::boxed]
    pub async fn find_missing(&self, text: &str) -> Result<Option<ManifestName>, Error> {
        let full = text.parse::<ManifestName>().ok();
        let id = full.map_or_else(|| text.parse::<BackupId>(), |name| Ok(name.id))?;
        let mut missing = self.missing(id.series).await?.into_iter();
        Ok(missing.find(|name| name.id == id && full.is_none_or(|full| full == *name)))
    }

    /// The listed manifests of a series, and those that the newest of them names. If that is damaged, it names none.
    async fn listed_and_named(
        &self,
        series: SeriesId,
    ) -> Result<(BTreeSet<ManifestName>, BTreeSet<ManifestName>), Error> {
        let mut listed = self.manifests(Some(series)).await?;
        let names = listed.iter().map(|one| one.name).collect();
        let newest = self.read_listed(Vec::from_iter(listed.pop())).await?.pop();
        let named = newest.and_then(|(_, manifest)| manifest.ok()).into_iter().flat_map(|newest| newest.kept);
        Ok((names, named.filter(|name| name.id.series == series).collect()))
    }

    async fn manifests_under(&self, prefix: &str) -> Result<Vec<Listed>, Error> {
        let mut by_name: BTreeMap<ManifestName, Vec<Version>> = BTreeMap::new();
        for version in self.store().list(prefix, Depth::All).await?.versions {
            if let Some(name) = ManifestName::of_object(&version.name) {
                by_name.entry(name).or_default().push(version);
            }
        }
        by_name.retain(|name, versions| {
            let mut copies = versions.chunk_by(|one, next| one.name == next.name);
            if copies.any(|copy| Presence::of(copy, None) == Presence::Hidden) {
                self.hidden.lock().insert(*name);
            }
            versions.retain(|version| !version.is_delete_marker);
            !versions.is_empty()
        });
        let listed = by_name.into_iter().map(|(name, versions)| {
            let uploaded = versions.iter().map(|version| version.uploaded).min().unwrap_or_default();
            let copies = versions.iter().map(|version| &version.name).collect::<BTreeSet<_>>().len() as u8;
            Listed { name, uploaded, copies, versions }
        });
        Ok(listed.collect())
    }

    /// Reads listed manifests, as [`Repository::catalog`] does. Those that are gone by now are left out.
    pub async fn read_listed(
        &self,
        all: Vec<Listed>,
    ) -> Result<Vec<(Listed, Result<Manifest, Error>)>, Error> {
        let (mut waiting, mut tasks, mut read) = (all.into_iter(), JoinSet::new(), Vec::new());
        loop {
            while tasks.len() < PARALLEL
                && let Some(listed) = waiting.next()
            {
                let repository = self.clone();
                tasks.spawn(async move {
                    let sealed = repository.sealed_manifest(&listed.name, &listed.versions).await;
                    (listed, sealed.and_then(|sealed| sealed.open(repository.key())))
                });
            }
            let Some(done) = tasks.join_next().await else { break };
            match joined(done)? {
                (_, Err(error @ Error::Store(_))) => return Err(error),
                // It has expired since the listing.
                (_, Err(Error::Missing { .. })) => {}
                other => read.push(other),
            }
        }
        read.sort_by_key(|(listed, _)| listed.name);
        Ok(read)
    }
}

fn describe(listed: &Listed) -> String {
    let [year, month, day, hour, minute, second] = calendar(listed.uploaded.unix_secs());
    format!("{} (uploaded {year}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02} UTC)", listed.name)
}
