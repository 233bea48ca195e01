//! Changes the redundancy of a volume when its `spec.redundancy` is edited.
//!
//! Only an edit starts a change. A spec that merely differs from the volume, as after an adoption or after `holdfast
//! policy set`, moves no data.

use k8s_api::{Volume, VolumeStatus};
use status::admin::{AdminAnswer, AdminRequest};

use types::{Redundancy, VolumeOptions};

use crate::api::set;
use crate::metadata_client::{AdminError, MetadataClient};
use crate::progress;
use crate::volume::growth;

/// The condition that is true while the redundancy changes.
const CHANGING: &str = "RedundancyChanging";

/// Its reason while a job runs.
const COPYING: &str = "Copying";

/// What the metadata leader says about a volume's redundancy.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// It was not asked, did not reply, or is too old to answer.
    Unknown,
    /// The volume has this redundancy.
    Settled(Redundancy),
    /// A job is changing it, with this progress.
    Changing(String),
    /// The change has not started, for this reason.
    Refused(String),
}

/// The value of `spec.redundancy`, if it was edited and the volume does not have it yet.
pub fn pending(volume: &Volume) -> Option<&String> {
    let wanted = volume.spec.redundancy()?;
    let status = volume.status.as_ref().filter(|status| status.volume_id.is_some())?;
    let is_edited = match &status.observed_redundancy {
        Some(observed) => observed != wanted,
        // The spec had no value, or an earlier release wrote the status.
        None => {
            status.observed_generation != volume.metadata.generation
                && status.redundancy.as_ref() != Some(wanted)
        }
    };
    (is_edited || status.target_redundancy.is_some()).then_some(wanted)
}

/// Requests the pending change of the volume named `name`, or else reads its redundancy and tells the leader whether it
/// may grow to `limit` copies.
pub async fn sync(volume: &Volume, name: &str, limit: Option<u8>, service: &MetadataClient) -> Outcome {
    let settled = |text: &str| text.parse().map_or(Outcome::Unknown, Outcome::Settled);
    let Some(wanted) = pending(volume) else {
        let Ok(AdminAnswer::Policy(policy)) =
            service.admin(AdminRequest::Policy { volume: name.to_owned() }).await
        else {
            return Outcome::Unknown;
        };
        if let Some(request) = growth::request(volume, name, &policy, limit)
            && let Err(error) = service.admin(request).await
        {
            tracing::warn!(name, %error, "cannot tell the leader whether a volume may get more copies; will retry");
        }
        return settled(policy.grown_redundancy());
    };
    match service.modify(name, [(VolumeOptions::REDUNDANCY.to_owned(), wanted.clone())].into()).await {
        Ok(AdminAnswer::Done) => settled(wanted),
        Ok(AdminAnswer::Job(job)) => {
            let detail = job.message.as_ref().map(|message| format!("; {message}")).unwrap_or_default();
            Outcome::Changing(format!("job {} is {}, {}{detail}", job.id, job.state, progress::of(&job)))
        }
        Ok(_) | Err(AdminError::Unavailable(_)) => Outcome::Unknown,
        Err(AdminError::Refused(why)) => Outcome::Refused(why),
    }
}

/// The redundancy that the metadata service last reported for the volume. It is never inferred from a spec.
pub fn actual(volume: &Volume, outcome: &Outcome) -> Option<String> {
    match outcome {
        Outcome::Settled(redundancy) => Some(redundancy.to_string()),
        _ => volume.status.as_ref()?.redundancy.clone(),
    }
}

