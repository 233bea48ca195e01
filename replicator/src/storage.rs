//! This site's extents and keys, as the engines use them.

use std::sync::Arc;

use anyhow::{Context, bail};
use clock::SystemClock;
use codec::{MasterKeys, VolumeKey};
use enroll::KeyClient;
use extents::{Extents, Placement};
use meta_client::MetaService;
use namespace::{Answer, Command, Envelope, PolicyChange, Reply, SessionInfo, VolumeInfo};
use one_way::{BoxFuture, Site, Storage};
use types::{Errno, KmsWrapped, SessionId, VolumeId};

/// Reads the master keys. It is called for each transfer, so a rotation needs no restart.
pub type KeySource = Arc<dyn Fn() -> anyhow::Result<MasterKeys> + Send + Sync>;

/// The disks and the keys of this installation. `holdfast up` uses it too, for volume backups.
pub struct LocalStorage {
    /// The metadata service.
    pub service: Arc<dyn MetaService>,
    /// The placement groups.
    pub placement: Arc<dyn Placement>,
    /// The master keys of encrypted volumes.
    pub keys: Option<KeySource>,
    /// The source of the keys that a KMS wraps.
    pub key_client: Option<KeyClient>,
}

impl Storage for LocalStorage {
    fn extents<'a>(
        &'a self,
        volume: &'a VolumeInfo,
        session: Option<SessionInfo>,
    ) -> BoxFuture<'a, Result<Arc<Extents>, String>> {
        Box::pin(async move {
            let (session, placement) = (session.map(|info| info.session), Arc::clone(&self.placement));
            let extents = Extents::new(volume.id, session.unwrap_or(SessionId(0)), 1, placement, None)
                .with_seal_threads()
                .without_mount();
            extents.follow(&volume.options);
            extents.note_stored(volume.used);
            if volume.options.is_encrypted() {
                let name = String::from_utf8_lossy(&volume.name);
                let key = self.key(volume, session).await;
                if let Some(key) =
                    key.map_err(|error| format!("cannot unlock the encrypted volume {name}: {error:#}"))?
                {
                    extents.unlock(key);
                }
            }
            Ok(Arc::new(extents))
        })
    }
}

impl LocalStorage {
    /// This installation, as the process with this node number and incarnation uses it.
    pub fn into_site(self, node: u64, incarnation: u64) -> Site {
        let (service, clock) = (Arc::clone(&self.service), Arc::new(SystemClock::new()));
        Site { service, storage: Arc::new(self), clock, node, incarnation }
    }

    /// A writer creates the key and wraps it with the current master key, because nobody mounts a secondary. A reader gets `None` for
    /// a volume that was never written.
    async fn key(&self, info: &VolumeInfo, writer: Option<SessionId>) -> anyhow::Result<Option<VolumeKey>> {
        let volume = info.id;
        loop {
            let rows = self.service.read(namespace::row_of_key(volume)).await?.into_rows()?;
            let old = namespace::wrapped_key(&rows).ok().context("its key is malformed")?;
            if KmsWrapped::is_format_of(&old) || info.options.kms_key().is_some() {
                let key = self.key_from_kms(volume).await?;
                self.confirm_key(volume, writer, old).await;
                return Ok(Some(key));
            }
            let master = self.keys.as_ref().context(
                "there is no master key; start the replicator (on one machine, `holdfast up`) with --key-file",
            )?()?;
            let key = (!old.is_empty()).then(|| master.unwrap(&old)).transpose()?;
            let Some(session) = writer.filter(|_| codec::version_of(&old) != Some(master.current())) else {
                self.confirm_key(volume, writer, old).await;
                return Ok(key);
            };
            if let Err(error) = master.check_current() {
                return key.map(Some).ok_or_else(|| error.into());
            }
            let (query, keeps_keys) = namespace::lookup_keeps_keys(volume);
            if key.is_some()
                && !matches!(self.service.read(query).await?, Answer::Rows(rows) if keeps_keys(&rows).unwrap_or(false))
            {
                return Ok(key);
            }
            let key = key.unwrap_or_else(VolumeKey::generate);
            let change = PolicyChange::SetKey { old, new: master.wrap(&key) };
            match self
                .service
                .call(Envelope { slot: None, command: Command::Policy(volume, session, change) })
                .await?
            {
                Reply::Done | Reply::Failed(Errno::EAGAIN) => {}
                Reply::Failed(Errno::EDQUOT) => {
                    tracing::warn!(%volume, "cannot rotate the key of a volume that has too many earlier keys; see `holdfast key list`");
                    return Ok(Some(key));
                }
                other => bail!("cannot store its key: {other:?}"),
            }
        }
    }

    /// Lets the earlier keys of a volume expire, after its writer has unwrapped `stored`. The next transfer repeats a failure.
    async fn confirm_key(&self, volume: VolumeId, writer: Option<SessionId>, stored: Vec<u8>) {
        let Some(session) = writer else { return };
        let (query, expires_keys) = namespace::lookup_expires_keys(volume);
        if matches!(self.service.read(query).await, Ok(Answer::Rows(rows)) if expires_keys(&rows).unwrap_or(false))
        {
            let command = Command::Policy(volume, session, PolicyChange::ConfirmKey(stored));
            if let Err(error) = self.service.call(Envelope { slot: None, command }).await {
                tracing::debug!(%volume, %error, "cannot confirm a volume's key, so its earlier keys stay for now");
            }
        }
    }

    async fn key_from_kms(&self, volume: VolumeId) -> anyhow::Result<VolumeKey> {
        let operator = self.key_client.as_ref().context(
            "its key belongs in a KMS, which only the operator on Kubernetes can use; see its option kmsKey",
        )?;
        process::forbid_core_dumps();
        VolumeKey::from_bytes(&operator.fetch(volume.0).await?)
            .context("the operator has sent a malformed key")
    }
}
