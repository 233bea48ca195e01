//! The requests, and the results of tasks, which change the records.
//!
//! | module | has |
//! |---|---|
//! | `targets`, `plans`, `restores` | the requests about each, and the results of their tasks |
//! | `operations` | the operations that callers wait for |
//! | `findings` | the damage and the deletions that anybody has seen in a target |
//! | `background` | what the leader does without a request |

mod background;
mod findings;
mod operations;
mod plans;
mod restores;
mod targets;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use clock::Clock;
use meta_client::MetaService;
use parking_lot::Mutex;
use placement::{Driver, DriverError};
use status::admin::AdminAnswer;
use status::problem::{Code, Problem};
use status::volume_backup::{
    Coverage, VolumeBackupAnswer as Answer, VolumeBackupRequest as Request, VolumeBackupsReport,
};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use types::Feature;
use volumes::InstallationInfo;

use crate::protocol::{Assignment, CheckIn};
use crate::records::{Record, Records};
use crate::state::{State, Time};
use crate::unavailable;

/// How long a change waits for earlier ones. This bounds the queue.
const TURN_MAX: Duration = Duration::from_secs(15);

/// How long a step waits for a metadata partition. Other changes wait meanwhile.
const STEP_MAX: Duration = Duration::from_secs(10);

/// How long a check-in is held while there is nothing new for the worker.
const CHECK_IN_HOLD: Duration = Duration::from_secs(1);

/// The volume backups of an installation, for one leadership.
pub struct Registry {
    service: Arc<dyn MetaService>,
    driver: Arc<Driver>,
    clock: Arc<dyn Clock>,
    installation: InstallationInfo,
    /// When it was created, by [`Clock::elapsed`].
    began: Duration,
    /// Held while records are checked and changed.
    turn: tokio::sync::Mutex<()>,
    state: Mutex<State>,
    /// Wakes all that wait for a change of the state.
    changes: watch::Sender<()>,
}

impl Registry {
    /// Reads the records. `service` must be the one that mounts use, for all partitions. The caller must poll [`Registry::run`].
    pub fn new(
        service: Arc<dyn MetaService>,
        driver: Arc<Driver>,
        installation: InstallationInfo,
        clock: Arc<dyn Clock>,
    ) -> Arc<Registry> {
        Arc::new(Registry {
            state: Mutex::new(State::new(Records::load(&driver), driver.is_drill())),
            began: clock.elapsed(),
            turn: tokio::sync::Mutex::default(),
            changes: watch::Sender::new(()),
            service,
            driver,
            clock,
            installation,
        })
    }

    /// Carries out a request of the user `by`. A change is durable on return. `is_kubernetes` is true if an operator or a CSI driver
    /// manages the volumes.
    #[border::boxed]
    pub async fn handle(&self, by: &str, request: Request, is_kubernetes: bool) -> AdminAnswer {
        let answer = match request {
            Request::Status => Ok(Answer::Status(self.state.lock().report(self.now()))),
            Request::PutTarget { spec, replace } => self.put_target(by, *spec, replace).await,
            Request::RemoveTarget { name } => self.remove_target(by, &name).await,
            Request::PutPlan { spec, replace } => self.put_plan(by, spec, replace).await,
            Request::Plan { name, change } => self.change_plan(by, &name, change).await,
            Request::Restore(spec) => self.start_restore(by, spec, is_kubernetes).await,
            Request::ShowRestore { name } => self.show_restore(&name),
            Request::CancelRestore { name } => self.cancel_restore(by, &name).await,
            Request::CheckSeries { target, series } => self.check_series(&target, &series).await,
            Request::Run { id, operation } => self.run_operation(by, id, operation).await,
        };
        answer.map_or_else(
            |problem| AdminAnswer::coded(problem.code, problem.message),
            AdminAnswer::VolumeBackup,
        )
    }

    /// Answers the call of the worker on `node`, as soon as there is something new for it, or after a second.
    #[border::boxed]
    pub async fn check_in(&self, node: &str, report: CheckIn) -> Assignment {
        let reported: Vec<_> = report.tasks.iter().map(|task| task.id.clone()).collect();
        let (is_last, deadline) = (report.is_stopping, Instant::now() + CHECK_IN_HOLD);
        let has_news = report.tasks.iter().any(|task| task.result.is_some());
        let was_active = self.state.lock().active_worker(self.now()).is_some();
        self.state.lock().check_in(node, report, self.now());
        if has_news || is_last || !was_active {
            self.changes.send_replace(());
        }
        let mut changes = self.changes.subscribe();
        loop {
            let assignment = self.state.lock().assign(node, &reported, self.now());
            let is_new = !assignment.start.is_empty() || assignment.keep.len() < reported.len();
            if is_new || is_last || timeout_at(deadline, changes.changed()).await.is_err() {
                return assignment;
            }
        }
    }

