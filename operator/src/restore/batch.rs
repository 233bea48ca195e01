//! `kubectl holdfast backup restore-all`: what the restores of many backups need beyond [`start`].

use std::collections::{BTreeMap, BTreeSet};

use k8s_api::Volume;
use k8s_openapi::api::core::v1::Namespace;
use kube::api::{ListParams, ObjectMeta, PostParams};
use kube::{Api, Client, ResourceExt};
use status::volume_backup::{BackedUpVolume, BackupEntry};

use super::objects::{self, RESTORED_FROM};
use super::{Choices, Stage, Started, claims, stage, start};
use crate::api::{ApiError, get};
use crate::{cache, claim};

/// Restores with the same choices.
pub struct Batch {
    client: Client,
    /// Holdfast's own.
    namespace: String,
    choices: Choices,
}

/// The source of a restore that an earlier command has begun.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origin {
    /// The target.
    pub target: String,
    /// The backup's ID.
    pub backup: String,
    /// The volume's name in the backup.
    pub volume: String,
    /// Whether it has ended with a volume that can be used.
    pub is_done: bool,
}

impl Batch {
    /// `namespace` is Holdfast's own.
    pub fn new(client: Client, namespace: &str, choices: Choices) -> Batch {
        Batch { client, namespace: namespace.to_owned(), choices }
    }

    /// Where the claim comes from that this volume would get; `None` if it does not exist, or no restore has created it.
    pub async fn origin(&self, saved: &BackedUpVolume) -> anyhow::Result<Option<Origin>> {
        let name = objects::claim_name(saved, &self.choices)?;
        let Some(existing) = get(&claims(&self.client, &name), &name.name).await? else { return Ok(None) };
        if objects::volume_of(&existing).is_none() || existing.metadata.deletion_timestamp.is_some() {
            return Ok(None);
        }
        let source = existing.annotations().get(RESTORED_FROM).map_or("", String::as_str);
        let [target, backup, volume] = Vec::from_iter(source.split('/'))[..] else { return Ok(None) };
        let is_done = claim::volume_name(&existing).is_some();
        Ok(Some(Origin { target: target.into(), backup: backup.into(), volume: volume.into(), is_done }))
    }

    /// As [`start`], but first creates the namespaces that are missing.
    pub async fn start(
        &self,
        backup: &BackupEntry,
        volumes: &[&BackedUpVolume],
    ) -> anyhow::Result<Vec<Started>> {
        let mut namespaces = BTreeSet::new();
        for volume in volumes.iter().filter(|_| !self.choices.dry_run) {
            namespaces.insert(objects::claim_name(volume, &self.choices)?.namespace);
        }
        for name in namespaces {
            self.create_namespace(&name).await?;
        }
        start(&self.client, &self.namespace, backup, volumes, &self.choices).await
    }

    async fn create_namespace(&self, name: &str) -> Result<(), ApiError> {
        let api = Api::<Namespace>::all(self.client.clone());
        // A user may have rights in a namespace without the right to read it. If it is missing, the claim's error says so.
        if !matches!(api.get_opt(name).await, Ok(None)) {
            return Ok(());
        }
        let metadata = ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() };
        match api.create(&PostParams::default(), &Namespace { metadata, ..Namespace::default() }).await {
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
            created => created.map(drop).map_err(|why| ApiError::new::<Namespace>("create", name, why)),
        }
    }

    /// How far these restores have come, by the names of their volumes. It lists the Volumes, and reads only the claims whose data is
    /// restored.
    pub async fn stages(&self, all: &[&Started]) -> anyhow::Result<BTreeMap<String, Stage>> {
        let (api, mut resources) =
            (Api::<Volume>::namespaced(self.client.clone(), &self.namespace), BTreeMap::new());
        let keep = |volume: Volume| {
            if volume.spec.restore_from.is_some() {
                resources.insert(volume.name_any(), volume);
            }
        };
        let listed = cache::list::for_each(&api, ListParams::default(), keep).await;
        listed.map_err(|why| ApiError::new::<Volume>("list", "objects", why))?;
        let mut stages = BTreeMap::new();
        for started in all {
            let found = stage(&self.client, started, resources.get(&started.volume)).await?;
            stages.insert(started.volume.clone(), found);
        }
        Ok(stages)
    }
}
