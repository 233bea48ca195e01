//! Lists the backups that matter for a [`Search`]. Labels choose the series, and each is read from its newest backup down, so the cost
//! depends neither on other plans nor on the length of the history.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use backup_format::{
    Error, Label, Listed, ManifestName, Marks, Name, Repository, SeriesId, Standing, Timeline,
};
use futures_util::future::try_join_all;
use status::problem::Problem;
use status::volume_backup::{BackupEntry, BackupList, BackupState, Search};

use crate::json_len;
use crate::listing::{PAGE_BYTES, entry, lost, unreadable};

/// How many series are searched at once, and how many manifests of each are read at once.
const PARALLEL_SERIES: usize = 16;
const PARALLEL_MANIFESTS: usize = 8;

/// A page with this many problems names no further lost series.
const LOST_MAX: usize = 100;

/// The backups of one series that were read.
type Found = BTreeMap<ManifestName, Result<BackupEntry, Problem>>;

/// The backups after the manifest `after`.
pub(crate) async fn page(
    target: &str,
    repository: &Repository,
    search: &Search,
    after: Option<ManifestName>,
) -> Result<BackupList, Error> {
    let searcher = Searcher { target, repository, search };
    let mut candidates = Vec::from_iter(repository.labels().await?);
    candidates.retain(|(series, label)| {
        Some(*series) >= after.map(|name| name.id.series)
            && (search.thorough || searcher.admits(label.as_ref()))
    });
    let (mut page, mut bytes) = (BackupList::default(), 0);
    for batch in candidates.chunks(PARALLEL_SERIES) {
        let mut searches = Vec::new();
        for (series, label) in batch {
            searches.push(searcher.series(*series, label.as_ref()));
        }
        for ((series, label), all) in batch.iter().zip(try_join_all(searches).await?) {
            let may_be_lost = all.is_empty() && label.is_some() && searcher.admits(label.as_ref());
            if may_be_lost && page.problems.len() < LOST_MAX && repository.is_lost(*series).await? {
                page.problems.push(lost(*series));
            }
            for (name, found) in all {
                match found {
                    _ if Some(name) <= after => continue,
                    Ok(entry) => {
                        bytes += json_len(&entry);
                        page.backups.push(entry);
                    }
                    Err(problem) => {
                        bytes += json_len(&problem);
                        page.problems.push(problem);
                    }
                }
                if bytes >= PAGE_BYTES {
                    return Ok(BackupList { next: Some(name.to_string()), ..page });
                }
            }
        }
    }
    Ok(page)
}

/// Whether a backup has this name.
pub(crate) fn has(entry: &BackupEntry, name: Name<'_>) -> bool {
    let mut claims = entry.volumes.iter().filter_map(|volume| volume.claim.as_ref());
    match name {
        Name::Plan(plan) => entry.plan == plan,
        Name::Namespace(namespace) => claims.any(|claim| claim.namespace == namespace),
        Name::Volume(name) => match name.split_once('/') {
            Some((namespace, name)) => claims.any(|claim| claim.namespace == namespace && claim.name == name),
            None => entry.volumes.iter().any(|volume| volume.name == name),
        },
    }
}

struct Searcher<'a> {
    target: &'a str,
    repository: &'a Repository,
    search: &'a Search,
}

