//! The stored keys of volumes, and the Secret that a volume's key moves from or returns to.

use k8s_api::Volume;
use k8s_openapi::api::core::v1::{PersistentVolume, Secret};
use kms::{KeeperError, MasterKeys, Records};
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use status::admin::{AdminAnswer, AdminRequest};
use status::keys::{WrappedKey, WrappedKeyRequest};

use crate::api::get;
use crate::cache::list;
use crate::metadata_client::{MetadataClient, VolumeService as _};
use crate::provisioner::references::handle_of;
use crate::volume::NUMBER;
use crate::{Operator, handle};

/// The annotation of a Volume that names its Secret in Holdfast's namespace.
const KEY_SECRET: &str = "holdfast.io/key-secret";

pub struct ClusterRecords<'a> {
    pub operator: &'a Operator,
    pub service: &'a MetadataClient,
}

fn failed(why: impl std::fmt::Display) -> KeeperError {
    KeeperError::Records(why.to_string())
}

#[async_trait::async_trait]
impl Records for ClusterRecords<'_> {
    fn cluster(&self) -> String {
        self.service.cluster_id()
    }

    async fn ask(&self, request: WrappedKeyRequest) -> Result<Vec<WrappedKey>, KeeperError> {
        match self.service.ask(AdminRequest::WrappedKeys(request)).await {
            Ok(AdminAnswer::WrappedKeys { keys }) => Ok(keys),
            Ok(AdminAnswer::Refused { why, temporary: true, .. }) => Err(KeeperError::Unavailable(why)),
            Ok(AdminAnswer::Refused { why, .. }) => Err(KeeperError::Records(why)),
            Ok(_) => Err(failed("the metadata service sent a reply of an unexpected type")),
            Err(error) => Err(KeeperError::Unavailable(error.to_string())),
        }
    }

    async fn master_keys(&self, volume: &WrappedKey) -> Result<MasterKeys, KeeperError> {
        let name = secret_of(self.operator, &self.service.cluster_id(), volume).await?;
        let secret = get::<Secret>(&self.operator.api(), &name).await.map_err(failed)?;
        let data = secret
            .ok_or_else(|| failed(format!("the Secret {name} does not exist")))?
            .data
            .unwrap_or_default();
        let entries = data
            .iter()
            .map(|(version, key)| (version.as_str(), std::str::from_utf8(&key.0).unwrap_or_default()));
        Ok(MasterKeys::new(entries)?)
    }
}

/// The name of a volume's Secret, or else of the source that a clone has its key from. No other is tried: a node may have stored the
/// wrapped key of another class in this volume.
pub async fn secret_of(
    operator: &Operator,
    cluster: &str,
    volume: &WrappedKey,
) -> Result<String, KeeperError> {
    let resource = match &volume.name {
        Some(name) => get::<Volume>(&operator.api(), name).await.map_err(failed)?,
        None => None,
    };
    if let Some(secret) = own_secret(operator, cluster, volume.volume, resource.as_ref()).await? {
        return Ok(secret);
    }
    let source = resource.and_then(|resource| handle::parse(cluster, &resource.spec.source?).ok());
    if let Some((source, _)) = source {
        let by_number = ListParams::default().labels(&format!("{NUMBER}={source}"));
        let found = list::trimmed(&operator.api::<Volume>(), by_number).await.map_err(failed)?;
        if let Some(secret) = own_secret(operator, cluster, source, found.first()).await? {
            return Ok(secret);
        }
    }
    Err(failed(format!(
        "no PersistentVolume names a Secret for it in the namespace {}; copy its Secret there, and name the copy in the \
         annotation {KEY_SECRET} of its Volume",
        operator.settings.namespace
    )))
}

/// The Secret that a volume's resource or its PersistentVolume names.
async fn own_secret(
    operator: &Operator,
    cluster: &str,
    volume: u32,
    resource: Option<&Volume>,
) -> Result<Option<String>, KeeperError> {
    let namespace = &operator.settings.namespace;
    if let Some(secret) = resource.and_then(|resource| resource.annotations().get(KEY_SECRET)) {
        return Ok(Some(secret.clone()));
    }
    let (cache, handle) = (&operator.caches.persistent_volumes, handle::format(cluster, volume, None));
    let is_ours = |pv: &PersistentVolume| handle_of(pv) == Some(handle.as_str());
    let candidates = match cache.matching(is_ours) {
        Some(cached) => cached,
        None => cache.read_all().await.map_err(failed)?,
    };
    let names: Vec<String> = candidates.iter().filter(|pv| is_ours(pv)).map(|pv| pv.name_any()).collect();
    for name in names {
        // The cache omits the Secret.
        let pv = get(&Api::<PersistentVolume>::all(operator.client.clone()), &name).await.map_err(failed)?;
        let secret = pv.and_then(|pv| pv.spec?.csi?.node_stage_secret_ref);
        if let Some(name) = secret
            .filter(|secret| secret.namespace.as_ref() == Some(namespace))
            .and_then(|secret| secret.name)
        {
            return Ok(Some(name));
        }
    }
    Ok(None)
}
