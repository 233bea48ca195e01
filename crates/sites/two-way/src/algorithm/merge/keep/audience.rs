//! Who besides root may enter the directory of a conflict.
//!
//! That is the loser's owner, if every directory above the loser let the owner through at the loser's site. The merge does not know
//! the groups of a user. So if that depends on a group, the group is admitted instead, and the kernel checks the membership. In both
//! cases the loser's own mode applies behind the directory, and nobody reaches a version who could not reach it before.
//!
//! The directory stays root's. Its owner could otherwise open it to others, or exchange the loser for another file.

use namespace::ACCESS_ACL;
use namespace::two_way::{Attributes, Name, Node};
use types::Ino;

use super::{Conflict, PATH_BYTES, Place, private};
use crate::algorithm::conflicts::gates::{self, Gate};
use crate::algorithm::error::Result;
use crate::algorithm::ledger::View;
use crate::algorithm::merge::{Merge, Plan};
use crate::algorithm::protocol::{Entry, Link, ROOT};
use crate::algorithm::report::{Change, Rule};

/// How many hard links of a loser are tried.
const NAMES_MAX: usize = 4;

// The tags of the entries of an access control list; see acl(5).
const USER_OBJ: u16 = 0x01;
const USER: u16 = 0x02;
const GROUP_OBJ: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;

/// Where a loser was at its site.
#[derive(Default)]
pub(super) struct Origin {
    uid: u32,
    gid: u32,
    pub(super) path: Vec<u8>,
    /// The directories above it that are gates.
    pub(super) gates: Vec<Attributes>,
}

impl Origin {
    fn new(file: &Attributes, name: &[u8]) -> Origin {
        Origin { uid: file.uid, gid: file.gid, path: [b"/", name].concat(), gates: Vec::new() }
    }

    /// Adds the next directory on the way up. Returns `None` if the path is too long to follow.
    fn ascend(&mut self, name: &[u8], directory: Attributes) -> Option<()> {
        self.path = [b"/", name, &self.path].concat();
        self.gates.extend(Gate::of(&directory).map(|_| directory));
        (self.path.len() <= PATH_BYTES).then_some(())
    }

    /// The attributes of the conflict's directory.
    pub(super) fn directory(&self) -> Attributes {
        if self.uid == 0 || self.uid == u32::MAX {
            return private(0o700);
        }
        if self.gates.iter().all(|gate| admits_user(gate, self.uid)) {
            return Attributes { xattrs: vec![(ACCESS_ACL.into(), acl_for(self.uid))], ..private(0o750) };
        }
        let mut groups = std::iter::once(self.gid).chain(self.gates.iter().map(|gate| gate.gid));
        match groups.find(|gid| self.gates.iter().all(|gate| admits_group(gate, *gid))) {
            Some(gid) => Attributes { gid, ..private(0o750) },
            None => private(0o700),
        }
    }
}

/// A list that lets one user read and search a directory of root.
fn acl_for(uid: u32) -> Vec<u8> {
    let none = u32::MAX;
    let entries =
        [(USER_OBJ, 7u16, none), (USER, 5, uid), (GROUP_OBJ, 0, none), (MASK, 5, none), (OTHER, 0, none)];
    let mut list = 2u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        list.extend([&tag.to_le_bytes()[..], &permissions.to_le_bytes(), &id.to_le_bytes()].concat());
    }
    list
}

/// A directory's mode and list as entries: the tag, the user or group, and whether it may search.
fn entries(directory: &Attributes) -> Vec<(u16, u32, bool)> {
    let Attributes { mode, uid, gid, .. } = *directory;
    let mut entries = vec![(USER_OBJ, uid, mode & 0o100 != 0), (OTHER, 0, mode & 0o001 != 0)];
    // With a list, the group's bits of the mode are the mask.
    let is_unmasked = mode & 0o010 != 0;
    let Some(list) = gates::acl(directory) else {
        entries.push((GROUP, gid, is_unmasked));
        return entries;
    };
    for [t0, t1, permissions, _, id @ ..] in list.get(4..).unwrap_or_default().as_chunks::<8>().0 {
        let may_search = is_unmasked && permissions & 1 != 0;
        match u16::from_le_bytes([*t0, *t1]) {
            GROUP_OBJ => entries.push((GROUP, gid, may_search)),
            tag @ (USER | GROUP) => entries.push((tag, u32::from_le_bytes(*id), may_search)),
            _ => {}
        }
    }
    entries
}

/// Whether a user may search a directory, whatever the user's groups are.
fn admits_user(directory: &Attributes, uid: u32) -> bool {
    let (users, others): (Vec<_>, Vec<_>) = entries(directory).into_iter().partition(|entry| entry.0 <= USER);
    match users.iter().find(|(_, id, _)| *id == uid) {
        Some((_, _, may_search)) => *may_search,
        None => others.iter().all(|(_, _, may_search)| *may_search),
    }
}

/// Whether every member of a group may search a directory.
fn admits_group(directory: &Attributes, gid: u32) -> bool {
    let (users, others): (Vec<_>, Vec<_>) = entries(directory).into_iter().partition(|entry| entry.0 <= USER);
    users.iter().all(|entry| entry.2)
        && (others.contains(&(GROUP, gid, true)) || others.iter().all(|entry| entry.2))
}

