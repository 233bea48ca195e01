//! Deletes volumes and snapshots through `spec.erase`.
//!
//! The field is set only while a request waits. A caller that gets an error may decide to keep the data, and a field that
//! stayed set would delete it as soon as the obstacle is gone.

use k8s_api::{Volume, VolumeSpec};
use kube::api::{Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use serde_json::json;
use volume_api::{Answer, ErrorCode, Refusal};

use super::{Provisioner, Reconciled, api_failure, quantity, unavailable};
use crate::handle;

/// Where the resource of a deletion comes from, which decides how a failed deletion is undone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Origin {
    /// It existed before, and stays.
    Existing,
    /// It was created for the deletion, and is removed again.
    Temporary,
}

impl Provisioner {
    pub(super) async fn delete(&self, number: u32) -> Result<Answer, Refusal> {
        self.ensure_unreferenced(number).await?;
        let (name, origin) = match self.find(number).await? {
            Some(volume) => (volume.name_any(), Origin::Existing),
            None => (self.create_temporary(number).await?, Origin::Temporary),
        };
        self.erase::<Volume>(&name, origin).await.map(|()| Answer::Done)
    }

    /// Refuses to delete a volume that another PersistentVolume references.
    async fn ensure_unreferenced(&self, number: u32) -> Result<(), Refusal> {
        let handle = handle::format(&self.cluster().await?, number, None);
        match self.references.find(&self.persistent_volumes, &handle).await.map_err(unavailable)? {
            None => Ok(()),
            Some(other) => Err(Refusal::new(
                ErrorCode::InUse,
                format!("PersistentVolume {other} uses the same volume; delete that PersistentVolume first"),
            )),
        }
    }

    /// Creates a resource that erases a volume whose own resource was deleted. Returns its name.
    async fn create_temporary(&self, number: u32) -> Result<String, Refusal> {
        let (api, name, id) = (self.volumes(), format!("volume-{number}"), Some(number.into()));
        let spec = VolumeSpec {
            capacity: quantity(types::BLOCK),
            volume_id: id,
            erase: true,
            ..VolumeSpec::default()
        };
        match api.create(&PostParams::default(), &Volume::new(&name, spec)).await {
            Err(kube::Error::Api(status)) if status.code == 409 => {
                if api.get(&name).await.map_err(api_failure)?.number() != id {
                    let why = format!(
                        "cannot delete volume {number}: it has no Volume, and the Volume {name} belongs to other \
                         data; create a Volume with spec.volumeID {number}"
                    );
                    return Err(Refusal::new(ErrorCode::Later, why));
                }
            }
            made => drop(made.map_err(api_failure)?),
        }
        Ok(name)
    }

    /// Sets `spec.erase` and waits until the resource is gone. After any failure, it withdraws the request.
    pub(super) async fn erase<K: Reconciled>(&self, name: &str, origin: Origin) -> Result<(), Refusal> {
        let Err(refusal) = self.await_erasure::<K>(name).await else { return Ok(()) };
        let withdrawn = match origin {
            Origin::Existing => self.set_erase::<K>(name, None).await,
            Origin::Temporary => self.remove::<K>(name).await,
        };
        if let Err(error) = withdrawn {
            tracing::warn!(name, %error, "cannot withdraw a failed deletion; the next attempt will");
        }
        Err(refusal)
    }

    async fn await_erasure<K: Reconciled>(&self, name: &str) -> Result<(), Refusal> {
        self.set_erase::<K>(name, Some(true)).await?;
        let is_final = |one: Option<&K>| one.is_none_or(|one| !one.is_erasing() || one.refusal().is_some());
        let Some(resource) = self.wait(name, is_final).await? else { return Ok(()) };
        Err(resource.refusal().filter(|_| resource.is_erasing()).unwrap_or_else(|| {
            let why = format!("the deletion of {} {name} was withdrawn; its events say why", K::kind(&()));
            Refusal::new(ErrorCode::Later, why)
        }))
    }

    /// Sets or removes the field. Succeeds if the resource does not exist.
    async fn set_erase<K: Reconciled>(&self, name: &str, erase: Option<bool>) -> Result<(), Refusal> {
        let api: Api<K> = Api::namespaced(self.client.clone(), &self.namespace);
        let patch = Patch::Merge(json!({"spec": {"erase": erase}}));
        match api.patch(name, &PatchParams::default(), &patch).await {
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            patched => patched.map(drop).map_err(api_failure),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use volume_api::ErrorCode;

    use super::Provisioner;
    use crate::mock_api::MockApi;

    async fn start() -> (MockApi, Provisioner) {
        let (api, operator) = MockApi::start().await;
        let status = k8s_api::ClusterStatus { cluster_id: Some("c".into()), ..Default::default() };
        api.list("clusters", json!([k8s_api::Cluster { status: Some(status), ..Default::default() }]));
        api.list("persistentvolumes", json!([]));
        (api, Provisioner::new(operator.client, operator.settings.namespace))
    }

    /// A Volume or Snapshot whose deletion the operator has refused.
    fn refused(name: &str) -> Value {
        let ready = json!({"type": "Ready", "status": "False", "reason": "InUse", "message": "", "lastTransitionTime": ""});
        let member = json!({"handle": "h", "volumeID": 7, "number": 1, "capacityBytes": 1, "flushed": true});
        json!({
            "metadata": {"name": name, "resourceVersion": "1"},
            "spec": {"capacity": "1Gi", "erase": true},
            "status": {"volumeID": 7, "members": [member], "conditions": [ready]},
        })
    }

    fn erase_values(api: &MockApi) -> Vec<Value> {
        api.changes().iter().map(|change| change.body["spec"].clone()).collect()
    }

    #[tokio::test]
    async fn a_refused_deletion_is_withdrawn() {
        let (api, provisioner) = start().await;
        for resource in ["volumes", "snapshots"] {
            api.list(resource, json!([refused("a")]));
            api.reply(&format!("PATCH {resource}/a"), refused("a"));
        }
        let set_and_removed = [json!({"erase": true}), json!({"erase": null})];
        assert_eq!(provisioner.delete(7).await.expect_err("refused").kind, ErrorCode::InUse);
        assert_eq!(erase_values(&api), set_and_removed);
        assert_eq!(provisioner.delete_snapshot(7, 1).await.expect_err("refused").kind, ErrorCode::InUse);
        assert_eq!(erase_values(&api), set_and_removed);
    }

    #[tokio::test]
    async fn a_failed_deletion_leaves_no_resource_behind_and_spares_a_namesake() {
        let (api, provisioner) = start().await;
        api.list("volumes", json!([]));
        api.fail("PATCH volumes/volume-7");
        provisioner.delete(7).await.expect_err("failed");
        let changes: Vec<String> = api.changes().into_iter().map(|change| change.what).collect();
        assert_eq!(changes, ["POST volumes", "PATCH volumes/volume-7", "DELETE volumes/volume-7"]);

        api.conflict("POST volumes");
        api.reply("GET volumes/volume-8", refused("volume-8"));
        provisioner.delete(8).await.expect_err("that resource has volume 7");
        assert_eq!(api.changes().len(), 1);
    }
}
