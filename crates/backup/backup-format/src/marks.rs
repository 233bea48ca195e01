//! Marks: small objects that record what was decided about a backup after it was written.
//!
//! They are in the bucket, so they survive the cluster and bind every cluster that uses the target. They are sealed, so the bucket's
//! credentials alone cannot delete a backup. Each has a time, and the latest wins, because a lock may prevent removing the others.

use std::collections::{BTreeMap, BTreeSet};

use object::{Depth, Version};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use types::Nanos;

use crate::error::joined;
use crate::repository::{Fetched, Source};
use crate::{DamageReports, Error, ManifestName, Repository, SeriesId};

/// The most bytes of a mark, both sealed and as plaintext.
const MARK_MAX: usize = 1024;

/// The most marks that are fetched at once.
const PARALLEL: usize = 32;

/// For how many seconds after its upload a hold is in force.
pub const HOLD_SECONDS: i64 = 2 * 3600;

/// A decision about one backup.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Mark {
    /// It stays until it is deleted.
    Kept,
    /// Its schedule applies again.
    Unkept,
    /// A user has deleted it.
    Deleted,
    /// It is deleted, and no later backup builds on it.
    Withdrawn,
    /// Its schedule no longer keeps it. This mark never overrides another.
    Expired,
}

const SUFFIXES: [(Mark, &str); 5] = [
    (Mark::Kept, "kept"),
    (Mark::Unkept, "unkept"),
    (Mark::Deleted, "deleted"),
    (Mark::Withdrawn, "withdrawn"),
    (Mark::Expired, "expired"),
];

/// What the marks of a backup add up to. An expired or deleted backup can be restored for as long as its manifest exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Standing {
    /// It is manual, or its schedule decides.
    Ordinary,
    /// It stays until it is deleted.
    Kept,
    /// Its schedule has ended it.
    Expired,
    /// It was deleted.
    Deleted,
}

impl Standing {
    /// Whether the backup may be removed.
    pub fn is_ended(self) -> bool {
        matches!(self, Standing::Expired | Standing::Deleted)
    }
}

/// The plaintext of a mark.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
struct Content {
    /// Milliseconds since 1970. It exceeds the times of the marks that its writer has seen.
    time: u64,
    /// For a deleted series: the greatest number of a backup that it had then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    through: Option<u64>,
}

/// The marks of one series.
#[derive(Clone, Debug)]
pub struct Marks {
    series: SeriesId,
    /// For each object, its latest valid content, and the listed version that has it.
    valid: BTreeMap<String, (Content, Option<Version>)>,
    /// Everything that was listed, by the backup that it is about. `None` is the series.
    listed: BTreeMap<Option<ManifestName>, Vec<Version>>,
    reports: DamageReports,
}

fn prefix(series: SeriesId) -> String {
    format!("marks/{series}/")
}

fn backup_prefix(name: &ManifestName) -> String {
    format!("{}{name}.", prefix(name.id.series))
}

fn object(name: &ManifestName, mark: Mark) -> String {
    format!("{}{}", backup_prefix(name), SUFFIXES[mark as usize].1)
}

fn series_object(series: SeriesId) -> String {
    format!("{}series.deleted", prefix(series))
}

/// The name of a hold on a backup. `holder` tells concurrent restores apart. The object's content does not matter.
pub fn hold_object(name: &ManifestName, holder: u64) -> String {
    format!("{}held-{holder:016x}", backup_prefix(name))
}

/// The backup that an object is about, and its mark unless it is a hold.
fn parse(object: &str) -> Option<(ManifestName, Option<Mark>)> {
    let (name, suffix) = object.rsplit_once('/')?.1.split_once('.')?;
    let name = name.parse().ok().filter(|name| object.starts_with(&backup_prefix(name)))?;
    let mark = SUFFIXES.iter().find(|(_, known)| *known == suffix).map(|(mark, _)| *mark);
    (mark.is_some() || suffix.starts_with("held-")).then_some((name, mark))
}