impl Merge<'_> {
    /// Where the loser of a conflict comes from. `None` if there is no loser to restore, or if that is not known.
    pub(super) async fn origin(&self, plan: &Plan, conflict: &Conflict) -> Result<Option<Origin>> {
        let (change, _, place) = if conflict.peer_wins { &conflict.ours } else { &conflict.theirs };
        if conflict.is_exposure
            || conflict.rule == Rule::Rename
            || matches!(change, Change::Deleted | Change::DeletedParent)
        {
            return Ok(None);
        }
        let ino = match (conflict.rule, place) {
            (Rule::Name, Place::Here(name)) if conflict.peer_wins => {
                self.volume.lookup(name).await?.map(|occupant| occupant.ino)
            }
            _ => plan.arrival.ino,
        };
        let ours = self.volume.node(View::Present, ino).await?;
        let origin = match (conflict.peer_wins, ours, &plan.arrival.theirs) {
            (true, Some(ours), _) => self.origin_here(&ours).await,
            // Its only names here are from this merge, perhaps that of the loser of another of its hard links.
            (false, Some(ours), Some(theirs)) if !self.had_name(&ours).await? => {
                self.origin_there(theirs).await
            }
            // The loser is this site's inode under the peer's name, so it may have this site's content.
            (false, Some(ours), Some(theirs))
                if !matches!(conflict.rule, Rule::Content | Rule::Attributes) =>
            {
                let both = self.origin_there(theirs).await?.zip(self.origin_here(&ours).await?);
                Ok(both.filter(|(there, here)| there.uid == here.uid).map(|(mut there, here)| {
                    there.gates.extend(here.gates);
                    there
                }))
            }
            (false, _, Some(theirs)) => self.origin_there(theirs).await,
            _ => Ok(None),
        }?;
        Ok(match conflict.rule {
            // Only root enters, because the loser's owner could change what the administrator is about to restore.
            Rule::Attributes => origin.map(|origin| Origin { gates: origin.gates, ..Origin::default() }),
            _ => origin,
        })
    }

    /// Whether a file had a name at this site before the merge began.
    async fn had_name(&self, file: &Node) -> Result<bool> {
        Ok(self
            .volume
            .node(View::Received, Some(file.ino))
            .await?
            .is_some_and(|before| !before.names.is_empty()))
    }

    /// The gates before the merge began and those of now both count: the merge may have opened one, and an application closed one.
    async fn origin_here(&self, file: &Node) -> Result<Option<Origin>> {
        let before = self.volume.node(View::Received, Some(file.ino)).await?;
        let Some(now) = self.origin_in(View::Present, file).await? else { return Ok(None) };
        let Some(before) = before else { return Ok(Some(now)) };
        let before = self.origin_in(View::Received, &before).await?;
        Ok(before.filter(|before| before.uid == now.uid).map(|mut before| {
            before.gates.extend(now.gates);
            before
        }))
    }

    async fn origin_in(&self, view: View, file: &Node) -> Result<Option<Origin>> {
        let mut origins = Vec::new();
        for name in file.names.iter().take(NAMES_MAX) {
            let (mut origin, mut next) = (Origin::new(&file.attributes, &name.name), Some(name.parent));
            while let Some(dir) = self.volume.node(view, next.filter(|ino| *ino != Ino::ROOT)).await? {
                let Some(Name { parent, name }) = dir.names.first() else { break };
                next = origin.ascend(name, dir.attributes).map(|()| *parent);
            }
            origins.extend((next == Some(Ino::ROOT)).then_some(origin));
        }
        Ok(origins.into_iter().min_by_key(|origin| origin.gates.len()))
    }

    async fn origin_there(&self, file: &Entry) -> Result<Option<Origin>> {
        let mut origins = Vec::new();
        for link in file.links.iter().take(NAMES_MAX) {
            let (mut origin, mut next) = (Origin::new(&file.attributes, &link.name), Some(link.parent));
            while let Some(id) = next.filter(|id| *id != ROOT) {
                next = self.peers_version(id).await?.and_then(|arrival| {
                    let dir = arrival.theirs?;
                    let Link { parent, name } = dir.links.first()?;
                    origin.ascend(name, dir.attributes).map(|()| *parent)
                });
            }
            origins.extend(next.map(|_| origin));
        }
        Ok(origins.into_iter().min_by_key(|origin| origin.gates.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALICE: u32 = 1000;
    const BOB: u32 = 1001;
    const TEAM: u32 = 50;

    fn dir(mode: u32, uid: u32, gid: u32) -> Attributes {
        Attributes { mode, uid, gid, xattrs: Vec::new() }
    }

    fn for_user(uid: u32) -> Attributes {
        Attributes { xattrs: vec![(ACCESS_ACL.into(), acl_for(uid))], ..private(0o750) }
    }

    #[test]
    fn a_conflict_admits_only_users_who_could_reach_the_loser() {
        let (root_only, team) = (private(0o700), dir(0o750, 0, TEAM));
        for (gates, expected) in [
            (vec![], for_user(ALICE)),
            (vec![dir(0o700, ALICE, ALICE)], for_user(ALICE)),
            (vec![for_user(ALICE)], for_user(ALICE)),
            (vec![for_user(BOB)], root_only.clone()),
            (vec![Attributes { mode: 0o740, ..for_user(ALICE) }], root_only.clone()),
            (vec![dir(0o700, BOB, TEAM)], root_only.clone()),
            (vec![dir(0o705, BOB, TEAM)], root_only.clone()),
            (vec![dir(0o2770, BOB, TEAM), team.clone()], team.clone()),
            (vec![dir(0o700, ALICE, TEAM), team.clone()], root_only.clone()),
            (vec![dir(0o770, BOB, BOB), team.clone()], root_only.clone()),
        ] {
            let origin = Origin { uid: ALICE, gid: ALICE, path: Vec::new(), gates };
            assert_eq!(origin.directory(), expected, "{:?}", origin.gates);
        }
    }
}
