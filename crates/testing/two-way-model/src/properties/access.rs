//! Who may read, write and search what, by the mode and the access control list of each item and of all directories above it.
//!
//! Access is to a file and not to a version: whoever may read it at one site may read what the other site writes to it. A file's
//! owner has every right to it, even if a directory above it is closed, because losers are shown to their owners.

use std::collections::BTreeSet;

use namespace::Attr;

use super::{Property, Verdict};
use crate::calls::USERS;
use crate::view::{Identity, Item, View};

const SEARCH: u32 = 1;

/// The permission bits, and a fourth for ownership.
const RIGHTS: [(u32, &str); 4] = [(4, "read"), (2, "write"), (SEARCH, "search"), (OWN, "own")];
const OWN: u32 = 8;

/// Users 1 and 2 have groups of their own, and 3 is in the group of 1.
const PEOPLE: [(u32, u32); 3] = [(USERS + 1, USERS + 1), (USERS + 2, USERS + 2), (USERS + 3, USERS + 1)];

/// The tags of acl(5) for a named user, the owning group and a named group.
const ACL_USER: u8 = 2;
const ACL_OWNING_GROUP: u8 = 4;
const ACL_GROUP: u8 = 8;

fn bits(item: &Item, (uid, gid): (u32, u32)) -> u32 {
    let entry = |tag: u8, id: Option<u32>| {
        let mut entries = item.acl.get(4..)?.chunks(8);
        let found =
            entries.find(|entry| entry[0] == tag && id.is_none_or(|id| entry[4..] == id.to_le_bytes()));
        found.map(|entry| u32::from(entry[2]))
    };
    let Attr { mode, uid: owner, gid: group, .. } = item.attr;
    let own_group = (group == gid).then(|| entry(ACL_OWNING_GROUP, None).unwrap_or(7));
    let groups = own_group.into_iter().chain(entry(ACL_GROUP, Some(gid))).reduce(|a, b| a | b);
    match entry(ACL_USER, Some(uid)).or(groups) {
        _ if owner == uid => OWN | ((mode >> 6) & 7),
        Some(bits) => bits & (mode >> 3) & 7,
        None => mode & 7,
    }
}

fn rights(view: &View, item: &Item, person: (u32, u32)) -> u32 {
    if view.ancestors(item).all(|dir| bits(dir, person) & SEARCH != 0) { bits(item, person) } else { 0 }
}

/// The access that users have had: to what, who, and which right.
#[derive(Default)]
pub(crate) struct Grants(BTreeSet<(Identity, u32, u32)>);

impl Grants {
    pub(crate) fn add(&mut self, view: &View) {
        for (item, person) in view.items().flat_map(|item| PEOPLE.map(|person| (item, person))) {
            let held = if item.attr.uid == person.0 { u32::MAX } else { rights(view, item, person) };
            for (right, _) in RIGHTS.into_iter().filter(|(right, _)| held & right != 0) {
                self.0.extend(item.identities.iter().map(|identity| (*identity, person.0, right)));
            }
        }
    }

    /// A user has closed this item, so the access that others had to it is no longer an excuse.
    pub(crate) fn revoke(&mut self, item: &Item) {
        self.0.retain(|(identity, ..)| !item.identities.contains(identity));
    }

    /// Nobody has any other access.
    pub(crate) fn check(&self, view: &View, verdict: &mut Verdict) {
        for item in view.items().filter(|item| !item.identities.is_empty()) {
            for person in PEOPLE {
                let held = rights(view, item, person);
                for (right, verb) in RIGHTS.into_iter().filter(|(right, _)| held & right != 0) {
                    let holds =
                        item.identities.iter().any(|identity| self.0.contains(&(*identity, person.0, right)));
                    verdict.demand(Property::Access, holds, || {
                        format!("user {} may now {verb} {}", person.0 - USERS, item.path)
                    });
                }
            }
        }
    }
}