    /// Its part of the status document, unless there is no target, and the problems that belong in that document's own list.
    pub fn report(&self) -> (Option<VolumeBackupsReport>, Vec<Problem>) {
        let (state, now) = (self.state.lock(), self.now());
        let report = state.report(now);
        let problems = state.problems(&report, now);
        (Some(report).filter(|report| !report.targets.is_empty()), problems)
    }

    /// The plans of each volume that has any, by its ID.
    pub fn coverage(&self) -> BTreeMap<u32, Coverage> {
        self.state.lock().coverage(self.now())
    }

    fn now(&self) -> Time {
        let millis = self.clock.now().0.max(0).unsigned_abs() / 1_000_000;
        Time { millis, elapsed: self.clock.elapsed().saturating_sub(self.began) }
    }

    fn number(&self) -> u64 {
        self.state.lock().number(self.now())
    }

    /// Changes the state, and wakes all that wait for that.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.state.lock());
        self.changes.send_replace(());
        result
    }

    fn get<R: Record + Clone>(&self, name: &str) -> Option<R> {
        R::table(&mut self.state.lock().records).get(name).cloned()
    }

    /// Stores a record durably. The caller has the turn.
    async fn put<R: Record>(&self, name: &str, record: R) -> Result<(), Problem> {
        self.put_and(name, record, |_| ()).await
    }

    /// The same, with a further change of the state that takes effect at the same instant.
    async fn put_and<R: Record>(
        &self,
        name: &str,
        record: R,
        also: impl FnOnce(&mut State),
    ) -> Result<(), Problem> {
        self.driver.put_record(&format!("{}{name}", R::PREFIX), &record).await.map_err(unavailable)?;
        self.update(|state| {
            R::table(&mut state.records).insert(name.to_owned(), record);
            also(state);
        });
        Ok(())
    }

    /// Deletes a record durably, and ends its task. The caller has the turn.
    async fn delete<R: Record>(&self, name: &str) -> Result<(), Problem> {
        self.driver.delete_record(&format!("{}{name}", R::PREFIX)).await.map_err(unavailable)?;
        self.update(|state| {
            R::table(&mut state.records).remove(name);
            state.restart(&R::subject(name.to_owned()));
        });
        Ok(())
    }

    async fn turn(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, Problem> {
        let turn = timeout(TURN_MAX, self.turn.lock()).await;
        turn.map_err(|_| unavailable("other changes of volume backups are in progress; try again"))
    }

    /// Fails below the feature level of volume backups. One machine raises its level.
    async fn require_level(&self) -> Result<(), Problem> {
        match self.driver.require(Feature::VolumeBackups).await {
            Err(DriverError::LevelTooLow) => Err(Problem::new(
                Code::UpgradeUnfinished,
                "volume backups need feature level 2; upgrade all processes first (`holdfast status` shows what is missing)",
            )),
            result => result.map_err(unavailable),
        }
    }

    /// Fails below the feature level of these settings, which an older leader would drop. One machine raises its level.
    async fn require_calendars(&self, are_used: bool) -> Result<(), Problem> {
        if !are_used {
            return Ok(());
        }
        match self.driver.require(Feature::BackupCalendars).await {
            Err(DriverError::LevelTooLow) => Err(Problem::new(
                Code::UpgradeUnfinished,
                "a time, a time zone, an end and a bandwidth need feature level 3; finish the upgrade first (`holdfast status` shows what is missing)",
            )),
            result => result.map_err(unavailable),
        }
    }

    /// Fails if no worker runs. A new leader first gives the worker time to find it.
    async fn require_worker(&self) -> Result<(), Problem> {
        let (mut changes, deadline) = (self.changes.subscribe(), Instant::now() + operations::HOLD);
        while self.state.lock().active_worker(self.now()).is_none() {
            if self.state.lock().lacks_worker(self.now()) {
                return Err(self.state.lock().no_worker());
            }
            if timeout_at(deadline, changes.changed()).await.is_err() {
                return Err(unavailable(
                    "the metadata leader is new, and has not heard from the backup worker yet; try again",
                ));
            }
        }
        Ok(())
    }
}

/// Bounds a step that needs a volume's partition, which may be down. The step must be safe to repeat.
async fn step<T>(step: impl Future<Output = Result<T, Problem>>) -> Result<T, Problem> {
    let late = |_| Err(unavailable("a metadata partition does not respond; see `holdfast status`"));
    timeout(STEP_MAX, step).await.unwrap_or_else(late)
}

fn not_found(kind: &str, name: &str, command: &str) -> Problem {
    Problem::new(Code::NotFound, format!("{kind} {name} does not exist; see `holdfast backup {command}`"))
}
