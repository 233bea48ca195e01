//! What a series consists of: its manifests, their marks, and the packs that they need.

use std::collections::{BTreeMap, BTreeSet};

use backup_format::{Listed, Manifest, ManifestName, Mark, Marks, PackId, PackInfo, SeriesId, Standing};
use object::Version;
use types::Nanos;

use super::retention::{self, Scheduled};
use super::{Live, PARALLEL, Upkeep};
use crate::{Error, ErrorKind};

/// A series at one moment.
pub(super) struct Survey {
    pub(super) series: SeriesId,
    pub(super) now: Nanos,
    /// The manifests that exist. Those that only a request by name has found lack their listing.
    pub(super) present: BTreeMap<ManifestName, Option<Listed>>,
    /// Those that a mark or a later manifest names, but that no longer exist.
    pub(super) gone: BTreeSet<ManifestName>,
    /// Those that were uploaded so recently that their lock cannot have ended. Their marks are not verified.
    pub(super) locked: BTreeSet<ManifestName>,
    pub(super) marks: Marks,
    /// The backup on which the next one builds, and its ancestors.
    pub(super) lineage: BTreeSet<ManifestName>,
    /// The marks for which the bucket had no room.
    pub(super) unwritten: Vec<(ManifestName, Mark)>,
    /// Whether a sweep has removed all of the series.
    pub(super) is_removed: bool,
}

/// The packs that some backups need.
#[derive(Default)]
pub(super) struct Needs {
    pub(super) packs: BTreeMap<PackId, PackInfo>,
    /// The backups whose packs are included.
    covered: BTreeSet<ManifestName>,
}

impl Survey {
    /// The newest backup that a writer may build on.
    pub(super) fn newest(&self) -> Option<ManifestName> {
        let is_withdrawn = |name| self.marks.has(name, Mark::Withdrawn) && self.is_ended(name);
        self.present.keys().rfind(|name| !is_withdrawn(name)).copied()
    }

    pub(super) fn is_ended(&self, name: &ManifestName) -> bool {
        self.marks.standing(name).is_ended()
    }

    /// The backups that are neither expired nor deleted.
    pub(super) fn retained(&self) -> BTreeSet<ManifestName> {
        self.present.keys().filter(|name| !self.is_ended(name)).copied().collect()
    }
}

/// The error for a backup whose manifest or pack list cannot be read, although its packs must stay.
fn unreadable(name: &ManifestName, error: backup_format::Error) -> Error {
    if !error.is_damage() {
        return error.into();
    }
    let id = name.id;
    let why = format!("no space can be freed, because it is unknown what backup {id} needs: {error}");
    Error::new(ErrorKind::Damaged, format!("{why}; delete that backup"))
}

impl Upkeep {
    /// Lists the manifests and reads the marks. With `skips_locked`, it fills [`Survey::locked`].
    pub(super) async fn survey(&self, series: SeriesId, skips_locked: bool) -> Result<Survey, Error> {
        let (now, listed) = (self.clock.now(), self.repository.manifests(Some(series)).await?);
        let is_locked = |listed: &&Listed| skips_locked && self.lock_end(listed.uploaded) > Some(now);
        let locked = listed.iter().filter(is_locked).map(|listed| listed.name).collect();
        let marks = self.repository.marks_trusting(series, &locked).await?;
        let present = listed.into_iter().map(|listed| (listed.name, Some(listed))).collect();
        let (gone, lineage, unwritten) = Default::default();
        let mut survey =
            Survey { series, now, present, gone, locked, marks, lineage, unwritten, is_removed: false };
        for name in survey.marks.backups() {
            self.look_up(&mut survey, name).await?;
        }
        Ok(survey)
    }

    /// Adds the backup `newest` and the ancestors that it names, in case the listing has omitted them.
    pub(super) async fn follow(&self, survey: &mut Survey, newest: &ManifestName) -> Result<(), Error> {
        let manifest = self.repository.manifest(newest).await.map_err(|error| match error {
            backup_format::Error::Missing { .. } => {
                Error::new(ErrorKind::NotFound, format!("backup {} is no longer in the target", newest.id))
            }
            error => unreadable(newest, error),
        })?;
        survey.lineage = manifest.kept.into_iter().filter(|name| name.id.series == survey.series).collect();
        survey.lineage.insert(*newest);
        for name in survey.lineage.clone() {
            self.look_up(survey, name).await?;
        }
        Ok(())
    }

    async fn look_up(&self, survey: &mut Survey, name: ManifestName) -> Result<(), Error> {
        if survey.present.contains_key(&name) || survey.gone.contains(&name) {
            return Ok(());
        }
        if self.exists(&name).await? {
            survey.present.insert(name, None);
        } else {
            survey.gone.insert(name);
        }
        Ok(())
    }

