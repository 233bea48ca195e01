//! Applies `spec.snapshotSchedule`, `spec.snapshotLimit` and `spec.trashRetention` of a Volume.
//!
//! A field that was never set leaves the volume as it is, so an adopted or recovered volume keeps its settings. Removing a
//! field restores the default.

use k8s_api::{Volume, VolumeSpec, VolumeStatus};
use volume_api::{Request, Settings};

use crate::api::set;
use crate::metadata_client::{MetadataError, VolumeService};

/// The condition that is false while the volume lacks the settings of its spec.
pub const APPLIED: &str = "SettingsApplied";

/// The settings in a spec.
pub fn wanted(spec: &VolumeSpec) -> Settings {
    Settings::from_values(Settings::NAMES.map(|name| spec.fields.get(name).cloned()))
}

/// The settings that have taken effect.
pub fn applied(status: &VolumeStatus) -> Settings {
    let values = [&status.snapshot_schedule, &status.snapshot_limit, &status.trash_retention];
    Settings::from_values(values.map(Clone::clone))
}

/// Sends the settings that were edited to the volume `id`, and records the result. Returns whether to retry soon.
pub async fn sync(volume: &Volume, id: u32, service: &impl VolumeService, status: &mut VolumeStatus) -> bool {
    let (wanted, applied) = (wanted(&volume.spec), applied(status));
    let changes = std::array::from_fn(|at| {
        let (new, old) = (wanted.values()[at], applied.values()[at]);
        (new != old).then(|| new.unwrap_or(Settings::DEFAULTS[at]).to_owned())
    });
    let done: Result<_, MetadataError> = match wanted == applied {
        true => Ok(()),
        false => {
            let request = Request::Modify { volume: id, settings: Settings::from_values(changes) };
            service.request(&request).await.map(drop)
        }
    };
    if let Err(error) = done {
        set(&mut status.conditions, APPLIED, false, error.reason(), error.to_string());
        status.message = Some(format!("cannot apply the settings: {error}"));
        status.next_action = None;
        return error.is_temporary();
    }
    if wanted == Settings::default() {
        status.conditions.retain(|condition| condition.r#type != APPLIED);
    } else {
        set(
            &mut status.conditions,
            APPLIED,
            true,
            "Applied".into(),
            "the volume has the settings of its spec".into(),
        );
    }
    status.snapshot_schedule = wanted.snapshot_schedule;
    status.snapshot_limit = wanted.snapshot_limit;
    status.trash_retention = wanted.trash_retention;
    false
}

#[cfg(test)]
mod tests {
    use k8s_api::{Volume, VolumeStatus};
    use volume_api::{ErrorCode, Request, Settings};

    use super::sync;
    use crate::mock_service::MockService;

    #[tokio::test]
    async fn only_edits_are_sent_and_a_removed_field_restores_the_default() {
        let (service, mut volume, mut status) =
            (MockService::default(), Volume::default(), VolumeStatus::default());
        let retention = |value: &str| {
            let settings = Settings { trash_retention: Some(value.to_owned()), ..Settings::default() };
            Request::Modify { volume: 7, settings }
        };
        assert!(!sync(&volume, 7, &service, &mut status).await);
        assert_eq!((service.changes(), &status), (vec![], &VolumeStatus::default()));
        volume.spec.fields.set("trashRetention", Some("7d"));
        service.state().refusal = Some(ErrorCode::Later);
        assert!(sync(&volume, 7, &service, &mut status).await);
        assert_eq!((&status.trash_retention, status.conditions[0].status.as_str()), (&None, "False"));
        service.state().refusal = None;
        for _ in 0..2 {
            sync(&volume, 7, &service, &mut status).await;
        }
        assert_eq!(service.changes(), [retention("7d"), retention("7d")]);
        volume.spec.fields.set("trashRetention", None);
        sync(&volume, 7, &service, &mut status).await;
        assert_eq!((service.changes(), status.conditions), (vec![retention("default")], vec![]));
    }

    #[tokio::test]
    async fn a_setting_that_is_in_effect_is_not_checked_again() {
        let (service, mut volume) = (MockService::default(), Volume::default());
        volume.spec.fields.set("trashRetention", Some("30m"));
        let mut status = VolumeStatus { trash_retention: Some("30m".into()), ..VolumeStatus::default() };
        assert!(!sync(&volume, 7, &service, &mut status).await);
        assert!(service.changes().is_empty());
    }
}
