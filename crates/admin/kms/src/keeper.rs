//! The life of a volume's key in a KMS: its creation, its move from a Secret and back, and its rotation.
//!
//! Each step replaces the stored key only if that has not changed meanwhile, so several operators may work at once.

use std::collections::BTreeMap;

use codec::{KeyError, MasterKeys, VolumeKey};
use status::keys::{WrappedKey, WrappedKeyAction, WrappedKeyRequest};
use types::{KmsWrapped, VolumeId};

use crate::client::{Kms, KmsError};

/// How often a key is read again after another process has replaced it.
const ATTEMPTS: usize = 3;

/// The volume in the context of a test of a KMS key. No volume has this ID.
const NO_VOLUME: VolumeId = VolumeId(0);

/// Why a volume's key is not available, or cannot be moved.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KeeperError {
    /// The KMS has failed.
    #[error(transparent)]
    Kms(#[from] KmsError),
    /// The metadata service has not answered.
    #[error("{0}")]
    Unavailable(String),
    /// The metadata service has refused the request, or the volume's Secret cannot be read.
    #[error("{0}")]
    Records(String),
    /// The Secret's master keys cannot unwrap the key.
    #[error("the volume's Secret does not fit: {0}")]
    Master(#[from] KeyError),
    /// Nodes unwrap such a key themselves. They can replace it too, so it proves nothing about the volume.
    #[error("the volume has no kmsKey, so its PersistentVolume must name a Secret")]
    NotInKms,
    /// Other processes keep replacing the key.
    #[error("the volume's key is being changed; try again")]
    Contended,
}

/// The stored keys of a cluster, and its Secrets.
#[async_trait::async_trait]
pub trait Records: Sync {
    /// The cluster's ID.
    fn cluster(&self) -> String;

    /// Sends a request to the metadata leader.
    async fn ask(&self, request: WrappedKeyRequest) -> Result<Vec<WrappedKey>, KeeperError>;

    /// The master keys in the Secret of this volume.
    async fn master_keys(&self, volume: &WrappedKey) -> Result<MasterKeys, KeeperError>;
}

/// The result of a pass over all volumes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Sweep {
    /// The KMS keys that volumes name, each with its latest version or the reason why it cannot be used.
    pub keys: BTreeMap<String, Result<String, KmsError>>,
    /// The KMS keys that wrap the current key of some volume, and whether any of those volumes is not deleted.
    pub needed: BTreeMap<String, bool>,
    /// The volumes whose key could not be moved or rotated although their KMS key works, by ID: the name, and the reason.
    pub stuck: BTreeMap<u32, (Option<String>, KeeperError)>,
    /// Whether no KMS is configured, so that none of the needed keys can be used.
    pub lacks_kms: bool,
}

impl Sweep {
    /// Finds the KMS keys that the volumes of a cluster without a KMS need. That includes those for a first mount.
    pub async fn without_kms(records: &dyn Records) -> Result<Sweep, KeeperError> {
        let (mut sweep, mut after) = (Sweep { lacks_kms: true, ..Sweep::default() }, 0);
        loop {
            let page = page_after(records, after).await?;
            let Some(last) = page.last() else { return Ok(sweep) };
            after = last.volume;
            for WrappedKey { name, kms_key, wrapped, .. } in page {
                let first = kms_key.filter(|_| wrapped.is_empty() && name.is_some());
                if let Some(key) = KmsWrapped::parse(&wrapped).map(|wrapped| wrapped.key).or(first) {
                    *sweep.needed.entry(key).or_default() |= name.is_some();
                }
            }
        }
    }
}

async fn page_after(records: &dyn Records, volume: u32) -> Result<Vec<WrappedKey>, KeeperError> {
    records.ask(WrappedKeyRequest { volume, action: WrappedKeyAction::ListAfter }).await
}

/// Keeps the keys of one cluster in one KMS.
#[derive(Clone, Copy)]
pub struct Keeper<'a> {
    /// The KMS.
    pub kms: &'a Kms,
    /// The cluster.
    pub records: &'a dyn Records,
}

