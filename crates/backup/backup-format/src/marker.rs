//! The marker, which tells whether a prefix has volume backups, of which format, and of which key.

use std::sync::Arc;

use codec::RecoveryKey;
use object::{BackupStore, Depth};
use types::Nanos;

use crate::bytes::sha256;
use crate::{Error, FORMAT, Repository};

/// The name of the marker's object.
pub const MARKER: &str = "holdfast-backups";

/// The start of the marker's first line. The format version follows.
const HEADING: &str = "Holdfast volume backups, format ";

const MARKER_MAX: usize = 4096;

/// The folders of the objects with which the store is tested. They do not make a prefix foreign.
const PROBES: [&str; 2] = ["probe/", "check/"];

/// How many manifests are tried in place of a lost marker.
const WITNESSES_MAX: usize = 4;

/// What an intact marker says to the holder of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    Ours,
    OtherKey,
    Newer(u32),
}

pub(crate) fn encode(key: &RecoveryKey, format: u32) -> Vec<u8> {
    let line = format!("{HEADING}{format}\n");
    let mut bytes = [line.as_bytes(), &key.seal(MARKER, line.as_bytes())].concat();
    bytes.extend(sha256(&bytes));
    bytes
}

/// `None` if the marker is damaged. Its checksum needs no key, which tells damage from another key.
pub(crate) fn judge(key: &RecoveryKey, bytes: &[u8]) -> Option<Verdict> {
    let (body, _) = bytes.split_last_chunk::<32>().filter(|(body, hash)| sha256(body) == **hash)?;
    let (line, sealed) = body.split_at(body.iter().position(|byte| *byte == b'\n')? + 1);
    let format: u32 = str::from_utf8(line).ok()?.strip_prefix(HEADING)?.trim_end().parse().ok()?;
    Some(if format > FORMAT {
        Verdict::Newer(format)
    } else if key.open_within(MARKER, sealed.to_vec(), MARKER_MAX).is_some_and(|plain| plain == line) {
        Verdict::Ours
    } else {
        Verdict::OtherKey
    })
}

impl Repository {
    /// Checks that the prefix has volume backups of this key. It writes nothing.
    #[border::boxed]
    pub async fn open(store: Arc<dyn BackupStore>, key: RecoveryKey) -> Result<Repository, Error> {
        let repository = Repository::unchecked(store, key);
        repository.has_marker().await?;
        Ok(repository)
    }

    /// As [`Repository::open`], but claims an empty prefix, and replaces a lost marker. A new marker is locked `until` then.
    #[border::boxed]
    pub async fn create(
        store: Arc<dyn BackupStore>,
        key: RecoveryKey,
        until: Option<Nanos>,
    ) -> Result<Repository, Error> {
        let repository = Repository::unchecked(store, key);
        match repository.has_marker().await {
            Ok(true) => {}
            Ok(false) | Err(Error::NoBackups { .. }) => {
                repository.store().put_locked(MARKER, encode(repository.key(), FORMAT), until).await?;
                // Another cluster may have claimed the prefix at the same moment.
                repository.has_marker().await?;
            }
            Err(error) => return Err(error),
        }
        Ok(repository)
    }

    /// Whether these bytes are a marker of this repository's key.
    pub fn is_marker(&self, bytes: &[u8]) -> bool {
        judge(self.key(), bytes) == Some(Verdict::Ours)
    }

    /// `false` if the marker is lost, but a manifest shows that the prefix is ours.
    async fn has_marker(&self) -> Result<bool, Error> {
        let (location, versions) = (self.store().location(), self.versions(MARKER).await?);
        let mut oldest = None;
        let mut is_ours = |bytes: &[u8]| {
            let verdict = judge(self.key(), bytes);
            oldest = oldest.or(verdict);
            verdict == Some(Verdict::Ours)
        };
        let error = match self.get_small(MARKER, &versions, MARKER_MAX, &mut is_ours).await {
            Ok(_) => return Ok(true),
            Err(error) if error.is_damage() => error,
            Err(error) => return Err(error),
        };
        match oldest {
            Some(Verdict::Newer(version)) => return Err(Error::NewerFormat { what: location, version }),
            Some(_) => return Err(Error::WrongKey { location }),
            None => {}
        }
        match self.key_opens_manifests().await? {
            Some(true) => Ok(false),
            Some(false) => Err(Error::WrongKey { location }),
            None if matches!(error, Error::Missing { .. }) => Err(self.why_not_ours(location).await?),
            None => {
                Err(Error::damaged(MARKER, "it is not a valid marker; delete it, or choose another prefix"))
            }
        }
    }

    /// `None` if there is no intact manifest to try.
    async fn key_opens_manifests(&self) -> Result<Option<bool>, Error> {
        let mut manifests = self.manifests(None).await?;
        manifests.sort_by_key(|listed| listed.uploaded);
        manifests.truncate(WITNESSES_MAX);
        let mut opens = None;
        for listed in &manifests {
            match self.sealed_manifest(&listed.name, &listed.versions).await {
                Ok(sealed) => opens = opens.max(Some(sealed.plaintext(self.key()).is_some())),
                Err(error) if error.is_damage() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(opens)
    }

    /// Tells a foreign prefix from an empty one. It does not list all objects, because a foreign prefix may be huge.
    async fn why_not_ours(&self, location: String) -> Result<Error, Error> {
        let (mut after, mut are_versions_denied) = (None, false);
        loop {
            let page = self.store().list_page("", Depth::All, after).await?;
            are_versions_denied |= page.listing.are_versions_denied;
            let found = page.listing.versions.into_iter().find(|version| {
                let is_probe = PROBES.iter().any(|folder| version.name.starts_with(folder));
                let is_folder = version.size == 0 && version.name.is_empty();
                !version.is_delete_marker && !is_folder && !is_probe
            });
            if let Some(version) = found {
                return Ok(Error::ForeignPrefix { location, object: version.name });
            }
            if page.next.is_none() {
                return Ok(Error::NoBackups { location, are_versions_denied });
            }
            after = page.next;
        }
    }
}
