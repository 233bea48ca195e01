//! The worker's state in the plan's row, and the commands that change it. The metadata service treats that state as opaque bytes.

use std::time::Duration;

use backup_format::{ManifestName, SeriesId};
use meta_client::MetaService;
use namespace::backup_plans::{Action, Member, Plan, PlanAnswer, PlanChange, PlanId, PlanQuery, Point};
use namespace::replication::Page;
use namespace::{Answer, AnswerError, Command, Envelope, Reply, SNAPSHOTS_MAX, SnapshotAnswer};
use one_way::Site;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use types::Errno;

use super::Warning;
use crate::{Error, ErrorKind};

/// The pause while a volume is busy, for example with an incoming replication.
const PAUSE: Duration = Duration::from_millis(250);

/// How long one command waits for a busy volume.
const PATIENCE: Duration = Duration::from_secs(30);

/// The JSON in [`Plan::series`].
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Series {
    pub(super) id: SeriesId,
    /// Why the plan has left its previous series. The first backup reports it.
    pub(super) reason: Option<Warning>,
}

/// The JSON in [`Plan::manifest`]. A note never returns to an earlier value, so it can serve for compare-and-set.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Note {
    /// The newest backup that was uploaded without a conflict.
    pub(super) newest: Option<Backup>,
    /// The work on its successor.
    pub(super) stage: Option<Stage>,
}

/// A manifest, and the ID of the point whose content it has.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Backup {
    pub(super) name: ManifestName,
    pub(super) point: u64,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Stage {
    /// This point is being freed, so no worker may go on with it.
    Abandoning { point: u64 },
    /// The object `checkpoint` has a draft.
    Copying { checkpoint: String },
    /// The object `checkpoint` has the sealed manifest, which may be uploaded already.
    Publishing { backup: Backup, checkpoint: String },
    /// The plan needs a new series. Before that, a manifest may have to be deleted.
    Leaving { withdrawn: Option<ManifestName>, reason: Warning },
}

/// The row as this worker has last read or written it. Its commands fail with `Fenced` if another worker has changed it.
pub(super) struct Row<'a> {
    site: &'a Site,
    id: &'a PlanId,
    pub(super) plan: Plan,
    pub(super) members: Vec<Member>,
    pub(super) series: Option<Series>,
    pub(super) note: Note,
    /// The point that was taken through this value.
    pub(super) own_point: Option<u64>,
}

impl<'a> Row<'a> {
    pub(super) async fn read(site: &'a Site, id: &'a PlanId) -> Result<Row<'a>, Error> {
        let (plan, members) = state(&*site.service, id).await?;
        let (series, note) = (decode(&plan.series)?, decode(&plan.manifest)?.unwrap_or_default());
        Ok(Row { site, id, plan, members, series, note, own_point: None })
    }

    pub(super) fn pending(&self) -> Result<&Point, Error> {
        self.plan.pending.as_ref().ok_or_else(fenced)
    }

    /// The base, if the newest backup has exactly its content.
    pub(super) fn base(&self) -> Option<&Point> {
        self.plan.base.as_ref().filter(|base| self.note.newest.is_some_and(|newest| newest.point == base.id))
    }

    /// The newest backup, if its point has not become the base yet.
    pub(super) fn unconfirmed(&self) -> Option<Backup> {
        self.note.newest.filter(|newest| self.pending().is_ok_and(|pending| pending.id == newest.point))
    }

    /// The number of the next backup.
    pub(super) fn next_number(&self) -> u64 {
        self.note.newest.map_or(1, |newest| newest.name.id.number + 1)
    }

    /// Whether a volume has less data now than at the pending point, when this row was read.
    pub(super) fn has_shrunk(&self) -> bool {
        self.members.iter().any(|one| one.pending.as_ref().is_some_and(|then| one.volume.used < then.used))
    }

    pub(super) async fn start_series(&self, reason: Option<Warning>) -> Result<(), Error> {
        let new = encode(&Series { id: SeriesId::random(), reason });
        self.run(Action::StartSeries { old: self.plan.series.clone(), new }).await
    }

    /// Takes the pending point, unless there is one.
    pub(super) async fn snapshot(&mut self) -> Result<(), Error> {
        let in_use = self.members.iter().filter(|member| !member.volume.is_deleted());
        let volumes: Vec<_> = in_use.map(|member| member.volume.id).collect();
        let is_flushed = self.site.flush_mounts(&volumes).await?;
        self.run(Action::Snapshot { point: one_way::draw(), is_flushed }).await?;
        let (plan, members) = state(&*self.site.service, self.id).await?;
        if (&plan.series, &plan.manifest) != (&self.plan.series, &self.plan.manifest) {
            return Err(fenced());
        }
        (self.plan, self.members) = (plan, members);
        self.own_point = Some(self.pending()?.id);
        Ok(())
    }

    /// Frees the pending point, if there is one. The compare-and-set comes first, so that a replaced worker cannot free a point
    /// that its successor is about to confirm.
    pub(super) async fn abandon(&mut self) -> Result<(), Error> {
        if let Some(point) = self.plan.pending.as_ref().map(|point| point.id) {
            self.enter(Stage::Abandoning { point }).await?;
            self.run(Action::Abandon(point)).await?;
            self.plan.pending = None;
        }
        Ok(())
    }

    pub(super) async fn enter(&mut self, stage: Stage) -> Result<(), Error> {
        self.record(Note { newest: self.note.newest, stage: Some(stage) }).await
    }

    /// Decides to start a new series. The compare-and-set stops a replaced worker that takes its successor for a foreign writer.
    pub(super) async fn leave(
        &mut self,
        withdrawn: Option<ManifestName>,
        reason: Warning,
    ) -> Result<(), Error> {
        self.enter(Stage::Leaving { withdrawn, reason }).await
    }

    pub(super) async fn record(&mut self, note: Note) -> Result<(), Error> {
        // The command must name a point, and a reset has freed both.
        if self.plan.pending.is_none() && self.plan.base.is_none() {
            self.snapshot().await?;
        }
        let point = self.plan.pending.as_ref().or(self.plan.base.as_ref()).ok_or_else(fenced)?.id;
        let (series, old, new) = (self.plan.series.clone(), self.plan.manifest.clone(), encode(&note));
        self.run(Action::Record { series, point, old, new: new.clone() }).await?;
        (self.plan.manifest, self.note) = (new, note);
        Ok(())
    }

    pub(super) async fn confirm(&self, point: u64) -> Result<(), Error> {
        self.run(Action::Confirm { point, manifest: self.plan.manifest.clone() }).await
    }

    async fn run(&self, action: Action) -> Result<(), Error> {
        let Site { service, clock, .. } = self.site;
        let deadline = clock.elapsed() + PATIENCE;
        loop {
            let command = Command::from(PlanChange { plan: self.id.clone(), action: action.clone() });
            let envelope = Envelope { slot: None, command };
            let reply = match envelope.command.is_essential() {
                true => service.call_promised(envelope),
                false => service.call(envelope),
            };
            match reply.await? {
                Reply::Failed(Errno::EAGAIN | Errno::EBUSY) if clock.elapsed() < deadline => {
                    clock.sleep(PAUSE).await
                }
                Reply::Failed(errno) => return Err(explain(errno)),
                Reply::Fenced => return Err(fenced()),
                _ => return Ok(()),
            }
        }
    }
}

