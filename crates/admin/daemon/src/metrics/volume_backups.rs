//! Metrics of volume backups: their plans, targets and restores.

use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use status::volume_backup::{
    PlanReport, PlanState, RestoreState, TargetReport, TargetState, VolumeBackupsReport,
};

use super::{Gauges, Labels};

/// A metric's name, its help text and its value.
type Figure<T> = (&'static str, &'static str, fn(&T) -> Option<u64>);

const OF_PLANS: [Figure<PlanReport>; 7] = [
    ("overdue", "1 if the plan has no complete backup from the last two intervals", |plan| {
        Some(plan.overdue.into())
    }),
    (
        "at_risk",
        "1 if the plan's newest backup is damaged or partial, or its locks are not renewed",
        |plan| Some(plan.at_risk.is_some().into()),
    ),
    ("failing", "1 if the plan's last attempt has failed; its status has the reason", |plan| {
        Some((plan.state == PlanState::Failing).into())
    }),
    ("paused", "1 if the plan is paused", |plan| Some(plan.spec.paused.into())),
    (
        "last_success_timestamp_seconds",
        "When the newest complete backup was taken; absent before the first",
        |plan| Some(plan.last_complete.as_ref()?.taken),
    ),
    ("last_uploaded_bytes", "What the last attempt of that backup uploaded", |plan| {
        Some(plan.last_complete.as_ref()?.uploaded_bytes)
    }),
    ("last_duration_seconds", "How long that attempt took", |plan| {
        Some(plan.last_complete.as_ref()?.seconds)
    }),
];

const OF_TARGETS: [Figure<TargetReport>; 5] = [
    (
        "target_stored_bytes",
        "Size of the target's backups in the bucket; absent until it is measured",
        |target| target.stored_bytes,
    ),
    ("target_expired_bytes", "The part of that which has expired, and cannot be removed yet", |target| {
        target.stored_bytes.map(|_| target.expired_bytes)
    }),
    ("target_up", "1 if the last test and the maintenance of the target have succeeded", |target| {
        Some((target.state == TargetState::Ready).into())
    }),
    (
        "target_at_risk",
        "1 if the target's backups are damaged or threatened, or their locks are not renewed",
        |target| Some(target.is_at_risk().into()),
    ),
    ("target_locked", "1 if the target uses Object Lock", |target| {
        Some(target.spec.lock_seconds.is_some().into())
    }),
];

/// Registers the samples that have a value.
pub(super) fn register(registry: &mut Registry, report: &VolumeBackupsReport) {
    let registry = registry.sub_registry_with_prefix("volume_backup");
    let worker = Gauge::<i64>::default();
    worker.set(report.worker.is_some().into());
    registry.register("worker_up", "1 if a process runs volume backups", worker);
    let mut gauges = Gauges { registry };
    for (name, help, value) in OF_PLANS {
        let samples = report.plans.iter().filter_map(|plan| {
            let labels =
                vec![("plan".into(), plan.spec.name.clone()), ("target".into(), plan.spec.target.clone())];
            Some((labels, value(plan)?))
        });
        gauges.each_labelled(name, help, None, &samples.collect::<Vec<(Labels, u64)>>(), Clone::clone);
    }
    for (name, help, value) in OF_TARGETS {
        let samples =
            report.targets.iter().filter_map(|target| Some((target.spec.name.clone(), value(target)?)));
        gauges.each(name, help, None, "target", &samples.collect::<Vec<_>>(), Clone::clone);
    }
    let states = [RestoreState::Waiting, RestoreState::Running, RestoreState::Failed];
    gauges.each(
        "restores",
        "Restores that wait, run, or have recently failed",
        None,
        "state",
        &states,
        |state| {
            (
                state.to_string(),
                report.restores.iter().filter(|restore| restore.state == *state).count() as u64,
            )
        },
    );
}