    /// Whether any copy or version of a manifest exists, even a damaged one.
    pub(super) async fn exists(&self, name: &ManifestName) -> Result<bool, Error> {
        match self.repository.manifest(name).await {
            Err(backup_format::Error::Missing { .. }) => Ok(false),
            Err(error @ backup_format::Error::Store(_)) => Err(error.into()),
            _ => Ok(true),
        }
    }

    /// The backups that have no mark yet, and that the schedule no longer keeps. Call [`Upkeep::follow`] first.
    pub(super) async fn beyond_schedule(
        &self,
        survey: &Survey,
        live: &Live<'_>,
    ) -> Result<BTreeSet<ManifestName>, Error> {
        if live.schedule.0.is_empty() {
            return Ok(BTreeSet::new());
        }
        let retained = survey.retained();
        // It is the plan's own unconfirmed backup or that of a second writer, whose schedule may differ.
        let other =
            retained.difference(&survey.lineage).find(|other| other.id.number >= live.newest.id.number);
        if let Some(other) = other {
            tracing::info!(backup = %other.id, "no backup expires while the series has one that the plan does not know");
            return Ok(BTreeSet::new());
        }
        let (retained, mut names, mut scheduled) = (Vec::from_iter(retained), Vec::new(), Vec::new());
        let mut expired = BTreeSet::new();
        for batch in retained.chunks(PARALLEL) {
            for (name, manifest) in self.read_manifests(survey, batch).await? {
                match (manifest, survey.lineage.contains(&name)) {
                    (Ok(manifest), _) if manifest.is_manual => {}
                    (Ok(manifest), true) => {
                        let is_whole = !manifest.is_partial()
                            && !live.damaged.contains(&name)
                            && !survey.marks.is_damaged(&name);
                        names.push(name);
                        scheduled.push(Scheduled { time: name.time, is_whole });
                    }
                    // It has arrived too late, from a writer that has died or was replaced. Nobody has confirmed it.
                    (Ok(_), false) => drop(expired.insert(name)),
                    (Err(error), false) if error.is_damage() => {}
                    (Err(error), _) => return Err(unreadable(&name, error)),
                }
            }
        }
        expired.extend(
            retention::expired(live.schedule, live.calendar, &scheduled).into_iter().map(|at| names[at]),
        );
        expired.retain(|name| name != live.newest && survey.marks.standing(name) == Standing::Ordinary);
        Ok(expired)
    }

    pub(super) async fn read_manifests(
        &self,
        survey: &Survey,
        names: &[ManifestName],
    ) -> Result<BTreeMap<ManifestName, Result<Manifest, backup_format::Error>>, Error> {
        let (mut listed, mut read) = (Vec::new(), BTreeMap::new());
        for name in names {
            match survey.present.get(name) {
                Some(Some(found)) => listed.push(found.clone()),
                _ => drop(read.insert(*name, self.repository.manifest(name).await)),
            }
        }
        for (listed, manifest) in self.repository.read_listed(listed).await? {
            read.insert(listed.name, manifest);
        }
        Ok(read)
    }

    /// Adds the packs of these backups. One that cannot be read is an error if `is_strict`, and is otherwise left out.
    ///
    /// The pack list only grows from one full backup to the next. So of each such run only the newest list is read, and the cost
    /// does not grow with the number of backups.
    pub(super) async fn add_needs(
        &self,
        needs: &mut Needs,
        backups: &BTreeSet<ManifestName>,
        is_strict: bool,
    ) -> Result<(), Error> {
        for name in backups.iter().rev() {
            if needs.covered.contains(name) {
                continue;
            }
            let read = async {
                let manifest = self.repository.manifest(name).await?;
                let list = self.repository.reader(name.id.series).pack_list(&manifest.packs).await?;
                Ok::<_, backup_format::Error>((manifest, list))
            };
            match read.await {
                Ok((Manifest { kept, full, .. }, list)) => {
                    needs.packs.extend(list.iter());
                    needs.covered.extend(kept.into_iter().filter(|earlier| earlier.id.number >= full));
                    needs.covered.insert(*name);
                }
                Err(error) if error.is_damage() && !is_strict => {}
                Err(error) => return Err(unreadable(name, error)),
            }
        }
        Ok(())
    }

    /// The versions and delete markers of each listed pack, oldest first.
    pub(super) async fn packs(&self, series: SeriesId) -> Result<BTreeMap<PackId, Vec<Version>>, Error> {
        Ok(self.repository.packs(series).await?)
    }
}

/// When a pack of an unfinished backup last arrived. `newest` is the last finished one.
pub(super) fn last_unfinished(
    packs: &BTreeMap<PackId, Vec<Version>>,
    newest: Option<ManifestName>,
) -> Option<Nanos> {
    let unfinished = packs.iter().filter(|(pack, _)| is_unfinished(**pack, newest));
    unfinished.flat_map(|(_, versions)| versions).map(|version| version.uploaded).max()
}

pub(super) fn is_unfinished(pack: PackId, newest: Option<ManifestName>) -> bool {
    newest.is_none_or(|newest| pack.number > newest.id.number)
}
