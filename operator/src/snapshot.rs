//! The `Snapshot` controller. It takes or adopts snapshots, and deletes them when `spec.erase` is set.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_api::{Snapshot, SnapshotMember, SnapshotPhase, SnapshotStatus};
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::runtime::controller::Action;
use kube::{Api, ResourceExt};
use serde_json::json;
use volume_api::{ErrorCode, Refusal, Request};

use crate::api::{ApiError, delete, get, holds, set_ready, set_status};
use crate::metadata_client::{MetadataClient, MetadataError, VolumeService};
use crate::namespace_limits::usage::NAMESPACE;
use crate::{Operator, handle, idle, namespace_limits};

/// The requeue delay after a failure that may pass by itself.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The requeue delay after a refusal. The provisioner deletes a refused resource long before it is tried again.
const REFUSED_INTERVAL: Duration = Duration::from_secs(60);

/// How often the operator checks that the snapshots of a resource still exist.
const RESYNC_INTERVAL: Duration = Duration::from_secs(600);

type Members = Vec<volume_api::Snapshot>;

/// The label whose value is the number of this volume's snapshot. The provisioner uses it to find the resource.
pub fn label(volume: u32) -> String {
    format!("volume.holdfast.io/{volume}")
}

impl idle::Resource for Snapshot {
    const SURVEY_INTERVAL: Duration = RESYNC_INTERVAL;

    async fn reconcile(self: Arc<Self>, operator: Arc<Operator>) -> Result<Action, ApiError> {
        reconcile(self, operator).await
    }

    /// A group never is: the provisioner reports a deleted member in an annotation, which the status does not acknowledge.
    fn is_settled(&self) -> bool {
        !self.spec.erase
            && self.status.as_ref().is_some_and(|status| {
                status.observed_generation == self.metadata.generation
                    && holds(&status.conditions, "Ready")
                    && status.members.len() == 1
                    // Release 0.2 wrote no exact form.
                    && status.members.iter().all(|one| one.number < 1 << 53 || one.number_exact.is_some())
            })
    }

    async fn survey(
        settled: Vec<Arc<Self>>,
        service: &MetadataClient,
        _: &Operator,
    ) -> Result<Vec<Arc<Self>>, MetadataError> {
        incomplete(settled, service).await
    }
}

/// The resources that show a snapshot which no longer exists.
async fn incomplete(
    mut resources: Vec<Arc<Snapshot>>,
    service: &impl VolumeService,
) -> Result<Vec<Arc<Snapshot>>, MetadataError> {
    let mut existing = BTreeSet::new();
    loop {
        let after = existing.last().copied().unwrap_or_default();
        let page = service
            .snapshots(&Request::Snapshots { volume: None, name: None, after, most: u32::MAX })
            .await?;
        if page.is_empty() {
            break;
        }
        existing.extend(page.iter().map(|one| (one.volume, one.number)));
    }
    resources.retain(|resource| {
        let mut members = resource.status.iter().flat_map(|status| &status.members);
        members.any(|member| !existing.contains(&(member.volume_id as u32, member.number as u64)))
    });
    Ok(resources)
}