impl Searcher<'_> {
    /// Whether the search is about a series or a backup that has these names.
    fn is_about(&self, has: impl Fn(Name<'_>) -> bool) -> bool {
        let Search { name, namespaces, .. } = self.search;
        name.as_deref().is_none_or(|name| has(Name::Plan(name)) || has(Name::Volume(name)))
            && (namespaces.is_empty() || namespaces.iter().any(|namespace| has(Name::Namespace(namespace))))
    }

    fn admits(&self, label: Option<&Label>) -> bool {
        label.is_none_or(|label| self.is_about(|name| label.may_have(self.repository, name)))
    }

    fn matches(&self, entry: &BackupEntry) -> bool {
        self.is_about(|name| has(entry, name))
    }

    /// Whether a backup counts toward the depth. The newest may lack a volume that an earlier one has, unless the label rules that out.
    fn counts(&self, entry: &BackupEntry, label: Option<&Label>) -> bool {
        let mut volumes = self.search.name.iter().chain(&self.search.volume).map(|name| Name::Volume(name));
        let is_ruled_out = |name| label.is_some_and(|label| !label.may_have(self.repository, name));
        entry.state == BackupState::Complete
            && self.matches(entry)
            && volumes.all(|name| has(entry, name) || is_ruled_out(name))
    }

    async fn series(&self, series: SeriesId, mut label: Option<&Label>) -> Result<Found, Error> {
        let listed = self.repository.manifests(Some(series)).await?;
        let Some((newest, earlier)) = listed.split_last() else { return Ok(Found::new()) };
        if !self.admits(label) {
            let found = self.read(&listed, None, vec![newest.clone()]).await?;
            if !found.values().flatten().any(|entry| self.matches(entry)) {
                return Ok(Found::new());
            }
            label = None;
        }
        // Under a lock, most manifests of a series may have expired, and each has a mark.
        let trusted: BTreeSet<ManifestName> = earlier.iter().map(|one| one.name).collect();
        let marks = self.repository.marks_trusting(series, &trusted).await?;
        let mut found = match self.search.depth {
            Some(depth) => self.newest(&listed, &marks, label, depth).await?,
            None => self.read(&listed, Some(&marks), listed.clone()).await?,
        };
        if !found.values().flatten().any(|entry| self.matches(entry)) {
            found.retain(|_, one| one.is_err());
        }
        Ok(found)
    }

    /// Reads what [`Search::depth`] describes.
    async fn newest(
        &self,
        listed: &[Listed],
        marks: &Marks,
        label: Option<&Label>,
        depth: u64,
    ) -> Result<Found, Error> {
        let (mut timeline, until) = (Timeline::default(), self.search.until.unwrap_or(u64::MAX));
        let is_in_time =
            |one: &&Listed| timeline.place(one.name.time, Some(one.uploaded.unix_secs())) <= until;
        let (in_time, later) = listed.split_at(listed.iter().take_while(is_in_time).count());
        let mut unread = in_time.to_vec();
        unread.retain(|one| !marks.standing(&one.name).is_ended());

        let (mut found, mut counted, mut batch) = (Found::new(), 0, 1);
        while counted < depth && !unread.is_empty() {
            let next = unread.split_off(unread.len().saturating_sub(batch));
            let read = self.read(listed, Some(marks), next).await?;
            counted += read.values().flatten().filter(|entry| self.counts(entry, label)).count() as u64;
            found.extend(read);
            batch = PARALLEL_MANIFESTS.min(2 * batch);
        }

        let oldest = listed.iter().find(|one| !marks.standing(&one.name).is_ended());
        let ends = [oldest, later.first(), listed.last()].map(|one| one.map(|one| one.name));
        let mut rest = listed.to_vec();
        rest.retain(|one| {
            !found.contains_key(&one.name)
                && (ends.contains(&Some(one.name)) || marks.standing(&one.name) == Standing::Kept)
        });
        found.extend(self.read(listed, Some(marks), rest).await?);
        Ok(found)
    }

    /// Reads `some` of `all` the manifests of a series.
    async fn read(&self, all: &[Listed], marks: Option<&Marks>, some: Vec<Listed>) -> Result<Found, Error> {
        let mut found = Found::new();
        for (listed, manifest) in self.repository.read_listed(some).await? {
            let name = listed.name;
            // A second writer or a forger has used the same ID.
            let first = all.partition_point(|one| one.name.id < name.id);
            let is_ambiguous = all.get(first + 1).is_some_and(|next| next.name.id == name.id);
            let id = if is_ambiguous { name.to_string() } else { name.id.to_string() };
            let read = manifest.map(|manifest| entry(id, self.target, &listed, manifest, marks));
            found.insert(name, read.map_err(|error| unreadable(name.id, error)));
        }
        Ok(found)
    }
}
