use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use backup_format::{BackupId, ManifestName, SeriesId};
use status::problem::Code;
use status::volume_backup::{LastBackup, PlanReport, PlanSpec, PlanState, Progress, TargetSpec};

use super::{SILENT, State, Time};
use crate::protocol::{Assignment, CheckIn, Maintenance, Subject, Taken, TaskId, TaskReport, Wait, Work};
use crate::records::{PlanRecord, SeriesRecord, TargetRecord, series_name};

const HOUR: u64 = 3_600;
const START: u64 = 2_400 * HOUR;
const SLOTS: usize = 4;

fn at(seconds: u64) -> Time {
    Time { millis: (START + seconds) * 1_000, elapsed: Duration::from_secs(seconds) }
}

/// Tested targets with so many hourly plans each, which are named `TARGET-NUMBER`.
fn cluster(targets: &[(&str, u32)]) -> State {
    let mut state = State::default();
    for (target, plans) in targets {
        let spec = TargetSpec { name: (*target).into(), ..TargetSpec::default() };
        let record =
            TargetRecord { spec, surveyed: Some(START), is_writable: true, ..TargetRecord::default() };
        state.records.targets.insert((*target).into(), record);
        for number in 0..*plans {
            let spec = PlanSpec {
                name: format!("{target}-{number}"),
                target: (*target).into(),
                volumes: vec![format!("v{number}")],
                schedule: "1h:2".into(),
                ..PlanSpec::default()
            };
            let plan = PlanRecord { spec, volume_ids: vec![number], since: START, ..PlanRecord::default() };
            state.records.plans.insert(plan.spec.name.clone(), plan);
        }
    }
    state
}

fn check_in(state: &mut State, node: &str, tasks: &[TaskId], now: Time) -> Assignment {
    let report = |id: &TaskId| TaskReport {
        id: id.clone(),
        progress: Progress::default(),
        waiting: None,
        wait: None,
        has_yielded: false,
        finding: None,
        result: None,
    };
    state.check_in(
        node,
        CheckIn { slots: SLOTS, tasks: tasks.iter().map(report).collect(), ..CheckIn::default() },
        now,
    );
    state.assign(node, tasks, now)
}

fn ids(assignment: Assignment) -> Vec<TaskId> {
    assignment.keep.into_iter().chain(assignment.start.into_iter().map(|task| task.id)).collect()
}

fn plan<'a>(state: &'a mut State, name: &str) -> &'a mut PlanRecord {
    state.records.plans.get_mut(name).expect("the plan")
}

/// Records a complete backup, and returns its name.
fn complete(state: &mut State, name: &str, now: Time) -> ManifestName {
    let id = BackupId { series: SeriesId(7), number: now.secs() };
    let backup = LastBackup { id: id.to_string(), taken: now.secs(), ..LastBackup::default() };
    let taken = Taken { backup, series: id.series, ..Taken::default() };
    plan(state, name).note(&taken, now.secs(), now.secs());
    state.restart(&Subject::Plan(name.into()));
    ManifestName { id, time: now.secs(), hash: [0; 32] }
}

fn codes(state: &State, now: Time) -> Vec<Code> {
    state.problems(&state.report(now), now).iter().map(|problem| problem.code).collect()
}

#[test]
fn targets_whose_tasks_hang_or_fail_delay_no_other_and_the_tasks_stay_bounded() {
    // More unreachable targets than there are slots. The tasks of the first never end, and those of the others fail.
    let dead: Vec<String> = (0..10).map(|number| format!("dead{number}")).collect();
    let targets: Vec<_> = dead.iter().map(|name| (name.as_str(), 5)).chain([("good", 40)]).collect();
    let (mut state, mut tasks, mut taken) = (cluster(&targets), Vec::new(), BTreeMap::<String, u32>::new());
    for now in (0..100).map(at) {
        tasks = ids(check_in(&mut state, "a", &tasks, now));
        assert!(tasks.len() <= 2 * SLOTS, "{tasks:?}");
        for TaskId { subject, .. } in &tasks {
            let Subject::Plan(name) = subject else { panic!("{subject:?}") };
            if name.starts_with("good") {
                complete(&mut state, name, now);
                *taken.entry(name.clone()).or_default() += 1;
            } else if !name.starts_with("dead0") {
                state.running.remove(subject);
                state.fail(subject.clone(), "timed out", now);
            }
        }
    }
    assert_eq!(taken.into_values().collect::<Vec<_>>(), [1; 40]);
}