impl Keeper<'_> {
    /// The stored key of a volume.
    pub async fn stored(&self, volume: u32) -> Result<WrappedKey, KeeperError> {
        self.one(volume, WrappedKeyAction::Get).await
    }

    /// The key of a volume, which is created or moved to the KMS first if necessary.
    pub async fn key(&self, mut stored: WrappedKey) -> Result<VolumeKey, KeeperError> {
        for _ in 0..ATTEMPTS {
            if KmsWrapped::is_format_of(&stored.wrapped) {
                return self.unwrap(&stored).await;
            }
            self.wanted(&stored).ok_or(KeeperError::NotInKms)?;
            stored = self.rewrap(&stored).await?;
        }
        Err(KeeperError::Contended)
    }

    /// Tests each KMS key, and wraps every volume's key as its option `kmsKey` says, with the latest version.
    pub async fn sweep(&self) -> Result<Sweep, KeeperError> {
        self.kms.renew().await;
        let (mut sweep, mut samples, mut after) = (Sweep::default(), BTreeMap::new(), 0);
        loop {
            let page = page_after(self.records, after).await?;
            let Some(last) = page.last() else { break };
            after = last.volume;
            for mut stored in page {
                if self.is_due(&stored, &mut sweep).await {
                    match self.rewrap(&stored).await {
                        Ok(now) => stored = now,
                        // Otherwise each further volume would wait for a timeout.
                        Err(error @ KeeperError::Unavailable(_)) => return Err(error),
                        Err(KeeperError::Kms(error)) if error.is_outage() => return Err(error.into()),
                        Err(error) => {
                            sweep.stuck.insert(stored.volume, (stored.name.clone(), error));
                        }
                    }
                }
                let Some(wrapped) = KmsWrapped::parse(&stored.wrapped) else { continue };
                *sweep.needed.entry(wrapped.key.clone()).or_default() |= stored.name.is_some();
                if !sweep.stuck.contains_key(&stored.volume) {
                    samples.entry(wrapped.key.clone()).or_insert(wrapped);
                }
            }
        }
        // A KMS that was set up again may have another key of the same name and version.
        for (name, wrapped) in samples {
            if matches!(sweep.keys.get(&name), Some(Ok(_)))
                && let Err(error) = self.kms.unwrap(&self.records.cluster(), &wrapped).await
            {
                sweep.keys.insert(name, Err(error));
            }
        }
        Ok(sweep)
    }

    /// The KMS key that is to wrap a volume's key; `None` for its Secret. A deleted volume has no resource that names a Secret, so
    /// it neither enters nor leaves the KMS.
    fn wanted(&self, stored: &WrappedKey) -> Option<String> {
        let name = match stored.name {
            Some(_) => stored.kms_key.clone()?,
            None => {
                let now = KmsWrapped::parse(&stored.wrapped)?;
                stored.kms_key.clone().unwrap_or(now.key)
            }
        };
        Some(self.kms.replaced_keys.get(&name).cloned().unwrap_or(name))
    }

    /// Whether a stored key differs from what its volume asks for, and the KMS key for that works.
    async fn is_due(&self, stored: &WrappedKey, sweep: &mut Sweep) -> bool {
        let Some(name) = self.wanted(stored) else { return stored.name.is_some() };
        if !sweep.keys.contains_key(&name) {
            let outage =
                sweep.keys.values().find_map(|known| known.clone().err().filter(KmsError::is_outage));
            let latest = match outage {
                Some(outage) => Err(outage),
                None => self.latest_version(&name).await,
            };
            sweep.keys.insert(name.clone(), latest);
        }
        let Some(Ok(latest)) = sweep.keys.get(&name) else { return false };
        let is_current =
            KmsWrapped::parse(&stored.wrapped).is_some_and(|now| now.key == name && now.version == *latest);
        // The first mount creates the key.
        !is_current && !stored.wrapped.is_empty()
    }

    /// Wraps a random key, which needs no other permission than the real ones do.
    async fn latest_version(&self, name: &str) -> Result<String, KmsError> {
        Ok(self.kms.wrap(name, &self.records.cluster(), NO_VOLUME, &VolumeKey::generate()).await?.version)
    }

    async fn unwrap(&self, stored: &WrappedKey) -> Result<VolumeKey, KeeperError> {
        if !KmsWrapped::is_format_of(&stored.wrapped) {
            return Ok(self.records.master_keys(stored).await?.unwrap(&stored.wrapped)?);
        }
        let wrapped = KmsWrapped::parse(&stored.wrapped).ok_or(KmsError::Foreign)?;
        Ok(self.kms.unwrap(&self.records.cluster(), &wrapped).await?)
    }

    /// Returns what is stored afterwards, which another process may have written.
    async fn rewrap(&self, stored: &WrappedKey) -> Result<WrappedKey, KeeperError> {
        let key = if stored.wrapped.is_empty() { VolumeKey::generate() } else { self.unwrap(stored).await? };
        let wanted = self.wanted(stored);
        let new = match &wanted {
            Some(name) => {
                let wrapped =
                    self.kms.wrap(name, &self.records.cluster(), VolumeId(stored.volume), &key).await?;
                wrapped.to_bytes().ok_or_else(|| KmsError::Name(name.clone()))?
            }
            None => {
                let master = self.records.master_keys(stored).await?;
                master.check_current()?;
                master.wrap(&key)
            }
        };
        let change = WrappedKeyAction::Store { old: stored.wrapped.clone(), new: new.clone() };
        let now = self.one(stored.volume, change).await?;
        if now.wrapped == new {
            tracing::info!(volume = stored.volume, kms_key = wanted.as_deref(), "wrapped a volume's key");
        }
        Ok(now)
    }

    async fn one(&self, volume: u32, action: WrappedKeyAction) -> Result<WrappedKey, KeeperError> {
        let found = self.records.ask(WrappedKeyRequest { volume, action }).await?.pop();
        found.ok_or_else(|| KeeperError::Records(format!("there is no encrypted volume {volume}")))
    }
}
