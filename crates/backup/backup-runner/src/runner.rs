//! Reports to the metadata leader, and starts and cancels tasks to match its answer.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

use backup::restore::{Job, Reserve};
use backup_format::BackupId;
use backup_plans::protocol::{Assignment, CheckIn, Finished, Task, TaskId, TaskReport, Work};
use one_way::Site;
use parking_lot::Mutex;
use status::problem::{Code, Problem};
use status::volume_backup::Progress;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep_until, timeout};
use types::VolumeId;

use crate::json_len;
use crate::meter::Meter;
use crate::targets::Stores;

/// The least time between two check-ins that bring nothing new. The leader usually holds a call for longer.
const INTERVAL: Duration = Duration::from_millis(250);

/// How long a check-in may take.
const CHECK_IN_MAX: Duration = Duration::from_secs(20);

/// After this long without an answer, all tasks are canceled: another worker may have them by now. An election takes less.
const CUT_OFF: Duration = Duration::from_secs(60);

/// The results in one check-in stay below this size, unless there is only one. The others wait for the next.
const RESULT_BYTES: usize = 1 << 20;

type TaskResult = Result<Finished, Problem>;

/// The worker. Dropping it cancels its tasks.
pub struct Runner {
    context: Arc<Context>,
    slots: usize,
    has_master_key: bool,
    tasks: BTreeMap<TaskId, Started>,
    running: JoinSet<(TaskId, TaskResult)>,
}

/// What all tasks share.
pub(crate) struct Context {
    pub(crate) site: Site,
    /// The cluster's ID, for manifests.
    pub(crate) cluster: String,
    pub(crate) stores: Stores,
    /// The backups that are being restored.
    pub(crate) in_use: Mutex<Vec<BackupId>>,
    reserve: Reserve,
    plan_locks: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
}

struct Started {
    handle: AbortHandle,
    meter: Arc<Meter>,
    result: Option<TaskResult>,
}

impl Runner {
    /// A worker in the cluster with this ID, which runs about `slots` backups at once.
    pub fn new(site: Site, cluster: String, slots: usize, has_master_key: bool) -> Runner {
        let (stores, in_use, reserve, plan_locks) = Default::default();
        let context = Arc::new(Context { site, cluster, stores, in_use, reserve, plan_locks });
        Runner { context, slots, has_master_key, tasks: BTreeMap::new(), running: JoinSet::new() }
    }

    /// Never returns. `check_in` calls the leader, and returns `None` without an answer. It may be canceled.
    pub async fn run<F: Future<Output = Option<Assignment>>>(&mut self, check_in: impl Fn(CheckIn) -> F) {
        let mut answered = Instant::now();
        loop {
            let (began, report) = (Instant::now(), self.report());
            let answer = tokio::select! {
                answer = timeout(CHECK_IN_MAX, check_in(report)) => answer.ok().flatten(),
                // The leader holds the call, and must hear of a result at once.
                () = self.finish_one() => continue,
            };
            if answer.is_some() {
                answered = Instant::now();
            }
            let assignment = answer.or_else(|| (answered.elapsed() >= CUT_OFF).then(Assignment::default));
            if !assignment.is_some_and(|assignment| self.follow(assignment)) {
                tokio::select! {
                    () = sleep_until(began + INTERVAL) => {}
                    () = self.finish_one() => {}
                }
            }
        }
    }

    /// Cancels all tasks and waits for that. Returns the last report for the leader. Interrupted work resumes from its checkpoints.
    pub async fn stop(mut self) -> CheckIn {
        self.running.shutdown().await;
        CheckIn { is_stopping: true, ..self.report() }
    }

    fn report(&self) -> CheckIn {
        let mut bytes = 0;
        let report = |(id, Started { meter, result, .. }): (&TaskId, &Started)| {
            let result = result.as_ref().filter(|_| bytes < RESULT_BYTES).cloned();
            bytes += result.as_ref().map_or(0, json_len);
            let total_bytes = Some(meter.bytes.total_bytes.load(Relaxed)).filter(|total| *total > 0);
            let progress = Progress { done_bytes: meter.bytes.bytes.load(Relaxed), total_bytes };
            let (wait, waiting) = meter.waiting().unzip();
            let finding = result.as_ref().and_then(|_| meter.finding.lock().clone());
            TaskReport {
                id: id.clone(),
                progress,
                waiting,
                wait,
                has_yielded: meter.has_yielded(),
                finding,
                result,
            }
        };
        let tasks = self.tasks.iter().map(report).collect();
        CheckIn { slots: self.slots, has_master_key: self.has_master_key, is_stopping: false, tasks }
    }

    /// Waits until a task has a result. Canceling this loses none.
    async fn finish_one(&mut self) {
        while let Some(ended) = self.running.join_next().await {
            // The task may have been canceled.
            if let Ok((id, result)) = ended
                && let Some(task) = self.tasks.get_mut(&id)
            {
                task.result = Some(result);
                return;
            }
        }
        std::future::pending().await
    }

    /// Returns whether that has changed the tasks.
    fn follow(&mut self, assignment: Assignment) -> bool {
        let Assignment { keep, start, contended, outdated, in_use, restoring } = assignment;
        let before = self.tasks.len();
        self.tasks.retain(|id, task| {
            let is_kept = keep.contains(id);
            if !is_kept {
                task.handle.abort();
            }
            task.meter.is_contended.store(contended.contains(id), Relaxed);
            task.meter.is_outdated.store(outdated.contains(id), Relaxed);
            is_kept
        });
        let has_changed = self.tasks.len() < before || !start.is_empty();
        *self.context.in_use.lock() = in_use;
        self.context.reserve.set_restoring(restoring.into_iter().map(VolumeId));
        for task in start {
            let (id, context) = (task.id.clone(), Arc::clone(&self.context));
            let meter = Arc::new(Meter::new(Arc::clone(&context.site.clock)));
            let shared = Arc::clone(&meter);
            let handle =
                self.running.spawn(async move { (task.id.clone(), context.execute(task, &shared).await) });
            self.tasks.insert(id, Started { handle, meter, result: None });
        }
        has_changed
    }
}

impl Context {
    async fn execute(&self, Task { targets, work, .. }: Task, meter: &Meter) -> TaskResult {
        let only = || targets.first().ok_or_else(|| Problem::new(Code::NotFound, "the target was removed"));
        match work {
            Work::Survey => self.survey(only()?).await,
            Work::Maintain(work) => self.maintain(&self.open_patiently(only()?, meter).await?, &work).await,
            Work::Backup { plan, request, claims, verification } => {
                let target = self.open_patiently(only()?, meter).await?;
                self.back_up(&target, &plan, request, claims, &verification, meter).await
            }
            Work::Locate { backup, volume } => self.locate(&targets, &backup, volume.as_deref()).await,
            Work::Restore { id, manifest, volume, is_partial } => {
                self.restore(
                    only()?,
                    &manifest,
                    &volume,
                    Job { id, is_partial, reserve: self.reserve.clone() },
                    meter,
                )
                .await
            }
            Work::Operation { operation, plan } => {
                self.operate(&targets, &operation, plan.as_ref(), meter).await
            }
        }
    }

    /// The lock that a plan's backups, its expiry and the deletion of its backups hold.
    pub(crate) fn plan_lock(&self, plan: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.plan_locks.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(plan).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(plan.to_owned(), Arc::downgrade(&lock));
        lock
    }
}
