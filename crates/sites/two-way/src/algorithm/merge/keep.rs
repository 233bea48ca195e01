//! Creates the directory of a conflict, in the transaction that decides it.
//!
//! | module | has |
//! |---|---|
//! | `audience` | who may enter it |
//! | `resolutions` | conflicts that both sites have resolved |

mod audience;
mod resolutions;

use namespace::two_way::{Attributes, Name, Node, Step};
use namespace::{FileKind, NewKind};
use types::{Ino, Nanos};

use super::{Merge, Plan};
use crate::algorithm::conflicts::gates;
use crate::algorithm::error::Result;
use crate::algorithm::ledger::{ARRIVALS, View};
use crate::algorithm::protocol::Link;
use crate::algorithm::report::{
    CONFLICTS_DIRECTORY, Change, Fingerprint, LOSER, Party, REPORT_FILE, Report, Rule, conflicts_name,
};
use crate::algorithm::volume::PAGE;

/// Marks a directory of all conflicts whose mode the merge has set. An administrator may change the mode afterward.
const OPENED_XATTR: &[u8] = b"trusted.holdfast.opened";

/// A longer path is reported without its start, so that a report fits an extended attribute.
const PATH_BYTES: usize = 16 << 10;

/// A name at either site.
#[derive(Clone)]
pub(super) enum Place {
    Here(Name),
    There(Link),
}

/// A conflict that is about to be reported. The later change wins, and this site's if the times are equal.
pub(super) struct Conflict {
    rule: Rule,
    pub(super) peer_wins: bool,
    ours: (Change, Nanos, Place),
    theirs: (Change, Nanos, Place),
    /// Of this site's version and of the peer's.
    fingerprints: Option<(Fingerprint, Fingerprint)>,
    /// The losing attributes would expose the file, so no resolution may restore them.
    is_exposure: bool,
}

impl Conflict {
    fn at(rule: Rule, plan: &Plan, our_time: Nanos, ours: Place, theirs: Place) -> Conflict {
        let their_time = plan.arrival.their_time;
        let (ours, theirs) = ((Change::Changed, our_time, ours), (Change::Changed, their_time, theirs));
        Conflict {
            rule,
            peer_wins: their_time > our_time,
            ours,
            theirs,
            fingerprints: None,
            is_exposure: false,
        }
    }

    pub(super) fn new(rule: Rule, plan: &Plan, our_time: Nanos, name: Name) -> Conflict {
        Conflict::at(rule, plan, our_time, Place::Here(name.clone()), Place::Here(name))
    }

    /// A conflict within a file, under the name that the merge is about to give it.
    pub(super) fn within(rule: Rule, plan: &Plan, ours: &Node) -> Conflict {
        let lasting = ours.names.iter().find(|name| !plan.arrival.remove.contains(name));
        let place = match (lasting, plan.arrival.add.last()) {
            (Some(name), _) => Place::Here(name.clone()),
            (None, Some(link)) => Place::There(link.clone()),
            (None, None) => Place::Here(first_name(ours)),
        };
        Conflict::at(rule, plan, ours.ctime, place.clone(), place)
    }

    pub(super) fn between_names(
        rule: Rule,
        plan: &Plan,
        our_time: Nanos,
        ours: Name,
        theirs: Link,
    ) -> Conflict {
        let our_change = if rule == Rule::Cycle { Change::Changed } else { Change::Named };
        Conflict::at(rule, plan, our_time, Place::Here(ours), Place::There(theirs))
            .with(our_change, Change::Named)
    }

    pub(super) fn deleted_there(rule: Rule, plan: &Plan, our_time: Nanos, name: Name) -> Conflict {
        Conflict::new(rule, plan, our_time, name).with(Change::Changed, Change::Deleted)
    }

    pub(super) fn deleted_here(rule: Rule, plan: &Plan, our_time: Nanos, link: Link) -> Conflict {
        let conflict = Conflict::at(rule, plan, our_time, Place::There(link.clone()), Place::There(link));
        match rule {
            Rule::Directory => conflict.with(Change::DeletedParent, Change::Named),
            _ => conflict.with(Change::Deleted, Change::Changed),
        }
    }

    pub(super) fn with(mut self, ours: Change, theirs: Change) -> Conflict {
        (self.ours.0, self.theirs.0) = (ours, theirs);
        self
    }

    pub(super) fn with_fingerprints(self, ours: Fingerprint, theirs: Fingerprint) -> Conflict {
        Conflict { fingerprints: Some((ours, theirs)), ..self }
    }

    /// Sets the times of the two changes, and so the winner.
    pub(super) fn at_times(mut self, ours: Nanos, theirs: Nanos) -> Conflict {
        (self.ours.1, self.theirs.1) = (ours, theirs);
        Conflict { peer_wins: theirs > ours, ..self }
    }

    pub(super) fn about_exposure(self) -> Conflict {
        Conflict { is_exposure: true, ..self }
    }

    pub(super) fn won_here(self) -> Conflict {
        Conflict { peer_wins: false, ..self }
    }

    pub(super) fn won_there(self) -> Conflict {
        Conflict { peer_wins: true, ..self }
    }
}

/// A name by which to report a file. The root's is empty.
pub(super) fn first_name(node: &Node) -> Name {
    node.names.first().cloned().unwrap_or(Name { parent: Ino::ROOT, name: Vec::new() })
}

/// The attributes of a file of root.
fn private(mode: u32) -> Attributes {
    Attributes { mode, ..Attributes::default() }
}

fn opened(mode: u32) -> Attributes {
    Attributes { xattrs: vec![(OPENED_XATTR.into(), vec![1])], ..private(mode) }
}

