//! The manifest, which describes one backup. It is written last, so a backup exists exactly if its manifest does.

use std::collections::BTreeMap;

use codec::RecoveryKey;
use object::Version;
use serde::{Deserialize, Serialize};

use crate::bytes::sha256;
use crate::{BackupId, ChunkRef, Error, FORMAT, ManifestName, Repository, SeriesId};

/// The most bytes of a manifest, both sealed and as plaintext.
const MANIFEST_MAX: usize = 16 << 20;

/// One backup of a group of volumes.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Manifest {
    /// Its series.
    pub series: SeriesId,
    /// Its number in the series.
    pub number: u64,
    /// The number of the latest full backup or synthetic full. The pack list only grows from one of those to the next.
    pub full: u64,
    /// The time of its snapshots, in seconds since 1970.
    pub time: u64,
    /// The cluster that took it.
    pub cluster: String,
    /// The name of its plan.
    pub plan: String,
    /// Whether a user requested it, and no schedule.
    pub is_manual: bool,
    /// Whether a mount did not respond before its snapshots, so that it lacks the writes that this mount had not synced.
    pub is_unflushed: bool,
    /// The earlier backups of the series that existed when it was written, or were missing without a mark.
    pub kept: Vec<ManifestName>,
    /// The segments of its pack list.
    pub packs: Vec<ChunkRef>,
    /// Its volumes.
    pub volumes: Vec<VolumeManifest>,
    /// What the writer remembers for the next backup. No restore needs it.
    pub writer: serde_json::Value,
}

/// One volume of a backup.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeManifest {
    /// Its name at the time.
    pub name: String,
    /// The root node of its index.
    pub root: Option<ChunkRef>,
    /// Its size in bytes.
    pub size: u64,
    /// The bytes of its files.
    pub used: u64,
    /// The number of its inodes.
    pub inodes: u64,
    /// A bound above all of its inode numbers.
    pub next_ino: u64,
    /// Whether it was encrypted. The backup needs only the backup key in either case.
    pub is_encrypted: bool,
    /// Its options, by name.
    pub options: BTreeMap<String, String>,
    /// Its path policies, as text for the user.
    pub path_policies: Vec<String>,
    /// Its claim on Kubernetes.
    pub claim: Option<serde_json::Value>,
    /// The number of files of which the cluster could not read all data.
    pub unreadable_files: u64,
    /// The first 100 of them.
    pub unreadable_paths: Vec<String>,
}

impl Manifest {
    /// The ID of the backup.
    pub fn id(&self) -> BackupId {
        BackupId { series: self.series, number: self.number }
    }

    /// Whether it lacks data that the cluster could not read.
    pub fn is_partial(&self) -> bool {
        self.volumes.iter().any(|volume| volume.unreadable_files > 0)
    }

    /// The volume with this name, or without a name the only one.
    pub fn volume(&self, name: Option<&str>) -> Result<&VolumeManifest, Error> {
        let names =
            || self.volumes.iter().map(|volume| format!("{:?}", volume.name)).collect::<Vec<_>>().join(", ");
        match (name, self.volumes.as_slice()) {
            (None, [only]) => Ok(only),
            (None, _) => Err(Error::Invalid(format!(
                "backup {} has the volumes {}; choose one with --volume",
                self.id(),
                names()
            ))),
            (Some(name), volumes) => volumes.iter().find(|volume| volume.name == name).ok_or_else(|| {
                Error::NotFound(format!("backup {} has no volume {name:?}; it has {}", self.id(), names()))
            }),
        }
    }
}

/// A manifest as it is stored. Its name is known before the upload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SealedManifest {
    /// Its name.
    pub name: ManifestName,
    /// The bytes of each copy.
    pub bytes: Vec<u8>,
}

/// The only field that every format version has.
#[derive(Deserialize)]
struct Head {
    format: u32,
}

impl SealedManifest {
    pub(crate) fn new(key: &RecoveryKey, id: BackupId, time: u64, json: &[u8]) -> SealedManifest {
        let bytes = key.seal(&id.to_string(), json);
        SealedManifest { name: ManifestName { id, time, hash: sha256(&bytes) }, bytes }
    }

    pub(crate) fn plaintext(&self, key: &RecoveryKey) -> Option<Vec<u8>> {
        key.open_within(&self.name.id.to_string(), self.bytes.clone(), MANIFEST_MAX)
    }

    pub(crate) fn open(&self, key: &RecoveryKey) -> Result<Manifest, Error> {
        let ManifestName { id, time, .. } = self.name;
        let [object, _] = self.name.objects();
        let damaged = |why: &str| Error::damaged(&object, why);
        let malformed = |error: serde_json::Error| damaged(&format!("it is not a valid manifest ({error})"));
        let json = self.plaintext(key).ok_or_else(|| damaged("it was not written with this backup key"))?;
        let Head { format } = serde_json::from_slice(&json).map_err(malformed)?;
        if format > FORMAT {
            return Err(Error::NewerFormat { what: format!("backup {id}"), version: format });
        }
        let manifest: Manifest = serde_json::from_slice(&json).map_err(malformed)?;
        if (manifest.id(), manifest.time) != (id, time) {
            return Err(damaged("its name differs from its content"));
        }
        Ok(manifest)
    }
}

impl Repository {
    /// Encrypts a manifest. Each call yields another name.
    pub fn seal_manifest(&self, manifest: &Manifest) -> SealedManifest {
        let mut json = serde_json::to_value(manifest).expect("all keys are text");
        json["format"] = FORMAT.into();
        SealedManifest::new(self.key(), manifest.id(), manifest.time, json.to_string().as_bytes())
    }

    /// Uploads both copies, in order. The backup exists once the first has arrived, so it may exist after an error.
    pub async fn put_manifest(&self, sealed: &SealedManifest) -> Result<(), Error> {
        // Never publish a backup that readers would refuse.
        sealed.open(self.key()).map_err(|_| {
            Error::Invalid(format!("the manifest of backup {} is too large or malformed", sealed.name.id))
        })?;
        for object in sealed.name.objects() {
            self.put(&object, sealed.bytes.clone()).await?;
        }
        Ok(())
    }

    /// Reads a manifest from either copy and any version, even if listings omit it.
    #[border::boxed]
    pub async fn manifest(&self, name: &ManifestName) -> Result<Manifest, Error> {
        // The name of the first copy is a prefix of the second's.
        let versions = self.versions(&name.objects()[0]).await?;
        self.sealed_manifest(name, &versions).await?.open(self.key())
    }

    pub(crate) async fn sealed_manifest(
        &self,
        name: &ManifestName,
        versions: &[Version],
    ) -> Result<SealedManifest, Error> {
        let [first, second] = name.objects();
        let bytes = match self.manifest_copy(name, &first, versions).await {
            Err(error) if error.is_damage() => match self.manifest_copy(name, &second, versions).await {
                Err(Error::Missing { .. }) => Err(error),
                other => other,
            },
            other => other,
        };
        Ok(SealedManifest { name: *name, bytes: bytes? })
    }

    pub(crate) async fn manifest_copy(
        &self,
        name: &ManifestName,
        object: &str,
        versions: &[Version],
    ) -> Result<Vec<u8>, Error> {
        self.get_small(object, versions, MANIFEST_MAX, &mut |bytes: &[u8]| name.matches(bytes)).await
    }
}