/// Makes a running task wait.
fn stall(state: &mut State, subject: &Subject, wait: Wait) {
    let running = state.running.get_mut(subject).expect("it runs");
    (running.wait, running.waiting) = (Some(wait), Some("it waits".into()));
}

#[test]
fn backups_that_wait_for_a_node_or_take_days_leave_the_others_their_turns() {
    for wait in [Some(Wait::Cluster), None] {
        // Only the last plan ever finishes.
        let (mut state, mut tasks, mut starts) =
            (cluster(&[("t", 9)]), Vec::new(), BTreeMap::<_, u32>::new());
        state.offline_nodes.insert("a1".into());
        let mut taken = Vec::new();
        for second in (0..3 * HOUR).step_by(60) {
            let assignment = check_in(&mut state, "a", &tasks, at(second));
            assignment.start.iter().for_each(|task| *starts.entry(task.id.subject.clone()).or_default() += 1);
            let contended = assignment.contended.clone();
            tasks = ids(assignment);
            assert!(tasks.len() <= SLOTS);
            for id in &tasks {
                if id.subject == Subject::Plan("t-8".into()) {
                    taken.push(complete(&mut state, "t-8", at(second)).time - START);
                } else if contended.contains(id) {
                    wait.into_iter().for_each(|wait| stall(&mut state, &id.subject, wait));
                    state.requeue(id.subject.clone(), at(second));
                }
            }
        }
        assert!(taken.len() == 3 && taken.iter().all(|time| time % HOUR <= 120), "{taken:?}");
        assert_eq!(starts.values().filter(|count| **count > 20).count(), 8, "{starts:?}");
        let is_paused = |plan: &&PlanReport| plan.progress.is_none() && plan.spec.name != "t-8";
        let report = state.report(at(3 * HOUR - 60));
        let paused = report.plans.iter().find(is_paused).expect("eight plans share four slots");
        let expected =
            if wait.is_some() { "node a1 is offline, and it waits" } else { "it has had its turn" };
        assert!(paused.message.as_ref().is_some_and(|message| message.starts_with(expected)), "{paused:?}");
        assert_eq!(paused.state, PlanState::Waiting);
    }
}

#[test]
fn backups_that_wait_for_their_target_keep_their_work_and_leave_their_slots_to_other_targets() {
    let mut state = cluster(&[("down", 9), ("up", 9)]);
    state.records.targets.get_mut("up").expect("the target").is_writable = false;
    let tasks = ids(check_in(&mut state, "a", &[], at(0)));
    tasks.iter().for_each(|id| stall(&mut state, &id.subject, Wait::Target));
    let Assignment { start, contended, .. } = state.assign("a", &tasks, at(1));
    assert!(start.is_empty() && contended.is_empty());
    state.records.targets.get_mut("up").expect("the target").is_writable = true;
    let start = state.assign("a", &tasks, at(2)).start;
    assert_eq!(Vec::from_iter(start.iter().map(|task| task.targets[0].name.as_str())), ["up"; SLOTS]);
}

#[test]
fn a_harmful_rule_and_deleted_objects_put_a_target_at_risk() {
    let changes: [fn(&mut TargetRecord); 2] = [
        |target| target.danger = Some("a rule".into()),
        |target| target.tampering = Some("a deletion".into()),
    ];
    for change in changes {
        let mut state = cluster(&[("t", 1)]);
        change(state.records.targets.get_mut("t").expect("the target"));
        assert_eq!(check_in(&mut state, "a", &[], at(0)).start.len(), 1, "backups go on");
        assert_eq!(codes(&state, at(0)), [Code::VolumeBackupAtRisk]);
    }
}