impl Merge<'_> {
    /// Plans the directory and the report of a conflict. Returns the name for its loser, if it has one.
    pub(super) async fn report(&self, plan: &mut Plan, conflict: Conflict) -> Result<Name> {
        let mut origin = self.origin(plan, &conflict).await?.unwrap_or_default();
        origin.gates.extend(conflict.is_exposure.then(|| private(0)));
        let sites = self.content.site.names;
        let (ours, theirs) = (
            self.party(&sites.ours, conflict.ours).await?,
            self.party(&sites.theirs, conflict.theirs).await?,
        );
        let (winner, loser) = if conflict.peer_wins { (theirs, ours) } else { (ours, theirs) };
        let fingerprint =
            conflict.fingerprints.map(|(ours, theirs)| if conflict.peer_wins { theirs } else { ours });
        let report = Report { rule: conflict.rule, winner, loser, fingerprint };

        let (parent, dir, file) =
            (self.conflicts_directory().await?, self.new_inode().await?, self.new_inode().await?);
        let (text, name) = (report.to_string(), self.volume.own_id(dir).to_string().into());
        let (size, mut attributes) = (text.len() as u64, origin.directory());
        attributes.xattrs.push(report.to_xattr());
        attributes.xattrs.extend(gates::to_xattr(&origin.gates));
        // Any other path may have names from a directory that the loser's owner cannot read.
        let is_public = report.winner.path == origin.path && report.loser.path == origin.path;
        plan.steps.extend([
            Step::Create(dir, Name { parent, name }, NewKind::Directory),
            Step::SetAttributes(dir, attributes),
            Step::Create(file, Name { parent: dir, name: REPORT_FILE.into() }, NewKind::File),
            Step::SetAttributes(file, private(if is_public { 0o444 } else { 0o400 })),
            Step::SetSize(file, size),
            Step::Fill(file, self.content.store(size, 0, text.as_bytes()).await?),
        ]);
        plan.arrival.conflicts += 1;
        Ok(Name { parent: dir, name: LOSER.into() })
    }

    /// Finds or creates the directory of all conflicts. A file with its name is moved aside.
    async fn conflicts_directory(&self) -> Result<Ino> {
        let (name, mut steps) = (conflicts_name(), Vec::new());
        let found = self.volume.lookup(&name).await?;
        if let Some(dir) = found.filter(|found| found.kind == FileKind::Directory) {
            return self.open_to_users(dir.ino).await.map(|()| dir.ino);
        }
        let ino = self.new_inode().await?;
        let aside = Name { parent: Ino::ROOT, name: format!("{CONFLICTS_DIRECTORY}.{ino}").into() };
        steps.extend(found.map(|file| Step::Move(file.ino, name.clone(), aside)));
        steps.extend([Step::Create(ino, name, NewKind::Directory), Step::SetAttributes(ino, opened(0o755))]);
        self.volume.commit(steps).await.map(|()| ino)
    }

    /// Lets users into a directory of all conflicts that release 0.2 has made, unless something in it relies on its mode.
    async fn open_to_users(&self, ino: Ino) -> Result<()> {
        let dir = self.volume.existing(ino).await?;
        if dir.attributes != private(0o700) {
            return Ok(());
        }
        let (mut is_safe, mut after) = (true, Some(0));
        while let Some(cookie) = after.filter(|_| is_safe) {
            let entries = self.volume.list(ino, cookie, PAGE).await?;
            is_safe = entries
                .iter()
                .all(|entry| entry.attr.is_some_and(|attr| attr.uid == 0 && attr.mode & 0o077 == 0));
            after = entries.last().map(|entry| entry.cookie);
        }
        let attributes = opened(if is_safe { 0o755 } else { 0o700 });
        self.volume
            .commit(vec![Step::ExpectUnchanged(ino, dir.change), Step::SetAttributes(ino, attributes)])
            .await
    }

    async fn party(&self, site: &str, (change, time, place): (Change, Nanos, Place)) -> Result<Party> {
        let (mut path, mut next) = (Vec::new(), Some(place));
        while let Some(place) = next {
            if path.len() > PATH_BYTES {
                path = [b"...", &path[..]].concat();
                break;
            }
            let (Place::Here(Name { name, .. }) | Place::There(Link { name, .. })) = &place;
            path = [b"/", &name[..], &path].concat();
            next = self.parent_of(&place).await?;
        }
        Ok(Party { site: site.into(), time, change, path })
    }

    /// Where the directory of a name is, is about to be created, or was before its deletion. `None` for the root.
    async fn parent_of(&self, place: &Place) -> Result<Option<Place>> {
        let (ino, arrival) = match place {
            Place::Here(name) => (Some(name.parent), self.arrival_of(name.parent).await?.1),
            Place::There(Link { parent, .. }) => (
                self.volume.inodes(&[*parent]).await?.remove(parent),
                self.volume.get(&ARRIVALS, *parent).await?,
            ),
        };
        let present = self.volume.node(View::Present, ino).await?;
        match (arrival, present) {
            (Some(arrival), Some(_)) if !arrival.remove.is_empty() && arrival.parked_from.is_some() => {
                Ok(arrival.parked_from.map(Place::Here))
            }
            (_, Some(mut dir)) => Ok(dir.names.pop().map(Place::Here)),
            (Some(mut arrival), None) if !arrival.add.is_empty() => Ok(arrival.add.pop().map(Place::There)),
            _ => Ok(self
                .volume
                .node(View::Base, ino)
                .await?
                .and_then(|mut dir| dir.names.pop())
                .map(Place::Here)),
        }
    }
}