pub(super) async fn read_note(service: &dyn MetaService, id: &PlanId) -> Result<Note, Error> {
    Ok(decode(&state(service, id).await?.0.manifest)?.unwrap_or_default())
}

/// The answer to a [`PlanQuery::Export`] or a [`PlanQuery::ExportGap`].
pub(super) async fn export(service: &dyn MetaService, query: PlanQuery) -> Result<Page, Error> {
    match ask(service, query).await? {
        PlanAnswer::Page(page) => Ok(page),
        other => Err(AnswerError::mismatch("a query for an export", &other).into()),
    }
}

async fn state(service: &dyn MetaService, id: &PlanId) -> Result<(Plan, Vec<Member>), Error> {
    match ask(service, PlanQuery::State(id.clone())).await? {
        PlanAnswer::State(plan, members) => Ok((*plan, members)),
        other => Err(AnswerError::mismatch("a query for a backup plan", &other).into()),
    }
}

async fn ask(service: &dyn MetaService, query: PlanQuery) -> Result<PlanAnswer, Error> {
    match service.read(query.into()).await? {
        Answer::Snapshots(SnapshotAnswer::BackupPlan(answer)) => Ok(answer),
        Answer::Failed(errno) => Err(explain(errno)),
        other => Err(other.unexpected("a query for a backup plan").into()),
    }
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all keys are strings")
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<Option<T>, Error> {
    (!bytes.is_empty()).then(|| serde_json::from_slice(bytes)).transpose().map_err(|error| {
        let why =
            format!("cannot read the plan's state ({error}); upgrade Holdfast, or create the plan again");
        Error::new(ErrorKind::Refused, why)
    })
}

pub(super) fn fenced() -> Error {
    Error::new(ErrorKind::Fenced, "the plan was reset or changed, or another worker has taken it over")
}

fn explain(errno: Errno) -> Error {
    match errno {
        Errno::ESTALE => fenced(),
        Errno::ENOENT => {
            Error::new(ErrorKind::NotFound, "the plan does not exist, or all its volumes are deleted")
        }
        Errno::ENODATA => Error::new(ErrorKind::NotFound, "all volumes of the plan are in the trash"),
        Errno::EAGAIN | Errno::EBUSY => Error::new(
            ErrorKind::Unavailable,
            "a volume is being rolled back or restored, or is receiving a replication; the backup waits until that ends; \
             if the transfers never pause, lengthen the replication's objective, or back up its primary",
        ),
        Errno::EMLINK => Error::new(
            ErrorKind::NoSpace,
            format!("a volume has reached the limit of {SNAPSHOTS_MAX} snapshots; delete some"),
        ),
        errno => {
            Error::new(ErrorKind::Unavailable, format!("the metadata service refused the request: {errno}"))
        }
    }
}

pub(super) async fn read_unfinished_series(
    service: &dyn MetaService,
    id: &PlanId,
) -> Result<Option<SeriesId>, Error> {
    let (plan, _) = state(service, id).await?;
    let has_backup = decode::<Note>(&plan.manifest)?.is_some_and(|note| note.newest.is_some());
    Ok(decode::<Series>(&plan.series)?.map(|series| series.id).filter(|_| !has_backup))
}