/// Whether the edit of this generation to `wanted` was accepted, or why not. `None` until that is known.
pub fn verdict(status: &VolumeStatus, generation: Option<i64>, wanted: &str) -> Option<Result<(), String>> {
    if status.redundancy.as_deref() == Some(wanted) && status.target_redundancy.is_none() {
        return Some(Ok(()));
    }
    let is_current =
        status.observed_generation >= generation && status.target_redundancy.as_deref() == Some(wanted);
    let condition =
        status.conditions.iter().find(|condition| condition.r#type == CHANGING).filter(|_| is_current)?;
    match condition.reason.as_str() {
        COPYING => Some(Ok(())),
        "Refused" => Some(Err(condition.message.clone())),
        _ => None,
    }
}

/// Whether the status shows a job that changes the redundancy to that of the current spec.
pub fn is_copying(volume: &Volume) -> bool {
    volume.status.as_ref().is_some_and(|status| {
        status.observed_generation == volume.metadata.generation
            && status.conditions.iter().any(|one| one.r#type == CHANGING && one.reason == COPYING)
    })
}

/// Adds the outcome to the new `status` of `volume`.
pub fn record(status: &mut VolumeStatus, volume: &Volume, outcome: &Outcome) {
    status.observed_redundancy = volume.spec.redundancy().cloned();
    status.target_redundancy = pending(volume).cloned();
    if let Outcome::Settled(redundancy) = outcome {
        let actual = redundancy.to_string();
        if let Some(wanted) = volume.spec.redundancy().filter(|wanted| **wanted != actual) {
            status.message = Some(format!("the volume has {actual}, although spec.redundancy is {wanted}"));
            status.next_action =
                Some(format!("to convert it, remove spec.redundancy and then set it to {wanted} again"));
        }
        (status.redundancy, status.target_redundancy) = (Some(actual), None);
    }
    let Some(target) = status.target_redundancy.clone() else {
        if status.conditions.iter().any(|condition| condition.r#type == CHANGING) {
            let message = "no change of the redundancy is pending".to_owned();
            set(&mut status.conditions, CHANGING, false, "Settled".to_owned(), message);
        }
        return;
    };
    let (reason, message, next) = match outcome {
        Outcome::Changing(progress) => (COPYING, format!("changing to {target}: {progress}"), None),
        Outcome::Refused(why) => (
            "Refused",
            format!("cannot change to {target}: {why}"),
            Some("resolve the problem in the message, or set spec.redundancy back".to_owned()),
        ),
        Outcome::Unknown | Outcome::Settled(_) => {
            let message = format!("the change to {target} is waiting for the metadata service");
            ("Waiting", message, status.next_action.take())
        }
    };
    set(&mut status.conditions, CHANGING, true, reason.to_owned(), message.clone());
    (status.message, status.next_action) = (Some(message), next);
}

#[cfg(test)]
mod tests {
    use k8s_api::{Volume, VolumeStatus};

    use super::{Outcome, actual, pending, record};

    /// A volume with two copies whose status an earlier release wrote.
    fn volume(spec: Option<&str>) -> Volume {
        let mut volume = Volume::default();
        volume.spec.fields.set("redundancy", spec);
        volume.metadata.generation = Some(1);
        volume.status = Some(VolumeStatus {
            observed_generation: Some(1),
            volume_id: Some(7),
            redundancy: Some(spec.unwrap_or("replica:2").to_owned()),
            ..VolumeStatus::default()
        });
        volume
    }

    fn edit(volume: &mut Volume, spec: Option<&str>) {
        volume.spec.fields.set("redundancy", spec);
        volume.metadata.generation = volume.metadata.generation.map(|generation| generation + 1);
    }

    fn reconcile(volume: &mut Volume, outcome: &Outcome) -> VolumeStatus {
        let mut status = volume.status.clone().expect("a status");
        (status.observed_generation, status.message) = (volume.metadata.generation, None);
        record(&mut status, volume, outcome);
        volume.status = Some(status.clone());
        status
    }

    #[test]
    fn an_edit_stays_pending_until_the_leader_confirms_it() {
        for spec in [None, Some("replica:2")] {
            let mut volume = volume(spec);
            assert_eq!(pending(&volume), None);
            edit(&mut volume, Some("replica:3"));
            for outcome in [Outcome::Unknown, Outcome::Refused("why".into()), Outcome::Changing("1%".into())]
            {
                let status = reconcile(&mut volume, &outcome);
                assert_eq!(status.redundancy.as_deref(), Some("replica:2"));
                assert!(status.message.expect("a message").contains("to replica:3"));
                assert_eq!(pending(&volume).map(String::as_str), Some("replica:3"));
            }
            let status = reconcile(&mut volume, &Outcome::Settled(types::Redundancy::copies(3)));
            assert_eq!((status.redundancy.as_deref(), status.message), (Some("replica:3"), None));
            assert_eq!((pending(&volume), status.conditions[0].status.as_str()), (None, "False"));
        }
    }

    #[test]
    fn the_status_has_only_what_the_service_reported() {
        let mut volume = volume(Some("replica:3"));
        assert_eq!(
            actual(&volume, &Outcome::Settled(types::Redundancy::copies(1))).as_deref(),
            Some("replica:1")
        );
        assert_eq!(actual(&volume, &Outcome::Unknown).as_deref(), Some("replica:3"));
        volume.status = None;
        assert_eq!(actual(&volume, &Outcome::Unknown), None);
    }

    #[test]
    fn a_change_can_be_reverted_while_it_runs() {
        let mut volume = volume(Some("replica:2"));
        edit(&mut volume, Some("replica:3"));
        reconcile(&mut volume, &Outcome::Changing("1%".into()));
        edit(&mut volume, Some("replica:2"));
        assert_eq!(pending(&volume).map(String::as_str), Some("replica:2"));
    }

    #[test]
    fn a_spec_that_differs_without_an_edit_changes_nothing() {
        let mut volume = volume(Some("replica:1"));
        let status = reconcile(&mut volume, &Outcome::Settled(types::Redundancy::copies(3)));
        assert_eq!(status.redundancy.as_deref(), Some("replica:3"));
        assert!(status.message.expect("a message").contains("although"));
        // Another field is edited.
        edit(&mut volume, Some("replica:1"));
        assert_eq!(pending(&volume), None);
        edit(&mut volume, None);
        assert_eq!(pending(&volume), None);
        reconcile(&mut volume, &Outcome::Settled(types::Redundancy::copies(3)));
        edit(&mut volume, Some("replica:1"));
        assert!(pending(&volume).is_some());
        volume.status = None;
        assert_eq!(pending(&volume), None, "a new resource");
    }
}