impl Marks {
    /// What the marks say about a backup of the series.
    pub fn standing(&self, name: &ManifestName) -> Standing {
        let time = |mark| self.time(name, mark);
        let with_series = self.of_series().filter(|content| Some(name.id.number) <= content.through);
        let deleted =
            time(Mark::Deleted).max(time(Mark::Withdrawn)).max(with_series.map(|content| content.time));
        let (kept, unkept) = (time(Mark::Kept), time(Mark::Unkept));
        if kept.is_some() && kept >= deleted.max(unkept) {
            Standing::Kept
        } else if deleted > kept {
            Standing::Deleted
        } else if self.has(name, Mark::Expired) {
            Standing::Expired
        } else {
            Standing::Ordinary
        }
    }

    /// Whether a backup has this mark, even if a later one overrides it.
    pub fn has(&self, name: &ManifestName, mark: Mark) -> bool {
        self.time(name, mark).is_some()
    }

    /// If the series was deleted, the greatest number of a backup that this concerns.
    pub fn deleted_through(&self) -> Option<u64> {
        self.of_series()?.through
    }

    /// The damage reports, which are listed with the marks.
    pub fn reports(&self) -> &DamageReports {
        &self.reports
    }

    /// Whether a report says that the backup cannot be restored in full.
    pub fn is_damaged(&self, name: &ManifestName) -> bool {
        self.reports.damage.backups.contains(name)
    }

    /// The delete markers that hide marks. Holdfast deletes by version, and so leaves none.
    pub fn delete_markers(&self) -> Vec<&Version> {
        let all = self.listed.values().flatten();
        all.filter(|version| version.is_delete_marker && self.valid.contains_key(&version.name)).collect()
    }

    /// Whether a restore is reading the backup.
    pub fn is_held(&self, name: &ManifestName, now: Nanos) -> bool {
        self.listed(Some(*name)).iter().any(|version| {
            let is_hold = !version.is_delete_marker && matches!(parse(&version.name), Some((_, None)));
            is_hold && now.secs() - version.uploaded.secs() < HOLD_SECONDS
        })
    }

    /// The backups that have a mark or a hold. Their manifests may be gone.
    pub fn backups(&self) -> BTreeSet<ManifestName> {
        self.listed.keys().flatten().copied().collect()
    }

    /// All listed versions of the marks and holds of a backup, or with `None` of the series' own mark.
    pub fn listed(&self, name: Option<ManifestName>) -> &[Version] {
        self.listed.get(&name).map_or(&[], Vec::as_slice)
    }

    /// The listed version that carries this mark.
    pub fn version(&self, name: &ManifestName, mark: Mark) -> Option<&Version> {
        self.valid.get(&object(name, mark))?.1.as_ref()
    }

    fn time(&self, name: &ManifestName, mark: Mark) -> Option<u64> {
        self.valid.get(&object(name, mark)).map(|(content, _)| content.time)
    }

    fn of_series(&self) -> Option<Content> {
        self.valid.get(&series_object(self.series)).map(|(content, _)| *content)
    }

    /// Takes note of what a version contains; `None` if it is not valid.
    fn note(&mut self, object: &str, content: Option<Content>, version: Option<Version>) {
        // Corruption must not end a backup's exemption. With the time 0, every valid mark overrides this one.
        let is_kept = matches!(parse(object), Some((_, Some(Mark::Kept))));
        let Some(content) = content.or(is_kept.then(Content::default)) else { return };
        if self.valid.get(object).is_none_or(|(known, _)| *known < content) {
            self.valid.insert(object.to_owned(), (content, version));
        }
    }
}

impl Repository {
    /// Reads the marks of a series.
    pub async fn marks(&self, series: SeriesId) -> Result<Marks, Error> {
        self.marks_trusting(series, &BTreeSet::new()).await
    }

    /// The same, but a listed [`Mark::Expired`] of a `trusted` backup counts without being read. That saves a request for each, but
    /// the mark may be forged, so nothing may be deleted or left unlocked because of it.
    #[border::boxed]
    pub async fn marks_trusting(
        &self,
        series: SeriesId,
        trusted: &BTreeSet<ManifestName>,
    ) -> Result<Marks, Error> {
        let (valid, listed, reports) = Default::default();
        let mut marks = Marks { series, valid, listed, reports };
        self.read_marks(&mut marks, &prefix(series), trusted).await?;
        Ok(marks)
    }