#[test]
fn a_manual_backup_starts_although_scheduled_ones_fill_the_slots() {
    let mut state = cluster(&[("t", 9)]);
    let tasks = ids(check_in(&mut state, "a", &[], at(0)));
    assert_eq!(tasks.len(), SLOTS);
    let manual = plan(&mut state, "t-8");
    (manual.spec.paused, manual.manual.requested) = (true, 5);
    let Assignment { keep, start, .. } = check_in(&mut state, "a", &tasks, at(1));
    assert_eq!((keep, start.len()), (tasks, 1));
    assert!(matches!(&start[0].work, Work::Backup { plan, request: Some(5), .. } if plan.schedule == "none"));
}

#[test]
fn a_failed_backup_is_repeated_after_growing_pauses() {
    let (mut state, mut attempts) = (cluster(&[("t", 1)]), Vec::new());
    for second in 0..20 {
        for TaskId { subject, .. } in ids(check_in(&mut state, "a", &[], at(second))) {
            attempts.push(second);
            state.running.remove(&subject);
            state.fail(subject, "no\nroom", at(second));
        }
    }
    assert_eq!(attempts, [0, 1, 3, 7, 15]);
    let plan = state.report(at(20)).plans.remove(0);
    assert_eq!((plan.state, plan.message.as_deref()), (PlanState::Failing, Some("no room")));
}

#[test]
fn a_restarted_worker_gets_its_tasks_again_and_a_second_one_waits_for_silence() {
    let mut state = cluster(&[("t", 2)]);
    let tasks = ids(check_in(&mut state, "a", &[], at(0)));
    assert_eq!(ids(check_in(&mut state, "a", &[], at(1))), tasks);
    assert_eq!(ids(check_in(&mut state, "b", &[], at(2))), []);
    let later = at(1 + SILENT.as_secs());
    assert_eq!(check_in(&mut state, "b", &[], later).start.len(), 2);
    assert_eq!(ids(check_in(&mut state, "a", &tasks, later)), []);
}

#[test]
fn a_new_leader_lets_tasks_continue_unless_their_settings_have_changed() {
    let mut old = cluster(&[("t", 3), ("u", 1)]);
    let tasks = ids(check_in(&mut old, "a", &[], at(0)));
    old.records.plans.remove("t-1");
    plan(&mut old, "t-2").changed = at(1).millis;
    old.records.targets.get_mut("u").expect("the target").changed = at(1).millis;
    let Assignment { keep, start, .. } = check_in(&mut State::new(old.records, false), "a", &tasks, at(2));
    let started: Vec<_> = start.into_iter().map(|task| task.id.subject).collect();
    assert_eq!(keep, tasks[..1]);
    assert_eq!(started, ["t-2", "u-0"].map(|name| Subject::Plan(name.into())));
}

#[test]
fn the_leader_reports_an_overdue_plan_without_a_worker_until_its_volume_is_deleted() {
    let mut state = cluster(&[("t", 1)]);
    complete(&mut state, "t-0", at(0));
    assert_eq!(
        codes(&state, at(1)),
        [],
        "a new leader waits for the worker, and a missing lock is only a warning"
    );
    assert_eq!(state.report(at(1)).targets[0].problems[0].code, Code::VolumeBackupUnlocked);
    assert_eq!(codes(&state, at(2 * HOUR)), [Code::NoBackupWorker]);
    let late = at(2 * HOUR + 1);
    assert_eq!(codes(&state, late), [Code::NoBackupWorker, Code::VolumeBackupOverdue]);
    assert!(state.coverage(late)[&0].overdue);
    state.volumes.insert(0, None);
    assert_eq!(ids(check_in(&mut state, "a", &[], late)), []);
    assert_eq!((codes(&state, late), state.report(late).plans[0].state), (vec![], PlanState::Stopped));
}