async fn reconcile(snapshot: Arc<Snapshot>, operator: Arc<Operator>) -> Result<Action, ApiError> {
    operator.metrics.reconciled();
    let api: Api<Snapshot> = Api::namespaced(operator.client.clone(), &operator.settings.namespace);
    if snapshot.metadata.deletion_timestamp.is_some() {
        return Ok(Action::await_change());
    }
    let (name, service) = (snapshot.name_any(), operator.issuer.metadata_client());
    // The cache may still show a request that was withdrawn, or an earlier resource of this name.
    let is_same = |now: Snapshot| now.uid() == snapshot.uid() && now.spec.erase;
    if snapshot.spec.erase && !get(&api, &name).await?.is_some_and(is_same) {
        return Ok(Action::await_change());
    }
    let (namespace, admitted) = match &service {
        Some(service) => admit(&snapshot, service, &operator).await,
        None => (None, Ok(())),
    };
    let done = match (&service, admitted) {
        (None, _) => {
            Err(MetadataError::unavailable("the cluster has not been created yet, or its CA is missing"))
        }
        (_, Err(error)) => Err(error),
        (Some(service), Ok(())) => sync(&snapshot, service.as_ref()).await,
    };
    if snapshot.spec.erase && done.is_ok() {
        return delete(&api, &name).await.map(|()| Action::await_change());
    }
    let mut labels: BTreeMap<String, String> =
        done.iter().flatten().map(|member| (label(member.volume), member.number.to_string())).collect();
    labels.extend(namespace.map(|namespace| (NAMESPACE.to_owned(), namespace)));
    if labels.iter().any(|(key, value)| snapshot.labels().get(key) != Some(value)) {
        // Set the labels first: the provisioner waits for the status and then looks snapshots up by label.
        let patch = Patch::Merge(json!({"metadata": {"labels": labels}}));
        let labelled = api.patch_metadata(&name, &PatchParams::default(), &patch).await;
        labelled.map_err(|why| ApiError::new::<Snapshot>("label", &name, why))?;
    }
    let cluster = service.map(|service| service.cluster_id()).unwrap_or_default();
    let mut status = status(&snapshot, &done, &cluster);
    // An outdated CRD would reject the whole status.
    if operator.unknown_fields().await.iter().any(|field| field == "Snapshot.status.members.numberExact") {
        status.members.iter_mut().for_each(|member| member.number_exact = None);
    }
    set_status(&api, snapshot.as_ref(), &status).await?;
    Ok(match &done {
        Ok(members) if members.len() == 1 => Action::await_change(),
        Ok(_) => Action::requeue(RESYNC_INTERVAL),
        Err(error) if error.is_temporary() => Action::requeue(RETRY_INTERVAL),
        Err(_) => Action::requeue(REFUSED_INTERVAL),
    })
}

/// The namespace of snapshots that are yet to be taken, and whether its quota allows them.
async fn admit(
    snapshot: &Snapshot,
    service: &MetadataClient,
    operator: &Operator,
) -> (Option<String>, Result<(), MetadataError>) {
    match namespace_limits::namespace_of(snapshot, operator).await {
        Ok(Some(namespace)) => {
            let admitted = namespace_limits::admit_snapshot(snapshot, &namespace, service, operator).await;
            (Some(namespace), admitted)
        }
        other => (None, other.map(drop)),
    }
}

/// Takes or erases the snapshots as the spec asks, and returns those that exist.
async fn sync(snapshot: &Snapshot, service: &impl VolumeService) -> Result<Members, MetadataError> {
    let (spec, name) = (&snapshot.spec, snapshot.name_any());
    let volumes: Vec<u32> = spec.volumes.iter().filter_map(|id| u32::try_from(*id).ok()).collect();
    let mut members = Vec::new();
    match (snapshot.status.as_ref().filter(|status| status.creation_time.is_some()), &spec.handle) {
        // A snapshot is never taken a second time, because its content would differ.
        (Some(status), _) => {
            for member in &status.members {
                members.extend(service.snapshot(member.volume_id as u32, member.number as u64).await?);
            }
        }
        (None, Some(text)) => match handle::parse(&service.cluster_id(), text) {
            Ok((volume, Some(number))) => members.extend(service.snapshot(volume, number).await?),
            Err(refusal) if !spec.erase => return Err(refusal.into()),
            _ => {}
        },
        // The operator may have crashed between taking the snapshots and updating the status.
        (None, None) if spec.erase => {
            for volume in volumes {
                members.extend(service.snapshot_named(volume, &name).await?);
            }
        }
        (None, None) => return service.snapshots(&Request::TakeSnapshot { name, volumes }).await,
    }
    if spec.erase {
        for volume_api::Snapshot { volume, number, .. } in members.drain(..) {
            service.request(&Request::DeleteSnapshot { volume, number }).await?;
        }
    }
    Ok(members)
}

/// Computes the new status. Fields that are currently unknown keep their previous value.
fn status(snapshot: &Snapshot, done: &Result<Members, MetadataError>, cluster: &str) -> SnapshotStatus {
    let mut status = snapshot.status.clone().unwrap_or_default();
    status.observed_generation = snapshot.metadata.generation;
    if let Ok(members) = done {
        status.members = members.iter().map(|one| member(cluster, one)).collect();
    }
    let problem = match done.as_ref().map(|members| members.first()) {
        Ok(Some(first)) => {
            status.phase = SnapshotPhase::Ready;
            status.name = Some(first.name.clone());
            status.creation_time =
                Some(Timestamp::from_nanosecond(first.created.into()).unwrap_or_default().to_string());
            None
        }
        Ok(None) => {
            status.phase = SnapshotPhase::Missing;
            let missing =
                Refusal::new(ErrorCode::NotFound, "the snapshot does not exist; delete this resource");
            Some((format!("{:?}", missing.kind), missing.why))
        }
        Err(error) => {
            if snapshot.spec.erase {
                status.phase = SnapshotPhase::Deleting;
            }
            Some((error.reason(), error.to_string()))
        }
    };
    let unflushed = "a node did not respond or could not store data, so the snapshot lacks the writes that this node had not synced";
    let warning = status.members.iter().any(|member| !member.flushed).then(|| unflushed.to_owned());
    status.message = problem.as_ref().map(|(_, message)| message.clone()).or(warning);
    let is_ready = problem.is_none();
    let (reason, message) =
        problem.unwrap_or(("Taken".to_owned(), "the snapshot can be restored".to_owned()));
    set_ready(&mut status.conditions, is_ready, reason, message);
    status
}

