//! Rolls a volume back when its `spec.rollbackTo` is edited.
//!
//! Each edit is one attempt. A refused rollback is not tried again later, when it would discard writes unexpectedly.

use k8s_api::{RollbackPhase, RollbackStatus, Snapshot, SnapshotSpec, Volume, VolumeStatus};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::Api;
use kube::api::PostParams;
use volume_api::{ErrorCode, Refusal, Request};

use crate::api::ApiError;
use crate::metadata_client::{MetadataError, VolumeService};
use crate::{Operator, handle};

/// How long a rollback waits for the volume to be unmounted. Kubelet unstages a volume only after its last pod is gone.
const UNMOUNT_WAIT: SignedDuration = SignedDuration::from_secs(30);

/// Advances the rollback of the volume `id`, and records it. Returns whether it is still running.
pub async fn sync(
    volume: &Volume,
    id: u32,
    service: &impl VolumeService,
    status: &mut VolumeStatus,
    now: Timestamp,
) -> bool {
    let Some(to) = &volume.spec.rollback_to else {
        status.rollback = None;
        return false;
    };
    let rollback = status.rollback.take().filter(|rollback| rollback.to == *to);
    let mut rollback = rollback.unwrap_or_else(|| begin(volume, to, now));
    if rollback.phase == RollbackPhase::Running {
        let since = rollback.start_time.parse().map_or(UNMOUNT_WAIT, |start| now.duration_since(start));
        let done = request(&rollback, id, service).await;
        rollback.phase = match &done {
            Ok(()) => RollbackPhase::Succeeded,
            Err(error) if error.is_temporary() => RollbackPhase::Running,
            Err(error) if error.kind() == Some(ErrorCode::InUse) && since < UNMOUNT_WAIT => {
                RollbackPhase::Running
            }
            Err(_) => RollbackPhase::Failed,
        };
        rollback.message = done.err().map(|error| error.to_string());
    }
    if let Some(message) = &rollback.message {
        status.message = Some(message.clone());
        status.next_action = (rollback.phase == RollbackPhase::Failed)
            .then(|| "nothing was changed; remove spec.rollbackTo, and set it again to retry".to_owned());
    }
    status.rollback.insert(rollback).phase == RollbackPhase::Running
}

fn begin(volume: &Volume, to: &str, now: Timestamp) -> RollbackStatus {
    // The same for every attempt, so the service recognizes a repeated request even if the status was never written.
    let uid: String = volume.metadata.uid.iter().flat_map(|uid| uid.chars()).take(8).collect();
    let saved_as = format!("before-rollback-{uid}-{}", volume.metadata.generation.unwrap_or_default());
    // A resource that is recreated from an old manifest must not repeat its rollback.
    let is_edit = volume.status.as_ref().is_some_and(|status| status.volume_id.is_some());
    let ignored =
        "spec.rollbackTo was ignored because the Volume was created with it; only an edit starts a rollback";
    RollbackStatus {
        to: to.to_owned(),
        phase: if is_edit { RollbackPhase::Running } else { RollbackPhase::Failed },
        saved_as,
        start_time: now.to_string(),
        message: (!is_edit).then(|| ignored.to_owned()),
    }
}

async fn request(
    rollback: &RollbackStatus,
    id: u32,
    service: &impl VolumeService,
) -> Result<(), MetadataError> {
    let to = &rollback.to;
    // Only handles contain dots.
    let number = match to.contains('.') {
        true => Some(handle::parse(&service.cluster_id(), to)?)
            .filter(|(of, _)| *of == id)
            .and_then(|(_, number)| number),
        false => service.snapshot_named(id, to).await?.map(|snapshot| snapshot.number),
    };
    // The target may have expired since the rollback ran. The service recognizes a repeated request by `saved_as` alone.
    let number = match number {
        None => service.snapshot_named(id, &rollback.saved_as).await?.map(|snapshot| snapshot.number),
        found => found,
    };
    let missing = || {
        Refusal::new(ErrorCode::NotFound, format!("cannot roll back: {to} is not a snapshot of this volume"))
    };
    let (number, saved_as) = (number.ok_or_else(missing)?, rollback.saved_as.clone());
    service.request(&Request::Rollback { volume: id, number, saved_as }).await.map(drop)
}

