//! The stored findings: for each fragment that is not whole, its bad blocks. They are specified in docs/FORMATS/rows.md.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use store::{DiskId, Flaws};
use types::{BlockSet, ExtentId, Feature, FragmentId, GroupId, VolumeId};
use uuid::Uuid;

use crate::driver::{Driver, DriverError};
use crate::records::{missing_key, uuid};

/// The prefix of the keys.
const PREFIX: &str = "damage/";

/// The most findings. All records must fit into one answer of the metadata service.
pub(crate) const FINDINGS_MAX: usize = if cfg!(test) { 64 } else { 8_192 };

/// A fragment on a disk, or one that belongs there.
pub(crate) type Spot = (DiskId, FragmentId);

/// What is wrong with a fragment. One that is absent has only corrupt blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Finding {
    /// The stored bytes of the whole extent.
    pub(crate) stored_len: u32,
    #[serde(with = "bitmap")]
    corrupt: BlockSet,
    #[serde(with = "bitmap")]
    unreadable: BlockSet,
}

impl Finding {
    pub(crate) fn flaws(&self) -> Flaws {
        Flaws { corrupt: self.corrupt, unreadable: self.unreadable }
    }
}

/// A set of blocks in hexadecimal, without its trailing zeros.
mod bitmap {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};
    use types::BlockSet;

    pub(super) fn serialize<S: Serializer>(blocks: &BlockSet, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(hex::encode(blocks.0).trim_end_matches('0'))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BlockSet, D::Error> {
        let (text, mut blocks) = (String::deserialize(deserializer)?, BlockSet::EMPTY);
        let padded = format!("{text:0<digits$}", digits = 2 * blocks.0.len());
        hex::decode_to_slice(padded, &mut blocks.0).map_err(D::Error::custom)?;
        Ok(blocks)
    }
}

/// The findings about the fragments of one extent.
pub(crate) type OfExtent = BTreeMap<Spot, Finding>;

/// All findings.
#[derive(Clone, Default)]
pub(crate) struct Findings {
    pub(crate) extents: BTreeMap<ExtentId, OfExtent>,
    count: usize,
}

impl Findings {
    pub(crate) fn get(&self, spot: Spot) -> Option<Finding> {
        self.extents.get(&spot.1.extent)?.get(&spot).copied()
    }

    pub(crate) fn set(&mut self, spot: Spot, finding: Option<Finding>) {
        let of_extent = self.extents.entry(spot.1.extent).or_default();
        let before = match finding {
            Some(finding) => of_extent.insert(spot, finding),
            None => of_extent.remove(&spot),
        };
        self.count = self.count + usize::from(finding.is_some()) - usize::from(before.is_some());
        if of_extent.is_empty() {
            self.extents.remove(&spot.1.extent);
        }
    }

    /// Whether further damage goes unrecorded.
    pub(crate) fn is_full(&self) -> bool {
        self.count >= FINDINGS_MAX
    }
}

fn key_of((disk, id): Spot) -> String {
    format!("{PREFIX}{}/{}", uuid(disk), hex::encode(id.to_bytes()))
}

/// The fragment that a record's key names, if it is that of a finding.
pub(crate) fn spot_of(key: &str) -> Option<Spot> {
    let (disk, id) = key.strip_prefix(PREFIX)?.split_once('/')?;
    let id = FragmentId::from_bytes(&hex::decode(id).ok()?.try_into().ok()?)?;
    Some((DiskId(Uuid::parse_str(disk).ok()?.into_bytes()), id))
}

impl Driver {
    pub(crate) fn finding(&self, spot: Spot) -> Option<Finding> {
        self.records().findings.get(spot)
    }

    /// Records the flaws of a fragment, or that it has none. Durable on return.
    pub(crate) async fn note_flaws(
        &self,
        spot: Spot,
        stored_len: u32,
        flaws: Flaws,
    ) -> Result<(), DriverError> {
        let Flaws { corrupt, unreadable } = flaws;
        let finding = Finding { stored_len, corrupt, unreadable };
        self.set_finding(spot, (!flaws.all().is_empty() && self.is_in_use(spot.0)).then_some(finding)).await
    }

    /// Drops the finding about a fragment, if there is one. Durable on return.
    pub(crate) async fn clear_finding(&self, spot: Spot) -> Result<(), DriverError> {
        self.set_finding(spot, None).await
    }

    /// Takes the groups in which a check has found extents of a volume that only absent disks may have. Unless it `is_complete`,
    /// those of earlier checks stay. That there are any is stored, so that a new leader keeps those disks until its own check.
    pub(crate) async fn note_missing(&self, volume: VolumeId, groups: BTreeSet<GroupId>, is_complete: bool) {
        let (is_stored, is_complete) = {
            let records = self.records();
            (records.missing.contains(&volume), is_complete && !records.findings.is_full())
        };
        let is_missing = self.hints().set_missing_in(volume, groups, is_complete);
        if is_missing == is_stored || !(is_missing || is_complete) || !self.has(Feature::Jobs) {
            return;
        }
        let _changing = self.lock_changes().await;
        if let Err(error) =
            self.write_record(&missing_key(volume), is_missing.then(|| b"true".to_vec())).await
        {
            tracing::debug!(%volume, %error, "cannot store the result of a check; the next one will");
        }
    }

    /// Whether a disk is known and not retired.
    pub(crate) fn is_in_use(&self, disk: DiskId) -> bool {
        self.state().disks.iter().any(|row| row.disk == disk.0 && !row.retired)
    }

    async fn set_finding(&self, spot: Spot, finding: Option<Finding>) -> Result<(), DriverError> {
        let (known, id) = (self.finding(spot), spot.1);
        if known == finding {
            return Ok(());
        }
        if known.is_none() && self.records().findings.is_full() {
            // This keeps the unavailable disks of the group, and the check says that it is incomplete.
            self.hints().note_unrepaired(id.extent.volume, id.group);
            return Ok(());
        }
        let _changing = self.lock_changes().await;
        match finding {
            // Without records, it is known only to this leader.
            _ if !self.has(Feature::Jobs) => self.records().findings.set(spot, finding),
            Some(finding) => self.put_record(&key_of(spot), &finding).await?,
            None => self.delete_record(&key_of(spot)).await?,
        }
        self.hints().lacks_fragments.insert(id.extent.volume);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{BlockSet, Finding, key_of, spot_of};

    #[test]
    fn a_finding_has_the_documented_form() {
        let key = "damage/07070707-0707-0707-0707-070707070707/\
                   0000000200000003000000000004000000000005000000060102000000000000";
        let (disk, id) = spot_of(key).expect("a key of a finding");
        assert_eq!((disk.0, id.group.0, id.extent.counter, id.index), ([7; 16], 2, 5, 1));
        assert_eq!(key_of((disk, id)), key);
        let text = r#"{"stored_len":65536,"corrupt":"011","unreadable":""}"#;
        let finding = Finding {
            stored_len: 65_536,
            corrupt: BlockSet::from_iter([0, 12]),
            unreadable: BlockSet::EMPTY,
        };
        assert_eq!(serde_json::to_string(&finding).expect("encoded"), text);
        assert_eq!(serde_json::from_str::<Finding>(text).expect("decoded"), finding);
    }
}