fn member(cluster: &str, snapshot: &volume_api::Snapshot) -> SnapshotMember {
    SnapshotMember {
        handle: handle::format(cluster, snapshot.volume, Some(snapshot.number)),
        volume_id: snapshot.volume.into(),
        number: snapshot.number as i64,
        number_exact: Some(snapshot.number.to_string()),
        capacity_bytes: i64::try_from(snapshot.bytes).unwrap_or(i64::MAX),
        flushed: snapshot.is_flushed,
    }
}

#[cfg(test)]
mod tests {
    use k8s_api::{Snapshot, SnapshotPhase, SnapshotSpec};
    use volume_api::Request;

    use super::{incomplete, status, sync};
    use crate::mock_service::MockService;

    async fn reconcile(snapshot: &mut Snapshot, service: &MockService) -> (SnapshotPhase, Vec<String>) {
        let new = status(snapshot, &sync(snapshot, service).await, "c");
        snapshot.status = Some(new.clone());
        (new.phase, new.members.into_iter().map(|member| member.handle).collect())
    }

    #[tokio::test]
    async fn a_deleted_snapshot_is_not_taken_again() {
        let service = MockService::default();
        let mut group =
            Snapshot::new("both", SnapshotSpec { volumes: vec![1, 2], ..SnapshotSpec::default() });
        assert_eq!(reconcile(&mut group, &service).await.1, ["s1.c.1.1", "s1.c.2.1"]);
        service.state().snapshots.remove(0);
        assert_eq!(
            reconcile(&mut group, &service).await,
            (SnapshotPhase::Ready, vec!["s1.c.2.1".to_owned()])
        );
        service.state().snapshots.clear();
        for _ in 0..2 {
            assert_eq!(reconcile(&mut group, &service).await, (SnapshotPhase::Missing, vec![]));
        }
        assert_eq!(service.changes().len(), 1);
    }

    #[tokio::test]
    async fn the_survey_finds_only_resources_whose_snapshot_is_gone() {
        let (service, mut all) =
            (MockService::with_snapshots(&[(1, 1, "expired"), (2, 1, "kept")]), Vec::new());
        for handle in ["s1.c.1.1", "s1.c.2.1"] {
            let mut one =
                Snapshot::new("a", SnapshotSpec { handle: Some(handle.into()), ..SnapshotSpec::default() });
            reconcile(&mut one, &service).await;
            assert!(crate::idle::Resource::is_settled(&one));
            all.push(std::sync::Arc::new(one));
        }
        assert_eq!(incomplete(all.clone(), &service).await.expect("a survey"), []);
        service.state().snapshots.remove(0);
        assert_eq!(incomplete(all.clone(), &service).await.expect("a survey"), all[..1]);
    }

    #[tokio::test]
    async fn erasing_needs_no_status_and_spares_other_snapshots() {
        let service = MockService::with_snapshots(&[(1, 1, "a"), (1, 3, "b"), (2, 1, "b")]);
        let by_handle =
            |handle: &str| SnapshotSpec { handle: Some(handle.into()), erase: true, volumes: vec![] };
        for (spec, deleted) in [
            (by_handle("s1.c.1.2"), None),
            (by_handle("s1.other.1.1"), None),
            (SnapshotSpec { volumes: vec![1], erase: true, handle: None }, Some(3)),
            (by_handle("s1.c.1.1"), Some(1)),
        ] {
            sync(&Snapshot::new("b", spec), &service).await.expect("erased");
            let expected = deleted.map(|number| Request::DeleteSnapshot { volume: 1, number });
            assert_eq!(service.changes(), Vec::from_iter(expected));
        }
    }
}
