//! The rules for names and settings. Only the worker can tell whether a target's files and server exist.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::Path;

use backup_calendar::Calendar;
use namespace::{GROUP_VOLUMES_MAX, VOLUME_NAME_MAX, is_volume_name};
use serde::Serialize;
use status::problem::{Code, Problem};
use status::volume_backup::{
    KEPT_AFTER_DELETION_MIN, Operation, PlanSpec, RestoreSpec, StoreSpec, TargetSpec,
};
use types::{OptionError, Schedule, VolumeOption};

use crate::require;

/// With this limit, the status fits one message.
pub(crate) const TARGETS_MAX: usize = 32;

const OWNER_MAX: usize = 320;

/// From a minute to ten years.
const LOCK_SECONDS: RangeInclusive<u64> = 60..=10 * 365 * 86_400;

/// Below this, connections would be silent for so long that the store closes them.
const BANDWIDTH_MIN: u64 = 256 << 10;

/// The most bytes of settings, as JSON. A record has 64 KiB, which leaves room for its state.
const SETTINGS_MAX: usize = 8 << 10;
const PLAN_BYTES_MAX: usize = 56 << 10;

fn valid(holds: bool, message: impl Into<String>) -> Result<(), Problem> {
    require(holds, Code::Invalid, message)
}

pub(crate) fn target(spec: &TargetSpec) -> Result<(), Problem> {
    let TargetSpec { name, store, key_file, lock_seconds, bandwidth_bytes, read_only, owner } = spec;
    let StoreSpec { bucket, endpoint, credentials, sts_endpoint, ca, proxy, proxy_credentials, .. } = store;
    check_size(spec, SETTINGS_MAX)?;
    check_name(name)?;
    // The settings appear in the status and in support bundles. The message must not repeat the URL either.
    valid(
        [endpoint, sts_endpoint, proxy]
            .into_iter()
            .flatten()
            .chain([bucket])
            .all(|url| !url.contains(['@', '?'])),
        "a URL of a target cannot contain a user, a password or a query; put secrets in files",
    )?;
    valid(
        bucket.strip_prefix("s3://").is_some_and(|rest| !rest.is_empty()),
        format!("invalid bucket {bucket:?}; use s3://BUCKET/PREFIX"),
    )?;
    let paths = [credentials, ca, proxy_credentials].into_iter().flatten().chain([key_file]);
    paths.map(Path::new).try_for_each(|path| {
        valid(
            path.is_absolute(),
            format!("{path:?} is not an absolute path; give the path on the worker's machine"),
        )
    })?;
    valid(
        lock_seconds.is_none_or(|lock| LOCK_SECONDS.contains(&lock)),
        "the duration of the lock must be from 1 minute to 10 years",
    )?;
    valid(
        bandwidth_bytes.is_none_or(|rate| rate >= BANDWIDTH_MIN),
        "the bandwidth must be at least 256 KiB per second",
    )?;
    valid(
        !(*read_only && lock_seconds.is_some()),
        "a read-only target cannot renew locks; leave the lock out",
    )?;
    check_owner(owner.as_deref())
}

/// Whether two targets name the same prefix.
pub(crate) fn is_same_place(one: &StoreSpec, other: &StoreSpec) -> bool {
    let server =
        |store: &StoreSpec| store.endpoint.as_deref().map(|url| url.trim_end_matches('/').to_owned());
    is_same_prefix(one, other) && server(one) == server(other)
}

/// The same without the server, whose address may change.
pub(crate) fn is_same_prefix(one: &StoreSpec, other: &StoreSpec) -> bool {
    one.bucket.trim_end_matches('/') == other.bucket.trim_end_matches('/')
}

/// Returns the settings with the schedule in its canonical form.
pub(crate) fn plan(spec: PlanSpec) -> Result<PlanSpec, Problem> {
    let PlanSpec { name, volumes, claims, owner, .. } = &spec;
    check_name(name)?;
    valid(
        (1..=GROUP_VOLUMES_MAX).contains(&volumes.len()),
        format!("a plan needs 1 to {GROUP_VOLUMES_MAX} volumes"),
    )?;
    let mut seen = BTreeSet::new();
    volumes
        .iter()
        .try_for_each(|volume| valid(seen.insert(volume), format!("volume {volume} is listed twice")))?;
    claims.keys().try_for_each(|volume| {
        valid(seen.contains(volume), format!("volume {volume} has a claim, but is not in the plan"))
    })?;
    check_owner(owner.as_deref())?;
    check_size(&spec, PLAN_BYTES_MAX)?;
    let spec = PlanSpec { schedule: schedule(&spec.schedule)?, ..spec };
    times(&spec).map(|()| spec)
}

/// Checks the time, the zone and the end of a plan whose schedule is in its canonical form.
pub(crate) fn times(spec: &PlanSpec) -> Result<(), Problem> {
    check_size(spec, PLAN_BYTES_MAX)?;
    let calendar = Calendar::parse(spec.at.as_deref(), spec.time_zone.as_deref());
    let calendar = calendar.map_err(|error| Problem::new(Code::Invalid, error.to_string()))?;
    valid(
        !calendar.has_cron() || spec.schedule != "none",
        "with a cron line, the schedule says which backups to keep, such as 1d:14; remove the cron line for manual backups only",
    )?;
    valid(
        spec.keep_after_deletion_seconds.is_none_or(|keep| keep >= KEPT_AFTER_DELETION_MIN),
        "the backups of deleted volumes must be kept for at least a day; use a duration such as 30d",
    )
}