#[test]
fn a_damaged_newest_backup_is_replaced_at_once_and_the_target_stays_at_risk() {
    let mut state = cluster(&[("t", 1)]);
    let damaged = complete(&mut state, "t-0", at(0));
    let mut series = SeriesRecord { maintained: START, ..SeriesRecord::default() };
    series.verification.damaged_backups.push(damaged);
    state.records.series.insert(series_name("t", damaged.id.series), series);
    assert!(state.report(at(1)).plans[0].at_risk.is_some());
    assert_eq!(check_in(&mut state, "a", &[], at(1)).start.len(), 1);
    complete(&mut state, "t-0", at(2));
    assert_eq!(ids(check_in(&mut state, "a", &[], at(3))), []);
    assert_eq!(
        (state.report(at(3)).plans.remove(0).at_risk, codes(&state, at(3))),
        (None, vec![Code::VolumeBackupAtRisk])
    );
}

#[test]
fn the_locks_of_an_abandoned_series_are_renewed_before_they_count_as_lapsing() {
    let mut state = cluster(&[("t", 0)]);
    let target = state.records.targets.get_mut("t").expect("the target");
    (target.spec.lock_seconds, target.locked_until) = (Some(HOUR), Some(2 * START));
    let series =
        SeriesRecord { maintained: START, locked_until: Some(START + 2 * HOUR), ..SeriesRecord::default() };
    state.records.series.insert(series_name("t", SeriesId(7)), series);
    assert_eq!(ids(check_in(&mut state, "a", &[], at(1))), []);
    let start = check_in(&mut state, "a", &[], at(HOUR)).start;
    assert!(matches!(
        start[0].work,
        Work::Maintain(Maintenance { plan: None, renews: true, is_daily: false, .. })
    ));
    assert_eq!(
        (codes(&state, at(HOUR)), codes(&state, at(HOUR + 1))),
        (vec![], vec![Code::VolumeBackupAtRisk])
    );
    let target = state.records.targets.get_mut("t").expect("the target");
    (target.spec.lock_seconds, target.changed) = (Some(24 * HOUR), at(HOUR).millis);
    let is_at_risk = |seconds| state.report(at(seconds)).targets[0].is_at_risk();
    assert_eq!([HOUR + 1, 2 * HOUR].map(is_at_risk), [false, true], "the lock was lengthened");
}

#[test]
fn a_drill_only_reads_the_targets() {
    let mut state = State::new(cluster(&[("t", 1)]).records, true);
    state.records.series.insert(series_name("t", SeriesId(7)), SeriesRecord::default());
    let later = at(48 * HOUR);
    let start = check_in(&mut state, "a", &[], later).start;
    assert!(matches!(&start[..], [task] if matches!(task.work, Work::Survey) && task.targets[0].read_only));
    assert_eq!(codes(&state, later), []);
}

#[test]
fn a_shortened_lock_is_renewed_in_time_for_the_objects_that_are_written_with_it() {
    let (mut state, name) = (cluster(&[("t", 0)]), series_name("t", SeriesId(7)));
    state.records.targets.get_mut("t").expect("the target").spec.lock_seconds = Some(HOUR);
    let mut series = SeriesRecord { locked_until: Some(START + 48 * HOUR), ..SeriesRecord::default() };
    series.change_lock(Some(HOUR), START);
    state.records.series.insert(name.clone(), series.clone());
    assert_eq!([0, HOUR].map(|seconds| state.series_work(&name, at(seconds)).0), [false, true]);
    series.change_lock(Some(24 * HOUR), START);
    assert_eq!(series.locked_until, Some(START + 2 * HOUR), "a longer lock extends nothing by itself");
}

#[test]
fn a_deleted_backup_does_not_keep_its_plan_from_being_overdue() {
    let (mut state, now) = (cluster(&[("t", 1)]), at(3 * HOUR));
    let old = complete(&mut state, "t-0", at(0));
    let remaining = plan(&mut state, "t-0").last_complete.clone();
    let new = complete(&mut state, "t-0", now);
    assert!(!plan(&mut state, "t-0").note_deletion(&old.id.to_string(), None));
    assert!(!state.report(now).plans[0].overdue);
    assert!(plan(&mut state, "t-0").note_deletion(&new.id.to_string(), remaining.clone()));
    let report = state.report(now).plans.remove(0);
    assert_eq!((report.overdue, report.last_complete), (true, remaining));
}