/// Creates a Snapshot resource for the content that a rollback has just replaced, so that users can see and delete it.
pub async fn show_saved(volume: &Volume, status: &VolumeStatus, operator: &Operator) -> Result<(), ApiError> {
    let before = volume.status.as_ref().and_then(|status| status.rollback.as_ref());
    let is_new =
        |rollback: &&RollbackStatus| rollback.phase == RollbackPhase::Succeeded && before != Some(rollback);
    let Some(rollback) = status.rollback.as_ref().filter(is_new) else { return Ok(()) };
    let spec = SnapshotSpec { volumes: status.volume_id.into_iter().collect(), ..SnapshotSpec::default() };
    let api: Api<Snapshot> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    match api.create(&PostParams::default(), &Snapshot::new(&rollback.saved_as, spec)).await {
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
        made => made.map(drop).map_err(|why| ApiError::new::<Snapshot>("create", &rollback.saved_as, why)),
    }
}

#[cfg(test)]
mod tests {
    use k8s_api::RollbackPhase::{self, Failed, Running, Succeeded};
    use k8s_api::{Volume, VolumeStatus};
    use k8s_openapi::jiff::Timestamp;
    use volume_api::{ErrorCode, Request};

    use super::sync;
    use crate::mock_service::MockService;

    fn edited(to: &str) -> Volume {
        let status = Some(VolumeStatus { volume_id: Some(7), ..VolumeStatus::default() });
        let mut volume = Volume { status, ..Volume::default() };
        (volume.spec.rollback_to, volume.metadata.generation) = (Some(to.to_owned()), Some(2));
        volume
    }

    async fn step(volume: &mut Volume, service: &MockService, second: i64) -> RollbackPhase {
        let mut status = VolumeStatus { volume_id: Some(7), ..volume.status.clone().unwrap_or_default() };
        sync(volume, 7, service, &mut status, Timestamp::from_second(second).expect("a time")).await;
        volume.status.insert(status).rollback.as_ref().expect("a rollback").phase
    }

    #[tokio::test]
    async fn a_rollback_runs_once_under_one_name() {
        let (service, mut volume) = (MockService::with_snapshots(&[(7, 3, "daily")]), edited("daily"));
        service.state().refusal = Some(ErrorCode::Later);
        assert_eq!(step(&mut volume, &service, 0).await, Running);
        (service.state().refusal, volume.metadata.generation) = (None, Some(3));
        for _ in 0..2 {
            assert_eq!(step(&mut volume, &service, 100).await, Succeeded);
        }
        let request = Request::Rollback { volume: 7, number: 3, saved_as: "before-rollback--2".to_owned() };
        assert_eq!(service.changes(), [request.clone(), request]);
    }

    #[tokio::test]
    async fn a_mounted_volume_is_not_rolled_back_at_a_later_unmount() {
        let (service, mut volume) = (MockService::default(), edited("s1.c.7.3"));
        service.state().refusal = Some(ErrorCode::InUse);
        for (second, phase) in [(0, Running), (29, Running), (30, Failed)] {
            assert_eq!(step(&mut volume, &service, second).await, phase);
        }
        service.state().refusal = None;
        assert_eq!((step(&mut volume, &service, 31).await, service.changes().len()), (Failed, 3));
    }

    #[tokio::test]
    async fn only_an_edit_that_names_a_snapshot_of_this_volume_starts_a_rollback() {
        let service = MockService::with_snapshots(&[(7, 3, "daily"), (8, 3, "other")]);
        let recreated = Volume { status: None, ..edited("daily") };
        let wrong = ["other", "s1.c.8.3", "s1.d.7.3", "v1.c.7"].map(edited);
        for mut volume in wrong.into_iter().chain([recreated]) {
            for _ in 0..2 {
                assert_eq!(step(&mut volume, &service, 0).await, Failed, "{:?}", volume.spec.rollback_to);
            }
        }
        assert_eq!(service.changes(), []);
    }
}
