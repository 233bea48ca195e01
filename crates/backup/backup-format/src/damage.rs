//! Damage reports: sealed objects in which anybody who has met damage records it.
//!
//! They are in the bucket, so a verification or an extraction on another machine reaches the next backup, and a list is true after
//! the loss of the cluster. Reports add up. Only a check of the whole series replaces them, which is how repaired damage is forgotten.

use std::collections::BTreeSet;

use object::{Depth, ObjectError, Version};
use serde::{Deserialize, Serialize};

use crate::bytes::random_u64;
use crate::repository::{Fetched, Source};
use crate::{Error, ManifestName, PackId, Repository, SeriesId};

/// The most bytes of a report, both sealed and as plaintext, and the most packs in one.
const REPORT_MAX: usize = 16 << 20;
const PACKS_MAX: usize = 100_000;

/// The known damage in one series.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Damage {
    /// The packs that were read and are corrupt. Every listing shows those that are missing or archived.
    pub packs: BTreeSet<PackId>,
    /// The backups that cannot be restored in full.
    pub backups: BTreeSet<ManifestName>,
}

impl Damage {
    /// Whether it names nothing.
    pub fn is_empty(&self) -> bool {
        self.packs.is_empty() && self.backups.is_empty()
    }
}

/// The damage reports of one series.
#[derive(Clone, Debug, Default)]
pub struct DamageReports {
    /// What they add up to.
    pub damage: Damage,
    /// All their versions.
    pub listed: Vec<Version>,
}

/// The plaintext of a report.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Content {
    packs: Vec<PackId>,
    backups: Vec<ManifestName>,
    /// The names of reports that no longer count. A lock may prevent their removal.
    replaces: Vec<String>,
}

/// What the names of a series' reports begin with.
pub(crate) fn prefix(series: SeriesId) -> String {
    format!("marks/{series}/damage-")
}

impl Repository {
    /// Reads the damage reports of a series.
    #[border::boxed]
    pub async fn damage_reports(&self, series: SeriesId) -> Result<DamageReports, Error> {
        self.read_reports(self.store().list(&prefix(series), Depth::All).await?.versions).await
    }

    pub(crate) async fn read_reports(&self, mut listed: Vec<Version>) -> Result<DamageReports, Error> {
        listed.sort_by_key(|version| version.uploaded);
        let mut valid = Vec::new();
        for version in &listed {
            if !version.is_delete_marker
                && version.size <= REPORT_MAX as u64
                && let Fetched::Bytes(bytes) = self.get(&Source::of(version), None).await?
                && let Some(json) = self.key().open_within(&version.name, bytes, REPORT_MAX)
                && let Ok(content) = serde_json::from_slice::<Content>(&json)
            {
                valid.push((&version.name, content));
            }
        }
        let replaced: BTreeSet<&String> = valid.iter().flat_map(|(_, content)| &content.replaces).collect();
        let mut damage = Damage::default();
        for (_, content) in valid.iter().filter(|(name, _)| !replaced.contains(name)) {
            damage.packs.extend(&content.packs);
            damage.backups.extend(&content.backups);
        }
        Ok(DamageReports { damage, listed })
    }

    /// The corrupt packs that reads have met in a series since the last call, with the backup that has proved damaged, if one has.
    pub fn take_damage(&self, series: SeriesId, backup: Option<ManifestName>) -> Damage {
        Damage {
            packs: self.corrupt.lock().remove(&series).unwrap_or_default(),
            backups: backup.into_iter().collect(),
        }
    }

    /// The series in which reads have met corrupt, missing or archived packs since [`Repository::take_damage`].
    pub fn damaged_series(&self) -> BTreeSet<SeriesId> {
        self.corrupt.lock().keys().copied().collect()
    }

    /// Reports what [`Repository::take_damage`] returns, in all series.
    #[border::boxed]
    pub async fn report_met_damage(&self, backup: Option<ManifestName>) -> Result<(), Error> {
        let mut all = self.damaged_series();
        all.extend(backup.map(|name| name.id.series));
        for series in all {
            self.report_damage(
                series,
                &self.take_damage(series, backup.filter(|name| name.id.series == series)),
            )
            .await?;
        }
        Ok(())
    }

    /// Adds a report of what is not known yet.
    #[border::boxed]
    pub async fn report_damage(&self, series: SeriesId, found: &Damage) -> Result<(), Error> {
        if found.is_empty() {
            return Ok(());
        }
        let known = self.damage_reports(series).await?.damage;
        let new = Damage { packs: &found.packs - &known.packs, backups: &found.backups - &known.backups };
        if new.is_empty() { Ok(()) } else { self.write_reports(series, &new, &[]).await }
    }

    /// Replaces the reports that were read before a check of the whole series by its result. Later ones stay.
    #[border::boxed]
    pub async fn replace_reports(
        &self,
        series: SeriesId,
        old: &DamageReports,
        found: &Damage,
    ) -> Result<(), Error> {
        if !found.is_empty() {
            if *found == old.damage {
                return Ok(());
            }
            self.write_reports(series, found, &old.listed).await?;
        }
        // The oldest first, so that no report outlasts the one that has replaced it.
        for version in &old.listed {
            match self.store().remove(version).await {
                Err(ObjectError::Denied(_)) if found.is_empty() && !old.damage.is_empty() => {
                    return self.write_reports(series, found, &old.listed).await;
                }
                Err(ObjectError::Denied(_)) => break,
                removed => removed?,
            }
        }
        Ok(())
    }

    async fn write_reports(
        &self,
        series: SeriesId,
        damage: &Damage,
        replaced: &[Version],
    ) -> Result<(), Error> {
        let mut packs = Vec::from_iter(damage.packs.iter().copied());
        let mut contents = Vec::new();
        while packs.len() > PACKS_MAX {
            contents.push(Content { packs: packs.split_off(packs.len() - PACKS_MAX), ..Content::default() });
        }
        let replaces = replaced.iter().map(|version| version.name.clone()).collect();
        contents.push(Content { packs, backups: damage.backups.iter().copied().collect(), replaces });
        for content in contents {
            let name = format!("{}{:016x}", prefix(series), random_u64());
            let json = serde_json::to_vec(&content).expect("it has only text");
            self.store().put(&name, self.key().seal(&name, &json)).await?;
        }
        Ok(())
    }
}
