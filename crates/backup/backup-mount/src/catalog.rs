//! The plans of a target and their backups. Finding one plan reads only the series whose labels admit its name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use backup_format::{Error, Label, Listed, Manifest, ManifestName, Name, Repository, SeriesId, Timeline};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use crate::error::Warnings;

/// How many series are read at once.
const PARALLEL: usize = 32;

/// The backups of one plan that have neither expired nor been deleted.
pub(crate) struct History {
    pub(crate) backups: Vec<ManifestName>,
    /// The newest complete one.
    pub(crate) latest: Option<ManifestName>,
}

/// The same for one series. Its times never go back.
struct Series {
    id: SeriesId,
    backups: Vec<ManifestName>,
    /// The times of its first and last backup.
    span: Option<(u64, u64)>,
    latest: Option<(u64, ManifestName)>,
}

impl Series {
    /// Whether both were written at the same time. One cluster writes the series of a plan one after the other.
    fn is_rival_of(&self, other: &Series) -> bool {
        let overlap =
            |((first, last), (began, ended)): ((u64, u64), (u64, u64))| first < ended && last > began;
        self.id != other.id && self.span.zip(other.span).is_some_and(overlap)
    }
}

pub(crate) struct Catalog {
    pub(crate) repository: Repository,
    warnings: Arc<Warnings>,
    labels: OnceCell<BTreeMap<SeriesId, Option<Label>>>,
    /// The plan of each series that was read; `None` if it has no readable manifest.
    plans: Mutex<BTreeMap<SeriesId, Option<String>>>,
}

impl Catalog {
    pub(crate) fn new(repository: Repository, warnings: Arc<Warnings>) -> Catalog {
        Catalog { repository, warnings, labels: OnceCell::new(), plans: Mutex::default() }
    }

    pub(crate) async fn labels(&self) -> Result<&BTreeMap<SeriesId, Option<Label>>, Error> {
        self.labels.get_or_try_init(|| self.repository.labels()).await
    }

    /// The series of each plan. With a name, other plans may be missing or incomplete.
    pub(crate) async fn plans(&self, name: Option<&str>) -> Result<BTreeMap<String, Vec<SeriesId>>, Error> {
        let mut candidates = Vec::new();
        for (series, label) in self.labels().await? {
            let pair = label.as_ref().zip(name);
            if pair.is_none_or(|(label, name)| label.may_have(&self.repository, Name::Plan(name))) {
                candidates.push(*series);
            }
        }
        let mut plans = BTreeMap::<String, Vec<SeriesId>>::new();
        for batch in candidates.chunks(PARALLEL) {
            let mut reads = Vec::new();
            for series in batch {
                reads.push(self.plan_of(*series));
            }
            for (plan, series) in try_join_all(reads).await?.into_iter().zip(batch) {
                if let Some(plan) = plan {
                    plans.entry(plan).or_default().push(*series);
                }
            }
        }
        Ok(plans)
    }

    /// The backups of the plan with these series.
    pub(crate) async fn history(&self, plan: &str, all: &[SeriesId]) -> Result<History, Error> {
        let mut read: Vec<Series> = Vec::new();
        for batch in all.chunks(PARALLEL) {
            let mut reads = Vec::new();
            for series in batch {
                reads.push(self.backups_of(*series));
            }
            read.extend(try_join_all(reads).await?);
        }
        let newest = read.iter().filter(|series| series.latest.is_some()).max_by_key(|series| series.latest);
        let mut latest = newest.and_then(|series| series.latest).map(|(_, name)| name);
        if newest.is_some_and(|newest| read.iter().any(|other| newest.is_rival_of(other))) {
            self.warnings
                .add(format!("several clusters take backups with the plan {plan}, so it has no `latest`"));
            latest = None;
        }
        Ok(History { backups: read.into_iter().flat_map(|series| series.backups).collect(), latest })
    }

    async fn plan_of(&self, series: SeriesId) -> Result<Option<String>, Error> {
        let known = self.plans.lock().get(&series).cloned();
        if let Some(plan) = known {
            return Ok(plan);
        }
        let (mut listed, mut plan) = (self.repository.manifests(Some(series)).await?, None);
        while plan.is_none()
            && let Some(newest) = listed.pop()
        {
            plan = self.read(newest).await?.map(|manifest| manifest.plan);
        }
        self.plans.lock().insert(series, plan.clone());
        Ok(plan)
    }

    async fn backups_of(&self, series: SeriesId) -> Result<Series, Error> {
        let listed = self.repository.manifests(Some(series)).await?;
        // Under a lock, most manifests may have expired, and each has a mark. The newest never expires.
        let trusted: BTreeSet<ManifestName> = listed.iter().rev().skip(1).map(|one| one.name).collect();
        let marks = self.repository.marks_trusting(series, &trusted).await?;
        let (mut timeline, mut kept) = (Timeline::default(), Vec::new());
        for one in listed {
            let time = timeline.place(one.name.time, Some(one.uploaded.unix_secs()));
            if !marks.standing(&one.name).is_ended() {
                kept.push((one, time));
            }
        }
        let backups = kept.iter().map(|(one, _)| one.name).collect();
        let span = kept.first().zip(kept.last()).map(|((_, first), (_, last))| (*first, *last));
        let mut found = Series { id: series, backups, span, latest: None };
        while found.latest.is_none()
            && let Some((one, time)) = kept.pop()
        {
            let name = one.name;
            if marks.is_damaged(&name) {
                self.warnings.add(format!("backup {} is damaged, so it is not `latest`", name.id));
                continue;
            }
            match self.read(one).await? {
                Some(manifest) if manifest.is_partial() => self.warnings.add(format!(
                    "backup {} lacks files that the cluster could not read, so it is not `latest`",
                    name.id
                )),
                manifest => found.latest = manifest.map(|_| (time, name)),
            }
        }
        Ok(found)
    }

    /// `None` if the manifest is gone or cannot be used.
    async fn read(&self, listed: Listed) -> Result<Option<Manifest>, Error> {
        Ok(match self.repository.read_listed(vec![listed]).await?.pop() {
            Some((listed, Err(error))) => {
                self.warnings.add(format!("cannot read backup {}: {error}", listed.name.id));
                None
            }
            read => read.and_then(|(_, manifest)| manifest.ok()),
        })
    }
}