#[test]
fn a_target_is_tested_again_soon_while_a_backup_to_it_fails() {
    let mut state = cluster(&[("t", 1), ("u", 1)]);
    state.fail(Subject::Plan("t-0".into()), "unreachable", at(0));
    let is_due = |name: &str, seconds: u64| state.needs_survey(&state.records.targets[name], START + seconds);
    assert_eq!([is_due("t", 299), is_due("t", 300), is_due("u", 300)], [false, true, false]);
}

#[test]
fn the_advice_without_a_worker_fits_the_installation() {
    let mut state = cluster(&[("t", 1)]);
    for (owner, advice) in [(None, "`holdfast replicator`"), (Some("Cluster/holdfast"), "kubectl")] {
        state.records.targets.get_mut("t").expect("the target").spec.owner = owner.map(str::to_owned);
        let message = state.no_worker().message;
        assert!(message.contains(advice), "{message}");
        assert_eq!(state.report(at(2 * HOUR)).plans[0].message, Some(message));
    }
}

#[test]
fn a_first_backup_that_has_stalled_does_not_rely_on_the_renewals_before_its_end() {
    let mut state = cluster(&[("t", 1)]);
    state.records.targets.get_mut("t").expect("the target").spec.lock_seconds = Some(HOUR);
    let (series, backup) = (SeriesId(7), LastBackup { taken: START, ..LastBackup::default() });
    let taken = Taken { backup, series, is_resumed: true, ..Taken::default() };
    let locked_until = |state: &State| state.records.locked_until_with(&state.records.plans["t-0"], &taken);
    assert_eq!(locked_until(&state), Some(START + 2 * HOUR));
    let renewed = SeriesRecord { locked_until: Some(START + 9 * HOUR), ..SeriesRecord::default() };
    state.records.series.insert(series_name("t", series), renewed);
    assert_eq!(locked_until(&state), Some(START + 2 * HOUR), "a survey has found its packs");
    complete(&mut state, "t-0", at(0));
    assert_eq!(locked_until(&state), Some(START + 9 * HOUR), "renewals include the packs of later backups");
}

#[test]
fn a_renewal_includes_a_first_backup_for_as_long_as_a_plan_may_be_taking_it() {
    let (mut state, name) = (cluster(&[("t", 0)]), series_name("t", SeriesId(7)));
    state.records.targets.get_mut("t").expect("the target").spec.lock_seconds = Some(HOUR);
    state.records.series.insert(name.clone(), SeriesRecord::default());
    let (none, begun) = (BTreeSet::new(), BTreeSet::from([name.clone()]));
    for (found, is_complete, expected) in
        [(&none, false, false), (&begun, false, true), (&none, false, true), (&none, true, false)]
    {
        for (name, is_begun) in state.records.first_backup_changes("t", found, is_complete) {
            state.records.series.get_mut(&name).expect("the series").is_begun = is_begun;
        }
        let task = state.task(TaskId { subject: Subject::Series(name.clone()), number: 1 }, at(0));
        let Some(Work::Maintain(work)) = task.map(|task| task.work) else { panic!("no renewal") };
        assert_eq!((work.renews, work.is_begun), (true, expected));
    }
}

#[test]
fn a_target_reports_the_namespaces_with_most_series() {
    let mut state = cluster(&[("vault", 0), ("other", 0)]);
    for number in 0..30 {
        let namespace = (number > 0).then(|| format!("team-{}", number.min(20)));
        let series = SeriesRecord { namespace, ..SeriesRecord::default() };
        state.records.series.insert(series_name("vault", SeriesId(number)), series);
    }
    let report = |name: &str| state.target_report(&state.records.targets[name], at(0));
    let (vault, other) = (report("vault"), report("other"));
    assert_eq!((vault.series, vault.series_by_namespace.len(), other.series), (30, 16, 0));
    let most = &vault.series_by_namespace[0];
    assert_eq!((most.namespace.as_str(), most.series), ("team-20", 10));
}
