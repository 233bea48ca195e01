//! The status document of a running `up`.

use std::time::{Duration, Instant};

use client::mount_report;
use daemon::activity::{Activity, MountedVolume};
use metadata::backend::report as about;
use status::problem::{Code, Problem};
use status::{Report, UpState};
use tokio::time::timeout;

use crate::up::parts::Parts;

/// How long a cluster's client waits for the metadata service to describe a volume. Its calls would wait through any outage.
const PATIENCE: Duration = Duration::from_secs(3);

const UNREACHABLE: &str = "the metadata service is not responding, so applications may block; check the network and the \
                           metadata replicas";

/// The problem of a block device that fails although its mount works.
fn device_problem(mount: &status::MountReport) -> Option<Problem> {
    (mount.device_failed && !mount.session_lost).then(|| {
        let message = format!(
            "the device of block volume {} has lost unflushed writes and returns errors; detach it and attach it again",
            mount.volume
        );
        Problem::new(Code::WritesLost, message).about(&mount.volume)
    })
}

/// The status of the parts, which have been serving since `since`.
pub async fn report(parts: &Parts, since: Instant) -> Report {
    let patience = if parts.backend.is_some() { Duration::MAX } else { PATIENCE };
    let (mut mounts, mut copies, mut problem) = (Vec::new(), Vec::new(), None);
    for one in parts.mounts.all() {
        let asking = async {
            let volume = one.volume(parts.service.as_ref()).await;
            (mount_report(&parts.mounts, &one, volume.as_ref().ok()).await, volume)
        };
        let is_waiting = matches!(problem, Some((UpState::Waiting, _)));
        let answer = if is_waiting { None } else { timeout(patience, asking).await.ok() };
        let Some((mount, volume)) = answer else {
            problem = Some((UpState::Waiting, Problem::new(Code::MetadataUnreachable, UNREACHABLE)));
            mounts.push(mount_report(&parts.mounts, &one, None).await);
            continue;
        };
        mounts.push(mount);
        match volume {
            Ok(volume) => copies.push(volume.options.redundancy),
            Err(error) => problem = Some((UpState::Failed, Problem::new(Code::Failed, format!("{error:#}")))),
        }
    }
    let (backend, identity) = (parts.backend.as_ref(), parts.dir.identity());
    let process = Report::of_process(identity.cluster, identity.starts, since);
    let mut report = match backend {
        Some(backend) => {
            let local = parts.agent.disk_reports();
            about::placed(&parts.dir, backend, &local, |_| about::RemoteDisk::default(), process).await
        }
        None => {
            let (data, warning) = about::seen_by_client(&parts.placement.groups(), &copies);
            Report { data, ..process }.with_problems(warning)
        }
    };
    let mut problems = std::mem::take(&mut report.problems);
    if let Some((state, problem)) = problem {
        (report.state, problems) = (state, vec![problem]);
    }
    // The other mounts work, so the process stays ready.
    let lost = parts.mounts.all().into_iter().filter(|one| one.mount.is_over()).map(|one| {
        let message = format!(
            "this node has lost its session on volume {}, and the mount returns errors; mount it again",
            one.name
        );
        Problem::new(Code::MountLost, message).about(&one.name)
    });
    let resuming = parts.mounts.resuming().into_iter().map(|name| {
        let message = format!(
            "the mount of volume {name} is waiting for the metadata service since this engine started; \
             `holdfast doctor` shows why"
        );
        Problem::new(Code::MountStalled, message).about(&name)
    });
    let held = parts.mounts.all().into_iter().filter_map(|one| {
        let message =
            format!("the mount of volume {} is holding back: {}", one.name, one.mount.stats().files.held?);
        Some(Problem::new(Code::MountStalled, message).about(&one.name))
    });
    let failed: Vec<Problem> = mounts.iter().filter_map(device_problem).collect();
    let report = Report {
        mounts,
        memory: Some(parts.mounts.memory().into()),
        metadata: backend
            .map(|backend| about::with_volumes(about::metadata(&parts.dir, &backend.service, None), backend)),
        ..report
    };
    let report = match backend {
        Some(backend) => about::with_survival(report, backend),
        None => report,
    };
    activity(parts).add_to(about::with_hung_disks(report).with_problems(
        lost.chain(resuming).chain(failed).chain(problems).chain(held).chain(daemon::filesystems::problems()),
    ))
}

/// The counters of the read cache, and of the volumes' limits and waits.
pub fn activity(parts: &Parts) -> Activity {
    let mounts = parts.mounts.all().into_iter().map(|one| MountedVolume {
        id: one.volume,
        name: one.name.clone(),
        throttle: one.mount.stats().throttle,
    });
    Activity::gather(parts.read_cache(), mounts)
}
