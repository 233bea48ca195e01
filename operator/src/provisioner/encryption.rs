//! Refuses a volume that would ignore the key Secret of its StorageClass.
//!
//! csi-provisioner removes the names of Secrets from the parameters, so the driver cannot check this.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::Api;
use types::{Encryption, VolumeOptions};
use volume_api::{ErrorCode, Refusal};

use super::{Provisioner, api_failure};
use crate::admin::objects::check_unencrypted;

impl Provisioner {
    /// A clone has the encryption of its `source`.
    pub(super) async fn check_key_is_used(
        &self,
        claim: &PersistentVolumeClaim,
        options: &VolumeOptions,
        source: Option<u32>,
    ) -> Result<(), Refusal> {
        let class = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
        let class = class.filter(|name| !name.is_empty() && !options.is_encrypted());
        let Some(class) = class else { return Ok(()) };
        let class =
            Api::<StorageClass>::all(self.client.clone()).get_opt(class).await.map_err(api_failure)?;
        let Some(Err(error)) = class.as_ref().map(check_unencrypted) else { return Ok(()) };
        if let Some(source) = source {
            // The snapshot of a deleted volume has no resource that would tell.
            let status = self.find(source).await?.and_then(|volume| volume.status);
            let is_plain = status.is_some_and(|status| {
                status
                    .fields
                    .get(VolumeOptions::ENCRYPTION)
                    .is_some_and(|cipher| cipher == Encryption::None.as_str())
            });
            if !is_plain {
                return Ok(());
            }
        }
        Err(Refusal::new(ErrorCode::Invalid, error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use types::{Encryption, VolumeOptions};
    use volume_api::ErrorCode;

    use super::Provisioner;
    use crate::DRIVER;
    use crate::mock_api::MockApi;

    #[tokio::test]
    async fn a_class_with_a_key_secret_must_encrypt() {
        let (api, operator) = MockApi::start().await;
        let provisioner = Provisioner::new(operator.client, operator.settings.namespace);
        let claim = json!({"metadata": {"name": "data"}, "spec": {"storageClassName": "c"}});
        api.reply("GET namespaces/apps/persistentvolumeclaims/data", claim);
        let claim = provisioner.claim(Some("apps/data")).await.expect("a reply").expect("a claim");
        for (parameter, encryption, refusal) in [
            ("csi.storage.k8s.io/node-stage-secret-name", Encryption::None, Some(ErrorCode::Invalid)),
            ("csi.storage.k8s.io/node-publish-secret-name", Encryption::None, Some(ErrorCode::Invalid)),
            ("csi.storage.k8s.io/node-stage-secret-name", Encryption::Aes256Gcm, None),
            ("compression", Encryption::None, None),
        ] {
            let class =
                json!({"metadata": {"name": "c"}, "provisioner": DRIVER, "parameters": {parameter: "x"}});
            api.reply("GET /apis/storage.k8s.io/v1/storageclasses/c", class);
            let options = VolumeOptions { encryption, ..VolumeOptions::default() };
            let checked = provisioner.check_key_is_used(&claim, &options, None).await;
            assert_eq!(checked.err().map(|refusal| refusal.kind), refusal, "{parameter}");
        }
    }
}
