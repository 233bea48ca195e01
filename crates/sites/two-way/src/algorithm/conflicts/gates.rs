//! Gates: the directories above a file that not everyone may search.
//!
//! A file's own mode says little about who can read it, because most private files are `0644` in a private directory. A loser leaves
//! its directory, so its conflict records the gates that it was behind. They decide who may see it, and where it may be restored.

use namespace::two_way::Attributes;
use namespace::{ACCESS_ACL, CycleDetector, wire_struct};
use types::Ino;

use crate::algorithm::error::{Result, check_ascent};
use crate::algorithm::ledger::{self, View};
use crate::algorithm::report::Fingerprint;
use crate::algorithm::volume::Volume;

const XATTR: &[u8] = b"trusted.holdfast.conflict.gates";

/// The most gates that a conflict records.
const RECORDED_MAX: usize = 32;

const SEARCH_BY_ALL: u32 = 0o111;

/// Who may search a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Gate {
    uid: u32,
    gid: u32,
    search_bits: u32,
    acl: Fingerprint,
}

wire_struct!(Gate { uid, gid, search_bits, acl });

pub(crate) fn acl(attributes: &Attributes) -> Option<&[u8]> {
    attributes.xattrs.iter().find(|(name, _)| name == ACCESS_ACL).map(|(_, list)| list.as_slice())
}

impl Gate {
    /// `None` if everyone may search the directory.
    pub(crate) fn of(directory: &Attributes) -> Option<Gate> {
        let (search_bits, list) = (directory.mode & SEARCH_BY_ALL, acl(directory));
        let xattrs = Vec::from_iter(list.map(|list| (ACCESS_ACL.to_vec(), list.to_vec())));
        let acl = Fingerprint::of_attributes(&Attributes { xattrs, ..Attributes::default() });
        let gate = Gate { uid: directory.uid, gid: directory.gid, search_bits, acl };
        (search_bits != SEARCH_BY_ALL || list.is_some()).then_some(gate)
    }

    /// Whether it stands for no directory, but marks the attributes that a merge has taken from an exposed file.
    pub(crate) fn marks_exposure(&self) -> bool {
        self.uid == 0 && self.search_bits == 0
    }

    /// Whether the user can always pass, as root or as its owner.
    pub(crate) fn admits(&self, uid: u32) -> bool {
        uid == 0 || uid == self.uid
    }

    /// Whether it stops everyone whom `other` stops.
    pub(crate) fn covers(&self, other: &Gate) -> bool {
        (self.uid, self.gid, self.acl) == (other.uid, other.gid, other.acl)
            && self.search_bits & !other.search_bits == 0
    }
}

/// The extended attribute of a conflict whose loser was below these directories, if any of them is a gate.
pub(crate) fn to_xattr(directories: &[Attributes]) -> Option<(Vec<u8>, Vec<u8>)> {
    let mut gates = Vec::new();
    for gate in directories.iter().filter_map(Gate::of) {
        if gates.len() < RECORDED_MAX && !gates.contains(&gate) {
            gates.push(gate);
        }
    }
    (!gates.is_empty()).then(|| (XATTR.into(), ledger::encode(&gates)))
}

/// The gates in the attributes of a conflict's directory. Release 0.2 recorded none.
pub(crate) fn recorded(attributes: &Attributes) -> Vec<Gate> {
    let value = attributes.xattrs.iter().find(|(name, _)| name == XATTR);
    value.and_then(|(_, value)| ledger::decode(value).ok()).unwrap_or_default()
}

/// The gates among a directory and its ancestors. The root does not count, because every path leads through it.
pub(crate) async fn from(volume: &Volume<'_>, directory: Ino) -> Result<Vec<Gate>> {
    let (mut gates, mut next, mut cycle) = (Vec::new(), Some(directory), CycleDetector::default());
    while let Some(node) = volume.node(View::Present, next.filter(|ino| *ino != Ino::ROOT)).await? {
        check_ascent(&mut cycle, node.ino)?;
        gates.extend(Gate::of(&node.attributes));
        next = node.names.first().map(|name| name.parent);
    }
    Ok(gates)
}
