//! Changes of the groups, one at a time.

use namespace::{Command, PlacementChange};
use store::{DeleteError, DiskId};
use tokio::sync::MutexGuard;
use types::{Epoch, Errno, FragmentId, GroupId};

use super::{Driver, DriverError};
use crate::plan::{self, Step};

impl Driver {
    /// Keeps other tasks from changing groups and records.
    pub(crate) async fn lock_changes(&self) -> MutexGuard<'_, ()> {
        self.changing.lock().await
    }

    pub(super) async fn apply_steps(&self, steps: &[Step]) -> Result<(), DriverError> {
        let _changing = self.changing.lock().await;
        self.take(steps).await
    }

    /// Runs the whole plan for disks that have just arrived. Those that arrive while it runs share the next run.
    pub(super) async fn plan_arrival(&self) -> Result<(), DriverError> {
        let arrival = {
            let mut hints = self.hints();
            hints.arrivals += 1;
            hints.arrivals
        };
        let _changing = self.changing.lock().await;
        if self.hints().planned_arrivals < arrival {
            let arrivals = self.hints().arrivals;
            self.take(plan::ALL).await?;
            self.hints().planned_arrivals = arrivals;
        }
        Ok(())
    }

    /// Runs steps of the plan; the caller holds `changing`. A refused command does not stop the others.
    pub(super) async fn take(&self, steps: &[Step]) -> Result<(), DriverError> {
        self.refresh().await?;
        let (mut outcome, mut view) = (Ok(()), self.view());
        for step in steps {
            let commands = match step {
                Step::Join => self.joining(),
                step => plan::commands(&view, *step),
            };
            if commands.is_empty() {
                continue;
            }
            for command in commands {
                match self.run(command).await {
                    Err(refused @ DriverError::Refused(_)) => outcome = outcome.and(Err(refused)),
                    done => done?,
                }
            }
            self.refresh().await?;
            view = self.view();
        }
        outcome
    }

    /// Adds disks that are new, or whose size has changed.
    fn joining(&self) -> Vec<Command> {
        let (state, presence) = (self.state(), self.presence());
        let joins = |disk: DiskId| {
            let bytes = presence.store(disk)?.space().total;
            let known =
                state.disks.binary_search_by_key(&disk.0, |row| row.disk).ok().map(|at| state.disks[at]);
            let is_new = known.is_none_or(|row| !row.retired && row.bytes != bytes);
            is_new.then_some(Command::AddDisk { disk: disk.0, bytes })
        };
        presence.stores().into_keys().filter_map(joins).collect()
    }

    /// Sends a command that changes groups, and schedules a cleanup of the disks that may lose a slot.
    async fn run(&self, command: Command) -> Result<(), DriverError> {
        let state = self.state();
        let successor =
            |id: &GroupId| state.closed.iter().find(|(closed, _)| closed == id).and_then(|(_, next)| *next);
        let loser = match &command {
            Command::ReplaceSlot { group, old, .. } | Command::TakeSlot { group, old, .. } => {
                Some((*group, *old))
            }
            Command::Placement(
                PlacementChange::CloseGroup { group, .. } | PlacementChange::OpenGroup { group },
            ) => successor(group).map(|successor| (*group, successor.disk)),
            Command::Placement(
                PlacementChange::CompleteMove { group, .. } | PlacementChange::Salvage { group, .. },
            ) => {
                let row = state.groups.iter().find(|row| row.id == *group);
                let slot =
                    successor(group).and_then(|successor| row?.slots.get(usize::from(successor.index)));
                slot.map(|slot| (*group, slot.disk))
            }
            _ => None,
        };
        self.send(command.clone()).await?;
        log(&command);
        if let Some((group, disk)) = loser {
            self.hints().lost_slots.push((DiskId(disk), group));
        }
        Ok(())
    }

    /// Runs one command about groups and publishes the result. `false` if the group has changed since the caller saw it.
    pub(crate) async fn try_change(&self, command: Command) -> Result<bool, DriverError> {
        self.try_changes(vec![command]).await?.remove(0)
    }

    /// As [`Driver::try_change`], with an outcome for each command. The groups are read and published once.
    pub(crate) async fn try_changes(
        &self,
        commands: Vec<Command>,
    ) -> Result<Vec<Result<bool, DriverError>>, DriverError> {
        let _changing = self.changing.lock().await;
        let mut outcomes = Vec::new();
        for command in commands {
            outcomes.push(match self.run(command).await {
                Err(DriverError::Refused(Errno::ESTALE | Errno::ENOENT)) => Ok(false),
                Err(refused @ DriverError::Refused(_)) => Err(refused),
                done => Ok(done.map(|()| true)?),
            });
        }
        self.refresh().await?;
        Ok(outcomes)
    }

    /// Schedules a backfill of a complete slot whose disk turned out to lack fragments. Does nothing if the group has
    /// changed.
    pub(crate) async fn refill(&self, group: GroupId, epoch: Epoch, disk: DiskId) -> Result<(), DriverError> {
        let _changing = self.changing.lock().await;
        if self.view().find_group(group).is_some_and(|known| known.epoch == epoch) {
            self.send(Command::SlotAbsent { group, disk: disk.0 }).await?;
            self.take(&[Step::TakeBack]).await?;
        }
        Ok(())
    }

    /// Decommissions a disk for good: other disks take its slots over, as far as there are any that can. `LastCopy` if it
    /// has the only complete copy of something.
    pub async fn retire(&self, disk: DiskId) -> Result<(), DriverError> {
        let _changing = self.changing.lock().await;
        match self.send(Command::RetireDisk { disk: disk.0 }).await {
            Err(DriverError::Refused(Errno::EBUSY)) => return Err(DriverError::LastCopy(disk)),
            Err(DriverError::Refused(Errno::ENOENT)) => return Err(DriverError::NoDisk(disk)),
            done => done?,
        }
        self.take(&[Step::TakeOver]).await
    }

    /// Deletes fragments of slots that the disk does not have in a group. `false`, and nothing is deleted, unless the group
    /// is still at `epoch` and whole.
    pub(crate) async fn delete_strays(
        &self,
        disk: DiskId,
        group: GroupId,
        epoch: Epoch,
        ids: Vec<FragmentId>,
    ) -> Result<bool, DeleteError> {
        // If the disk gets such a slot meanwhile, the fill fences it first, after which it refuses this epoch.
        let is_same =
            self.group(group).is_some_and(|known| known.epoch == epoch && known.held() == known.slots.len());
        let store = self.presence().store(disk);
        match store {
            Some(store) if is_same => store.delete_strays(group, epoch, ids).await.map(|()| true),
            _ => Ok(false),
        }
    }
}

fn log(command: &Command) {
    let id = |disk: &[u8; 16]| DiskId(*disk);
    match command {
        Command::DiskAbsent { disk } => {
            tracing::error!(disk = %id(disk), "the disk is absent or has failed; its placement groups are degraded and writes continue without it");
        }
        Command::SlotAbsent { group, disk } => {
            tracing::error!(%group, disk = %id(disk), "the disk is absent; the placement group is degraded and writes continue without it");
        }
        Command::DiskBack { disk } => {
            tracing::info!(disk = %id(disk), "the disk is back; re-replicating the data it missed");
        }
        Command::ReplaceSlot { group, old, new } | Command::TakeSlot { group, old, new } => {
            tracing::info!(%group, old = %id(old), new = %id(new), "a slot was assigned to another disk");
        }
        Command::Placement(PlacementChange::CloseGroup { group, successor: Some(successor) }) => {
            tracing::info!(%group, slot = successor.index, to = %id(&successor.disk), "moving a slot");
        }
        Command::Placement(PlacementChange::Salvage { group, disk, .. }) => {
            tracing::warn!(%group, disk = %id(disk), "a placement group continues from the copies found on other disks");
        }
        _ => {}
    }
}
