//! Stores the data that arrives from another site, in both kinds of replication.
//!
//! The link carries a shared extent once for each file that has it. So the receiver enters all large arrivals in the index for
//! deduplication, whether or not the volume asks for that, and uses an older extent where the index has one.

mod paths;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use extents::{CurrentRow, Extents, SealError, margin_of};
use futures_util::future::{Either, ready, select};
use futures_util::{StreamExt, stream};
use namespace::{Command, Envelope, ExtentRow, FINGERPRINTS_MAX, Fingerprint, PolicyChange, SessionInfo};
use types::{BLOCK, EXTENT_MAX, ExtentId, Feature, PathPolicy};

pub use self::paths::Paths;
use crate::site::EXTENTS_AT_ONCE;
use crate::{Error, ErrorKind, Site};

/// Mounts share no smaller range between files.
const SHARED_MIN: usize = 16 << 10;

/// Free space for the extents that a transfer writes at once.
const IN_FLIGHT: u64 = 8 * EXTENT_MAX;

/// An older extent whose disks are away is not waited for.
const READ_WITHIN: Duration = Duration::from_secs(4);

/// The session in which a replicator writes the extents of a volume.
pub struct Intake {
    site: Site,
    pub(crate) session: SessionInfo,
    /// Its extents.
    pub extents: Arc<Extents>,
}

impl Intake {
    /// `extents` belong to `session`.
    pub fn new(site: &Site, session: SessionInfo, extents: Arc<Extents>) -> Intake {
        Intake { site: site.clone(), session, extents }
    }

    /// Stores up to 1 MiB in new extents.
    ///
    /// # Errors
    /// [`ErrorKind::NoSpace`] with the message `if_full`, if the disks are too full.
    #[border::boxed]
    pub async fn seal(
        &self,
        policy: PathPolicy,
        bytes: &[u8],
        if_full: &str,
    ) -> Result<Vec<ExtentRow>, Error> {
        // The margin stays free for the writes that this site's mounts have accepted.
        if !self.extents.make_free(margin_of(self.extents.space().total) + IN_FLIGHT).await {
            return Err(Error::new(ErrorKind::NoSpace, if_full));
        }
        self.extents.seal_in_pieces(policy, bytes, BLOCK as usize).await.map_err(|error| match error {
            SealError::NoSpace(_) => Error::new(ErrorKind::NoSpace, if_full),
            error => Error::unavailable(error),
        })
    }

    /// Stores a placeholder for up to 1 MiB of lost data. It has that length but stores only one byte, and every read of it fails.
    ///
    /// # Errors
    /// As [`Intake::seal`].
    pub async fn seal_placeholder(&self, plain_len: u32, if_full: &str) -> Result<Vec<ExtentRow>, Error> {
        let mut rows = self.seal(PathPolicy::INHERIT, &[0], if_full).await?;
        for row in &mut rows {
            (row.codec, row.plain_len) = (row.codec.to_placeholder(), plain_len);
        }
        Ok(rows)
    }

    /// `None` if these bytes are not to be shared: they are few, or their path has turned deduplication off.
    pub fn fingerprint(&self, policy: PathPolicy, bytes: &[u8]) -> Option<Fingerprint> {
        (bytes.len() >= SHARED_MIN && policy.dedupe != Some(false))
            .then(|| self.extents.fingerprint_as(policy.labels(), bytes))
    }

    /// The older extents with these fingerprints. Each is read first, so neither a stale index nor damage replaces good data.
    ///
    /// # Errors
    /// The index cannot be read.
    pub async fn find(
        &self,
        fingerprints: &[Fingerprint],
    ) -> Result<BTreeMap<Fingerprint, ExtentRow>, Error> {
        if fingerprints.is_empty() {
            return Ok(BTreeMap::new());
        }
        let query = namespace::rows_of_fingerprints(self.session.volume, fingerprints.iter());
        let rows = self.site.service.read(query).await?.into_rows()?;
        let known: Vec<_> = namespace::fingerprinted(&rows).collect();
        let reads: Vec<_> = known.into_iter().map(|(fingerprint, id)| self.intact(fingerprint, id)).collect();
        Ok(stream::iter(reads).buffered(EXTENTS_AT_ONCE).filter_map(ready).collect().await)
    }

    async fn intact(&self, fingerprint: Fingerprint, id: ExtentId) -> Option<(Fingerprint, ExtentRow)> {
        let CurrentRow::Live(row) = self.site.current_row(id).await else { return None };
        let read = pin!(self.site.read(&self.extents, &row, 0..row.plain_len));
        let Either::Left((Ok(plaintext), _)) = select(read, self.site.clock.sleep(READ_WITHIN)).await else {
            return None;
        };
        (self.extents.fingerprint(&row, &plaintext) == fingerprint).then_some((fingerprint, row))
    }

    /// Enters committed extents in the index. A failure only costs space later.
    pub async fn index(&self, extents: &[(Fingerprint, ExtentId)]) {
        for batch in extents.chunks(FINGERPRINTS_MAX) {
            self.send(PolicyChange::Index(batch.to_vec())).await;
        }
    }

    /// Has the leader look for files with less redundancy than their paths ask for. Each new leader does so anyway.
    pub async fn request_review(&self) {
        if self.has(Feature::ArrivalPolicies) {
            self.send(PolicyChange::ReviewPaths).await;
        }
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.extents.metadata_features().has(feature)
    }

    async fn send(&self, change: PolicyChange) {
        let command = Command::Policy(self.session.volume, self.session.session, change);
        if let Err(error) = self.site.service.call(Envelope { slot: None, command }).await {
            tracing::warn!(volume = %self.session.volume, %error, "cannot apply the volume's policies to arrived files");
        }
    }
}
