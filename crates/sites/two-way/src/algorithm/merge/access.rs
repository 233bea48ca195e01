//! Compares permissions without knowing the users or their groups. In doubt, it assumes that somebody gains access.
//!
//! The owner's bits never count, because the owner can change them.

use namespace::ACCESS_ACL;
use namespace::two_way::Attributes;

/// The set-user-ID and set-group-ID bits.
pub(super) const SET_ID: u32 = 0o6000;

/// The only bit that takes a permission away.
const STICKY: u32 = 0o1000;

const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;
const SEARCH: u32 = 0o111;

/// How the names of the access and default lists begin.
const ACL_PREFIX: &[u8] = b"system.posix_acl_";

fn access_list(attributes: &Attributes) -> Option<&Vec<u8>> {
    attributes.xattrs.iter().find(|(name, _)| name == ACCESS_ACL).map(|(_, list)| list)
}

fn lists(attributes: &Attributes) -> impl Iterator<Item = &(Vec<u8>, Vec<u8>)> {
    attributes.xattrs.iter().filter(|(name, _)| name.starts_with(ACL_PREFIX))
}

/// The mode that grants only what both do. `None` if the same bits would apply to different users.
pub(super) fn common_mode(a: &Attributes, b: &Attributes) -> Option<u32> {
    let is_comparable = (a.uid, a.gid) == (b.uid, b.gid) && lists(a).eq(lists(b));
    is_comparable.then_some((a.mode & b.mode) | ((a.mode | b.mode) & STICKY))
}

/// Whether two directories differ in their owners, but belong to one team: its group may do anything in both, and in their
/// `parent`. The owners are then assumed to be members, who do not need the ownership.
pub(super) fn are_of_one_team(a: &Attributes, b: &Attributes, parent: &Attributes) -> bool {
    let is_of_team = |dir: &Attributes| dir.gid == parent.gid && dir.mode & (STICKY | GROUP | 0o002) == GROUP;
    a.uid != b.uid && lists(a).eq(lists(b)) && [a, b, parent].into_iter().all(is_of_team)
}

/// Whether `a` grants nothing that `b` does not.
pub(super) fn is_within(a: &Attributes, b: &Attributes) -> bool {
    common_mode(a, b) == Some(a.mode)
}

/// With an access list, the group's bits limit all named users and groups.
pub(super) fn is_owner_only(attributes: &Attributes) -> bool {
    attributes.mode & (GROUP | OTHERS) == 0
}

pub(super) fn owner_only(attributes: &Attributes) -> Attributes {
    let mut restricted = Attributes { mode: attributes.mode & !(GROUP | OTHERS), ..attributes.clone() };
    restricted.xattrs.retain(|(name, _)| name != ACCESS_ACL);
    restricted
}

/// A check that a user must pass on the way to a file, and that not everyone passes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Gate {
    uid: u32,
    gid: u32,
    list: Option<Vec<u8>>,
    admits_group: bool,
    admits_others: bool,
}

impl Gate {
    pub(super) const ROOT_ONLY: Gate =
        Gate { uid: 0, gid: 0, list: None, admits_group: false, admits_others: false };

    fn new(attributes: &Attributes, bits: u32) -> Option<Gate> {
        let (admits_group, admits_others) = (bits & GROUP != 0, bits & OTHERS != 0);
        let list = access_list(attributes).cloned();
        let is_open = admits_group && admits_others && list.is_none();
        (!is_open).then_some(Gate {
            uid: attributes.uid,
            gid: attributes.gid,
            list,
            admits_group,
            admits_others,
        })
    }

    /// Who may search a directory.
    pub(super) fn of_directory(attributes: &Attributes) -> Option<Gate> {
        Gate::new(attributes, attributes.mode & SEARCH)
    }

    /// Who may do anything with a file. An access list is left out, since it could only be compared by its search bits.
    pub(super) fn of_file(attributes: &Attributes) -> Option<Gate> {
        Gate::new(attributes, attributes.mode).filter(|gate| gate.list.is_none())
    }

    /// Whether nobody passes but root and one user.
    pub(super) fn admits_only(&self, uid: u32) -> bool {
        !self.admits_group && !self.admits_others && (self.uid == 0 || self.uid == uid)
    }

    /// Whether everyone who passes also passes `other`.
    pub(super) fn implies(&self, other: &Gate) -> bool {
        self.admits_only(other.uid)
            || ((self.uid == 0 || self.uid == other.uid)
                && (self.gid, &self.list) == (other.gid, &other.list)
                && (!self.admits_group || other.admits_group)
                && (!self.admits_others || other.admits_others))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attributes(mode: u32, uid: u32, gid: u32) -> Attributes {
        Attributes { mode, uid, gid, xattrs: Vec::new() }
    }

    #[test]
    fn a_gate_implies_another_only_if_no_user_passes_it_alone() {
        let mut all = Vec::new();
        for mode in [0o700, 0o710, 0o701, 0o744] {
            all.extend([(0, 1), (1, 1), (1, 2), (2, 1)].map(|(uid, gid)| attributes(mode, uid, gid)));
        }
        let passes = |dir: &Attributes, uid: u32, groups: u32| {
            uid == dir.uid || dir.mode & if groups & dir.gid != 0 { 0o010 } else { 0o001 } != 0
        };
        let gate = |dir| Gate::of_directory(dir).expect("not everyone passes");
        for (a, b) in all.iter().flat_map(|a| all.iter().map(move |b| (a, b))) {
            let gains =
                (1..=3).any(|uid| (0..4).any(|groups| passes(a, uid, groups) && !passes(b, uid, groups)));
            assert_eq!(gate(a).implies(&gate(b)), !gains, "{a:?} and {b:?}");
        }
    }

    #[test]
    fn only_directories_that_a_group_shares_fully_are_of_one_team() {
        let (alices, bobs) = (attributes(0o2775, 1, 9), attributes(0o2770, 2, 9));
        assert!(are_of_one_team(&alices, &bobs, &alices));
        for other in
            [(0o2755, 9), (0o3770, 9), (0o777, 9), (0o2770, 8)].map(|(mode, gid)| attributes(mode, 2, gid))
        {
            assert!(!are_of_one_team(&alices, &other, &alices) && !are_of_one_team(&alices, &bobs, &other));
        }
    }

    #[test]
    fn modes_combine_only_for_the_same_owner_group_and_lists() {
        let shared = attributes(0o1777, 1, 1);
        assert_eq!(common_mode(&shared, &attributes(0o2770, 1, 1)), Some(0o1770));
        assert_eq!(common_mode(&shared, &attributes(0o1777, 2, 1)), None);
        assert_eq!(common_mode(&shared, &attributes(0o1777, 1, 2)), None);
        for name in [ACCESS_ACL, b"system.posix_acl_default"] {
            let listed = Attributes { xattrs: vec![(name.into(), vec![2])], ..shared.clone() };
            assert_eq!(common_mode(&shared, &listed), None);
        }
    }
}