    /// Reads the marks of one backup again. It finds [`Mark::Kept`] even if listings omit it.
    #[border::boxed]
    pub async fn refresh_marks(&self, marks: &mut Marks, name: &ManifestName) -> Result<(), Error> {
        marks.listed.remove(&Some(*name));
        self.read_marks(marks, &backup_prefix(name), &BTreeSet::new()).await?;
        let kept = object(name, Mark::Kept);
        if let Some(content) = self.read_mark(&Source::current(&kept)).await? {
            marks.note(&kept, content, None);
        }
        Ok(())
    }

    /// Marks a backup. `marks` includes the mark even if the upload fails, so that a deletion can proceed in a full bucket.
    pub async fn mark(
        &self,
        marks: &mut Marks,
        name: &ManifestName,
        mark: Mark,
        now: Nanos,
    ) -> Result<(), Error> {
        let object = object(name, mark);
        let bytes = self.seal_mark(marks, &object, None, now);
        // Losing any other mark only keeps a backup for longer.
        if mark == Mark::Kept {
            self.put(&object, bytes).await
        } else {
            Ok(self.store().put(&object, bytes).await?)
        }
    }

    /// The same for the deletion of a series, with its backups up to this number.
    pub async fn mark_series(&self, marks: &mut Marks, through: u64, now: Nanos) -> Result<(), Error> {
        let object = series_object(marks.series);
        let bytes = self.seal_mark(marks, &object, Some(through), now);
        self.store().put(&object, bytes).await?;
        self.read_marks(marks, &object, &BTreeSet::new()).await
    }

    fn seal_mark(&self, marks: &mut Marks, object: &str, through: Option<u64>, now: Nanos) -> Vec<u8> {
        let after_all = marks.valid.values().map(|(content, _)| content.time.saturating_add(1)).max();
        let content = Content { time: after_all.unwrap_or(1).max(now.0.max(0) as u64 / 1_000_000), through };
        marks.note(object, Some(content), None);
        self.key().seal(object, &serde_json::to_vec(&content).expect("it has only numbers"))
    }

    async fn read_marks(
        &self,
        marks: &mut Marks,
        prefix: &str,
        trusted: &BTreeSet<ManifestName>,
    ) -> Result<(), Error> {
        let (mut unread, mut reports, of_reports) =
            (Vec::new(), Vec::new(), crate::damage::prefix(marks.series));
        for version in self.store().list(prefix, Depth::All).await?.versions {
            let parsed = parse(&version.name);
            match parsed {
                None if version.name.starts_with(&of_reports) => {
                    reports.push(version);
                    continue;
                }
                None if version.name != series_object(marks.series) => continue,
                Some((_, None)) => {}
                _ if version.is_delete_marker => {}
                _ if version.size > MARK_MAX as u64 => marks.note(&version.name, None, None),
                Some((name, Some(Mark::Expired))) if trusted.contains(&name) => {
                    marks.note(&version.name, Some(Content::default()), None);
                }
                _ => unread.push(version.clone()),
            }
            marks.listed.entry(parsed.map(|(name, _)| name)).or_default().push(version);
        }
        if !reports.is_empty() {
            marks.reports = self.read_reports(reports).await?;
        }
        for batch in unread.chunks(PARALLEL) {
            let mut tasks = JoinSet::new();
            for version in batch {
                let (repository, version) = (self.clone(), version.clone());
                tasks.spawn(async move { (repository.read_mark(&Source::of(&version)).await, version) });
            }
            while let Some(done) = tasks.join_next().await {
                let (read, version) = joined(done)?;
                if let Some(content) = read? {
                    marks.note(&version.name.clone(), content, Some(version));
                }
            }
        }
        Ok(())
    }

    /// `None` if the mark does not exist, and `Some(None)` if it is not valid.
    async fn read_mark(&self, source: &Source) -> Result<Option<Option<Content>>, Error> {
        Ok(match self.get(source, None).await? {
            Fetched::Absent => None,
            Fetched::Unreadable(_) => Some(None),
            Fetched::Bytes(bytes) => {
                let plain = self.key().open_within(&source.object, bytes, MARK_MAX);
                Some(plain.and_then(|json| serde_json::from_slice(&json).ok()))
            }
        })
    }
}
