//! The key of an encrypted volume: creating it, unwrapping it, and wrapping it with a new master key.
//!
//! The holder keeps the unwrapped key in memory, so a failover needs no master key. If a KMS wraps the key, the operator
//! does all of that, and sends only the volume's key.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use codec::{KeyError, MasterKeys, VolumeKey};
use enroll::{FetchKeyError, KeyClient};
use meta_client::{MetaService, Session, SessionError};
use namespace::{Answer, Lookup, PolicyChange, Reply};
use types::{Errno, KmsWrapped, VolumeOptions};

use crate::error::StartError;
use crate::open_volume::find_volume;

/// How often a mount confirms that its master keys unwrap the stored key.
const CONFIRM_EVERY: Duration = Duration::from_secs(86_400);

/// How long that may take. Nothing depends on it but the expiry of earlier keys.
const CONFIRM_WITHIN: Duration = Duration::from_secs(2);

/// How a mount of an encrypted volume gets its key.
pub struct Keys {
    /// The master keys. A failover needs none.
    pub master: Option<MasterKeys>,
    /// The operator, on Kubernetes.
    pub operator: Option<KeyClient>,
    /// Memory that the holder keeps; empty until the volume is unlocked.
    pub memory: File,
}

/// Why a volume's key is not available.
#[derive(Debug, thiserror::Error)]
pub enum UnlockError {
    /// The user has given no master keys.
    #[error("no key was given; name a Secret or a kmsKey in the StorageClass, or pass --key-file")]
    NoMasterKey,
    /// Only the operator can unwrap or create the key.
    #[error("its key belongs in a KMS, which only the operator on Kubernetes can use; see its option kmsKey")]
    InKms,
    /// The operator has not sent the key.
    #[error(transparent)]
    Operator(#[from] FetchKeyError),
    /// The master keys cannot unwrap the volume's key.
    #[error(
        "the Secret or key file does not fit: {0}; if it is right, look for an earlier key with `holdfast key list`"
    )]
    Master(#[from] KeyError),
    /// The current master key must not protect a new volume.
    #[error(transparent)]
    Unfit(KeyError),
    /// The key file or the holder's memory cannot be used.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The session is over.
    #[error(transparent)]
    Session(#[from] SessionError),
    /// The metadata service returned an unexpected response.
    #[error("the metadata service cannot read or store the volume's key")]
    Service,
}

impl Keys {
    /// The keys of a process that has no holder.
    pub fn without_holder(master: Option<MasterKeys>, operator: Option<KeyClient>) -> io::Result<Keys> {
        if master.is_some() {
            process::forbid_core_dumps();
        }
        let memory = rustix::fs::memfd_create("volume-key", rustix::fs::MemfdFlags::CLOEXEC)?;
        Ok(Keys { master, operator, memory: memory.into() })
    }

    /// Gets the volume's key, and keeps it for this engine and the next. A mount that resumes has it already, and needs neither a
    /// master key nor the operator.
    pub(crate) async fn unlock(&self, session: &Session, options: &VolumeOptions) -> Result<(), UnlockError> {
        if self.kept().is_some() {
            return Ok(());
        }
        let key = match &self.master {
            Some(master) => {
                warn_of_key_text(session, master);
                match unwrap(session, master, None).await {
                    Err(UnlockError::InKms) => self.fetch(session).await?,
                    unwrapped => unwrapped?.key,
                }
            }
            None if options.kms_key().is_some() => self.fetch(session).await?,
            None if KmsWrapped::is_format_of(&stored_key(session).await?) => self.fetch(session).await?,
            None => return Err(UnlockError::NoMasterKey),
        };
        Ok(self.memory.write_all_at(key.as_bytes(), 0)?)
    }

    async fn fetch(&self, session: &Session) -> Result<VolumeKey, UnlockError> {
        let operator = self.operator.as_ref().ok_or(UnlockError::InKms)?;
        process::forbid_core_dumps();
        let before = stored_key(session).await?;
        let key = VolumeKey::from_bytes(&operator.fetch(session.info().volume.0).await?)
            .ok_or(UnlockError::Service)?;
        confirm(session, |stored| *stored == *before).await;
        Ok(key)
    }

    /// The key that [`Keys::unlock`] has kept.
    pub(crate) fn kept(&self) -> Option<VolumeKey> {
        let mut bytes = [0; VolumeKey::LEN];
        self.memory.read_exact_at(&mut bytes, 0).ok().and_then(|()| VolumeKey::from_bytes(&bytes))
    }
}

/// Checks that a key that the user has given for a volume will be used. A volume that does not exist passes.
///
/// # Errors
/// [`StartError::NotEncrypted`], or the volume cannot be looked up.
#[border::boxed]
pub async fn require_encrypted(service: &dyn MetaService, name: &str) -> Result<(), StartError> {
    match find_volume(service, name).await {
        Ok(volume) if !volume.options.is_encrypted() => Err(StartError::NotEncrypted(name.to_owned())),
        Ok(_) | Err(StartError::NoVolume(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// The master keys of a key file, or of a mounted Secret with one file for each version.
///
/// # Errors
/// It cannot be read, or is no key file.
pub fn read_key_file(path: &Path) -> anyhow::Result<MasterKeys> {
    if path.is_dir() {
        return read_key_directory(path)
            .with_context(|| format!("cannot read the keys in {}", path.display()));
    }
    let text =
        user_file::read(path).with_context(|| format!("cannot read the key file {}", path.display()))?;
    MasterKeys::parse(&text)
        .with_context(|| format!("the key file {} needs lines of the form VERSION:KEY", path.display()))
}

fn read_key_directory(path: &Path) -> anyhow::Result<MasterKeys> {
    let mut keys = Vec::new();
    for entry in std::fs::read_dir(path)? {
        let version = entry?.file_name().to_string_lossy().into_owned();
        // Names that start with a dot are kubelet's own entries.
        if !version.starts_with('.') {
            keys.push((
                user_file::read_key(&path.join(&version)).with_context(|| format!("key {version}"))?,
                version,
            ));
        }
    }
    Ok(MasterKeys::new(keys.iter().map(|(key, version)| (version.as_str(), key.as_str())))?)
}

fn warn_of_key_text(session: &Session, master: &MasterKeys) {
    for warning in master.warnings() {
        tracing::warn!(volume = %session.info().volume, "{warning}");
    }
}

/// The result of [`unwrap`].
struct Unwrapped {
    key: VolumeKey,
    /// Whether the current master key wraps it. If not, an older one of the same set does.
    is_current: bool,
}

/// Unwraps the volume's key, or creates it, and wraps it with the current master key. That rotation waits while the
/// volume could not keep the replaced key or the new one has a comment, and the volume shows its old version meanwhile.
///
/// `previous` are the master keys that this mount last used. They are accepted too if they share an older version with
/// `master`, so that an incomplete or mistyped new key can be corrected.
async fn unwrap(
    session: &Session,
    master: &MasterKeys,
    previous: Option<&MasterKeys>,
) -> Result<Unwrapped, UnlockError> {
    let volume = session.info().volume;
    loop {
        let old = stored_key(session).await?;
        if KmsWrapped::is_format_of(&old) {
            return Err(UnlockError::InKms);
        }
        let is_first = old.is_empty();
        let (key, mismatch) = match master.unwrap(&old) {
            _ if is_first => {
                master.check_current().map_err(UnlockError::Unfit)?;
                (VolumeKey::generate(), None)
            }
            Ok(key) if codec::version_of(&old) == Some(master.current()) => {
                return Ok(Unwrapped { key, is_current: true });
            }
            Ok(key) if master.check_current().is_err() => return Ok(Unwrapped { key, is_current: false }),
            Ok(key) if look_up(session, namespace::lookup_keeps_keys(volume)).await? => (key, None),
            Ok(key) => return Ok(Unwrapped { key, is_current: false }),
            // This cannot wait: the user has dropped the master key that protects the volume.
            Err(error) => {
                let previous = previous.filter(|previous| previous.overlaps(master));
                let key = previous.and_then(|previous| previous.unwrap(&old).ok());
                (key.ok_or_else(|| error.clone())?, Some(error))
            }
        };
        match session.change_policy(PolicyChange::SetKey { old, new: master.wrap(&key) }).await? {
            Reply::Done => {
                tracing::info!(%volume, version = master.current(), "wrapped a volume's key with a master key");
                return Ok(Unwrapped { key, is_current: true });
            }
            Reply::Failed(Errno::EAGAIN) => {}
            Reply::Failed(Errno::EPERM) if is_first => return Err(UnlockError::InKms),
            // With `EPERM`, the operator is about to move the key to the KMS.
            Reply::Failed(Errno::EDQUOT | Errno::EPERM) => {
                return match mismatch {
                    Some(error) => Err(error.into()),
                    None => Ok(Unwrapped { key, is_current: false }),
                };
            }
            _ => return Err(UnlockError::Service),
        }
    }
}

/// Tells the metadata service that this mount can unwrap the stored key, if `unwraps` says so.
async fn confirm(session: &Session, unwraps: impl FnOnce(&[u8]) -> bool) {
    let confirming = async move {
        if look_up(session, namespace::lookup_expires_keys(session.info().volume)).await? {
            let stored = stored_key(session).await?;
            if unwraps(&stored) {
                session.change_policy(PolicyChange::ConfirmKey(stored)).await?;
            }
        }
        Ok::<(), UnlockError>(())
    };
    if !matches!(tokio::time::timeout(CONFIRM_WITHIN, confirming).await, Ok(Ok(()))) {
        tracing::debug!(volume = %session.info().volume, "cannot confirm a volume's key, so its earlier keys stay for now");
    }
}

async fn stored_key(session: &Session) -> Result<Vec<u8>, UnlockError> {
    look_up(session, (namespace::row_of_key(session.info().volume), namespace::wrapped_key)).await
}

async fn look_up<T>(session: &Session, (query, parse): Lookup<T>) -> Result<T, UnlockError> {
    let Answer::Rows(rows) = session.read(query).await? else { return Err(UnlockError::Service) };
    parse(&rows).map_err(|_| UnlockError::Service)
}

/// Follows the master keys of a mounted volume.
#[derive(Default)]
pub(crate) struct Rotation {
    /// The master keys that were last found to protect the volume.
    master: Option<MasterKeys>,
    is_done: bool,
    /// When the stored key was last confirmed under these master keys.
    confirmed: Option<Instant>,
}

impl Rotation {
    /// Wraps the volume's key with the current master key, if the master keys have changed or that had to wait. Afterward
    /// it confirms that key once a day.
    pub(crate) async fn follow(&mut self, session: &Session, master: &MasterKeys) -> Result<(), UnlockError> {
        let is_new = self.master.as_ref() != Some(master);
        if is_new || !self.is_done {
            self.is_done = match unwrap(session, master, self.master.as_ref()).await {
                // Its PersistentVolume still names the Secret, and the operator rotates the key.
                Err(UnlockError::InKms) => true,
                unwrapped => unwrapped?.is_current,
            };
            if self.master.replace(master.clone()).is_some() && is_new {
                warn_of_key_text(session, master);
            }
            if let Some(error) = master.check_current().err().filter(|_| is_new && !self.is_done) {
                tracing::warn!(volume = %session.info().volume, "a volume's key is not rotated, so keep the old master key: {error}");
            } else if is_new && !self.is_done {
                tracing::warn!(volume = %session.info().volume, "the rotation of a volume's key waits, so keep the old master key; `holdfast policy show` says why");
            }
            self.confirmed = None;
        }
        if self.is_done && self.confirmed.is_none_or(|at| at.elapsed() >= CONFIRM_EVERY) {
            self.confirmed = Some(Instant::now());
            confirm(session, |stored| {
                codec::version_of(stored) == Some(master.current()) && master.unwrap(stored).is_ok()
            })
            .await;
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "keys_tests.rs"]
mod tests;