/// The canonical form of a schedule.
pub(crate) fn schedule(text: &str) -> Result<String, Problem> {
    // An empty text would mean `none`, and is more likely a variable that was not set.
    valid(
        !text.trim().is_empty(),
        "the schedule is empty; use INTERVAL:COUNT pairs such as 1h:24,1d:14, or none",
    )?;
    let schedule =
        text.parse::<Schedule>().map_err(|error| Problem::new(Code::Invalid, error.to_string()))?;
    Ok(schedule.to_string())
}

pub(crate) fn restore(spec: &RestoreSpec) -> Result<(), Problem> {
    check_size(spec, SETTINGS_MAX)?;
    check_name(&spec.name)?;
    valid(!spec.backup.is_empty(), "name a backup; `holdfast backup list` shows them")?;
    // The volume is new, so this includes the options that cannot be changed later.
    for (name, value) in &spec.options {
        let option = VolumeOption::named(name).ok_or_else(|| OptionError::Unknown(name.clone()));
        let parsed = option.and_then(|option| option.parse(value));
        parsed.map_err(|error| Problem::new(Code::Invalid, error.to_string()))?;
    }
    check_owner(spec.owner.as_deref())
}

pub(crate) fn operation(operation: &Operation) -> Result<(), Problem> {
    match operation {
        Operation::Probe { spec } => target(spec),
        _ => check_size(operation, SETTINGS_MAX),
    }
}

fn check_name(name: &str) -> Result<(), Problem> {
    valid(
        is_volume_name(name.as_bytes()),
        format!("invalid name {name:?}; use 1 to {VOLUME_NAME_MAX} lowercase letters, digits and hyphens"),
    )
}

fn check_owner(owner: Option<&str>) -> Result<(), Problem> {
    valid(owner.is_none_or(|owner| owner.len() <= OWNER_MAX), "the name of the owner is too long")
}

fn check_size(settings: &impl Serialize, max: usize) -> Result<(), Problem> {
    let fits = serde_json::to_vec(settings).is_ok_and(|bytes| bytes.len() <= max);
    valid(fits, format!("the settings exceed {} KiB; shorten their names, paths or labels", max >> 10))
}

#[cfg(test)]
mod tests {
    use status::volume_backup::{PlanSpec, RestoreSpec, SavedClaim, StoreSpec, TargetSpec};

    fn target() -> TargetSpec {
        let store = StoreSpec { bucket: "s3://b/p".into(), ..StoreSpec::default() };
        TargetSpec { name: "vault".into(), store, key_file: "/key".into(), ..TargetSpec::default() }
    }

    #[test]
    fn a_target_is_refused_for_each_mistake_without_repeating_a_password() {
        assert_eq!(super::target(&target()), Ok(()));
        let mistakes: [fn(&mut TargetSpec); 11] = [
            |spec| spec.bandwidth_bytes = Some(50),
            |spec| spec.name = "a/b".into(),
            |spec| spec.name = "a.b".into(),
            |spec| spec.store.bucket = "b/p".into(),
            |spec| spec.store.bucket = "s3://me:secret@b".into(),
            |spec| spec.store.proxy = Some("http://me:secret@gate:1".into()),
            |spec| spec.store.credentials = Some("keys".into()),
            |spec| spec.store.region = Some("x".repeat(9_000)),
            |spec| spec.key_file = "".into(),
            |spec| spec.lock_seconds = Some(0),
            |spec| (spec.lock_seconds, spec.read_only) = (Some(86_400), true),
        ];
        for mistake in mistakes {
            let mut spec = target();
            mistake(&mut spec);
            assert!(
                super::target(&spec).is_err_and(|problem| !problem.message.contains(":secret")),
                "{spec:?}"
            );
        }
    }

    #[test]
    fn a_restore_accepts_the_options_that_only_a_new_volume_can_get() {
        let cases = [
            ("encryption", "none", true),
            ("encryption", "aes-256-gcm", true),
            ("consistency", "cached", true),
            ("encryption", "rot13", false),
            ("color", "red", false),
        ];
        for (name, value, is_valid) in cases {
            let spec = RestoreSpec {
                name: "drill".into(),
                backup: "db@latest".into(),
                options: [(name.to_owned(), value.to_owned())].into(),
                ..RestoreSpec::default()
            };
            assert_eq!(super::restore(&spec).is_ok(), is_valid, "{name} {value}");
        }
    }

    #[test]
    fn a_plan_gets_a_canonical_schedule_and_is_refused_for_each_mistake() {
        let good = PlanSpec {
            name: "shop-db".into(),
            volumes: vec!["data".into(), "wal".into()],
            schedule: "7d:8, 24h:14".into(),
            ..PlanSpec::default()
        };
        let schedule = super::plan(good.clone()).map(|spec| spec.schedule);
        assert_eq!(schedule.as_deref(), Ok(status::volume_backup::DEFAULT_SCHEDULE));
        let mistakes: [fn(&mut PlanSpec); 11] = [
            |spec| spec.at = Some("25:00".into()),
            |spec| spec.time_zone = Some("Berlin".into()),
            |spec| (spec.at, spec.schedule) = (Some("0 2 * * *".into()), "none".into()),
            |spec| spec.keep_after_deletion_seconds = Some(360),
            |spec| spec.name = "Shop".into(),
            |spec| spec.volumes.clear(),
            |spec| spec.volumes.push("wal".into()),
            |spec| spec.schedule.clear(),
            |spec| spec.schedule = "1d:0".into(),
            |spec| _ = spec.claims.insert("other".into(), SavedClaim::default()),
            |spec| spec.claims.entry("wal".into()).or_default().name = "x".repeat(60_000),
        ];
        for (index, mistake) in mistakes.into_iter().enumerate() {
            let mut spec = good.clone();
            mistake(&mut spec);
            assert!(super::plan(spec).is_err(), "mistake {index}");
        }
    }
}
