//! The storage policies of a volume's directories and files, kept in one unversioned row (`Q`).
//!
//! A policy applies to everything below its inode, so setting one changes no other inode. Extents do not point back to
//! their files, so each extent carries *labels* with the redundancy and the device class that its file requires.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;
use types::{Errno, ExtentId, Feature, Ino, PathPolicy, PathSummary, Redundancy, VolumeId};

use crate::keys::{self, kind};
use crate::level::has_feature;
use crate::overlay::Overlay;
use crate::placement::change::set_options;
use crate::query::Query;
use crate::row::{self, data::Extent, volume::Volume};
use crate::rows::{Rows, RowsError};
use crate::tx::Outcome;

/// The most directories and files of a volume that have a policy of their own.
pub const PATH_POLICIES_MAX: usize = 4_096;

/// The policies of a volume's directories and files.
pub type PathPolicies = BTreeMap<Ino, PathPolicy>;

/// A change of an extent's labels, which say what redundancy and device class the extent should have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Relabel {
    /// The extent.
    pub extent: ExtentId,
    /// Both its labels, as [`types::label_bits`] gives them.
    pub label: u16,
    /// If set, the label changes only if the extent has exactly this many references. For a carrier, those are the
    /// references of its members.
    pub references: Option<u32>,
}

fn key(volume: VolumeId) -> Vec<u8> {
    keys::prefix(volume, kind::PATH_POLICIES)
}

/// The query for a volume's path policies.
pub fn row_of_path_policies(volume: VolumeId) -> Query {
    Query::RowsAt { keys: vec![key(volume)] }
}

/// The policies in the answer to [`row_of_path_policies`].
///
/// # Errors
/// The row is damaged.
pub fn path_policies(rows: &[(Vec<u8>, Vec<u8>)]) -> Result<PathPolicies, RowsError> {
    let list: Option<Vec<(Ino, PathPolicy)>> =
        rows.first().map(|(key, value)| row::parse(key, value)).transpose()?;
    Ok(list.into_iter().flatten().collect())
}

/// The inodes of a volume that have a policy, deleted ones included.
pub(crate) fn inodes(rows: &dyn Rows, volume: VolumeId) -> Result<Vec<Ino>, RowsError> {
    let policies: Option<Vec<(Ino, PathPolicy)>> = row::get(rows, &key(volume))?;
    Ok(policies.into_iter().flatten().map(|(ino, _)| ino).collect())
}

/// Replaces all path policies of a volume, and their summary in its options.
pub(crate) fn set(over: &mut Overlay<'_>, volume: VolumeId, policies: &[(Ino, PathPolicy)]) -> Outcome<()> {
    if policies.len() > PATH_POLICIES_MAX {
        return Err(Errno::ENOSPC.into());
    }
    let schemes: BTreeSet<Redundancy> = policies.iter().filter_map(|(_, policy)| policy.redundancy).collect();
    let classes: BTreeSet<_> = policies.iter().filter_map(|(_, policy)| policy.device_class).collect();
    if !classes.is_empty() && !has_feature(over, Feature::DeviceClasses)? {
        return Err(Errno::EOPNOTSUPP.into());
    }
    set_options(over, volume, |options| {
        let generation = options.paths.generation.checked_add(1).unwrap_or(1);
        options.paths =
            PathSummary { generation, schemes: Vec::from_iter(schemes), classes: Vec::from_iter(classes) };
    })?;
    over.put(key(volume), row::value(&policies.to_vec()));
    Ok(())
}

/// Raises the generation of a volume's path policies, if it has any. That makes the leader check all its files against
/// them again.
pub(crate) fn renew(over: &mut Overlay<'_>, volume: VolumeId) -> Outcome<()> {
    let policies: Option<Vec<(Ino, PathPolicy)>> = row::get(over, &key(volume))?;
    policies.map_or(Ok(()), |policies| set(over, volume, &policies))
}

pub(crate) fn relabel(over: &mut Overlay<'_>, changes: &[Relabel]) -> Outcome<()> {
    let forgets_fingerprints = has_feature(over, Feature::SharedRedundancy)?;
    for change in changes {
        let Some(holder) = crate::packing::holder_row(over, change.extent)? else { continue };
        let key = keys::extent(holder.id);
        let Some(extent) = row::get::<Extent>(over, &key)? else { continue };
        let has_all = match change.references {
            Some(references) => references == crate::packing::references(over, holder.id, &extent)?,
            None => true,
        };
        if extent.refs > 0 && has_all {
            let (redundancy, class) = types::labels_from_bits(change.label);
            let codec = extent.codec.labeled(redundancy).with_class(class);
            // A fingerprint includes the label. If it stayed in the index, new data that needs the old redundancy would
            // share this extent.
            if forgets_fingerprints && codec != extent.codec {
                crate::fingerprints::forget(over, change.extent)?;
            }
            over.put(key, row::value(&Extent { codec, ..extent }));
        }
    }
    Ok(())
}

/// Gives a clone the path policies that its source has now.
pub(crate) fn inherit(over: &mut Overlay<'_>, source: VolumeId, clone: VolumeId) -> Outcome<()> {
    let Some(policies) = row::get::<Vec<(Ino, PathPolicy)>>(over, &key(source))? else { return Ok(()) };
    // Drop the policies of inodes created after the snapshot, because the clone reuses their numbers for its own
    // inodes.
    let next = row::get::<Volume>(over, &keys::volume(clone))?.ok_or(Errno::ENOENT)?.next_ino;
    let policies: Vec<_> = policies.into_iter().filter(|(ino, _)| *ino < next).collect();
    if policies.is_empty() { Ok(()) } else { set(over, clone, &policies) }
}
