//! A two-way volume: typed queries, transactions, and the translation between IDs and inode numbers.

use std::collections::{BTreeMap, BTreeSet};

use namespace::two_way::{At, Name, Node, STAGING, STATE_KEY, Step, TwoWayAnswer, TwoWayChange, TwoWayQuery};
use namespace::wire::Wire;
use namespace::{Answer, Attr, DirEntry, Query, Reply, SnapshotAnswer, SnapshotInfo};
use types::{Errno, Ino};

use crate::algorithm::error::{Error, Result};
use crate::algorithm::io::Metadata;
use crate::algorithm::ledger::{
    self, IDS, INODES, SKIPPED, State, Table, VERSION, VERSION_WITH_SKIPPED, View,
};
use crate::algorithm::protocol::{Entry, Id, Link, ROOT};
use crate::algorithm::skipped::{self, Substitute};

/// How many entries of a directory or of the ledger are read or deleted at once.
pub(crate) const PAGE: u16 = 512;

/// A volume, and its state as this process has last read or written it.
pub(crate) struct Volume<'a> {
    pub(crate) metadata: &'a dyn Metadata,
    pub(crate) state: State,
    /// Whether [`SKIPPED`] may have entries.
    pub(crate) has_skipped: bool,
}

/// Applies a command. [`Error::Rejected`] if the state machine refuses it.
pub(crate) async fn change(metadata: &dyn Metadata, change: TwoWayChange) -> Result<Reply> {
    match metadata.change(change).await? {
        Reply::Failed(errno) => Err(Error::Rejected(errno)),
        reply => Ok(reply),
    }
}

pub(crate) fn stored(state: &State, has_skipped: bool) -> Option<Vec<u8>> {
    Some(ledger::encode(&(if has_skipped { VERSION_WITH_SKIPPED } else { VERSION }, state.clone())))
}

async fn ask(metadata: &dyn Metadata, query: TwoWayQuery) -> Result<TwoWayAnswer> {
    match metadata.read(query.about(metadata.volume())).await? {
        Answer::Snapshots(SnapshotAnswer::TwoWay(answer)) => Ok(answer),
        Answer::Failed(Errno::EPERM) => Err(Error::NotReplicated),
        other => Err(unexpected(&other)),
    }
}

pub(crate) fn unexpected(answer: &Answer) -> Error {
    match answer {
        Answer::Failed(errno) => Error::Rejected(*errno),
        _ => Error::Unreadable,
    }
}

impl<'a> Volume<'a> {
    pub(crate) async fn open(metadata: &'a dyn Metadata) -> Result<Volume<'a>> {
        let TwoWayAnswer::Values(values) = ask(metadata, TwoWayQuery::Get(vec![STATE_KEY.into()])).await?
        else {
            return Err(Error::Unreadable);
        };
        let (state, has_skipped) = match values.into_iter().flatten().next().unwrap_or_default().as_slice() {
            [VERSION, state @ ..] => (ledger::decode(state)?, false),
            [VERSION_WITH_SKIPPED, state @ ..] => (ledger::decode(state)?, true),
            _ => return Err(Error::Unreadable),
        };
        Ok(Volume { metadata, state, has_skipped })
    }

    pub(crate) async fn ask(&self, query: TwoWayQuery) -> Result<TwoWayAnswer> {
        ask(self.metadata, query).await
    }

    /// Runs a transaction, unless another process has changed the state.
    pub(crate) async fn commit(&self, mut steps: Vec<Step>) -> Result<()> {
        steps.insert(0, Step::Expect(STATE_KEY.into(), stored(&self.state, self.has_skipped)));
        change(self.metadata, TwoWayChange::Transaction(steps)).await.map(drop)
    }

    /// Runs a transaction that also changes the state.
    pub(crate) async fn advance(&mut self, steps: Vec<Step>, edit: impl FnOnce(&mut State)) -> Result<()> {
        self.advance_with(steps, self.has_skipped, edit).await
    }

    /// As [`Volume::advance`], and records whether there are skipped files.
    pub(crate) async fn advance_with(
        &mut self,
        mut steps: Vec<Step>,
        has_skipped: bool,
        edit: impl FnOnce(&mut State),
    ) -> Result<()> {
        let mut state = self.state.clone();
        edit(&mut state);
        steps.push(Step::Put(STATE_KEY.into(), stored(&state, has_skipped)));
        self.commit(steps).await?;
        (self.state, self.has_skipped) = (state, has_skipped);
        Ok(())
    }

    /// Returns the first of `count` unused inode numbers.
    pub(crate) async fn reserve(&self, count: u16) -> Result<Ino> {
        match change(self.metadata, TwoWayChange::ReserveInodes(count)).await? {
            Reply::Reserved { first, .. } => Ok(first),
            _ => Err(Error::Unreadable),
        }
    }

    /// The entries of a table for those of the numbers that have one.
    pub(crate) async fn get_all<T: Wire>(
        &self,
        table: &Table<T>,
        mut numbers: &[u64],
    ) -> Result<BTreeMap<u64, T>> {
        let mut found = BTreeMap::new();
        while !numbers.is_empty() {
            let keys = numbers.iter().map(|number| table.key(*number)).collect();
            let TwoWayAnswer::Values(values) = self.ask(TwoWayQuery::Get(keys)).await? else {
                return Err(Error::Unreadable);
            };
            for (number, value) in numbers.iter().zip(&values) {
                found.extend(value.as_deref().map(ledger::decode).transpose()?.map(|value| (*number, value)));
            }
            numbers = &numbers[values.len()..];
        }
        Ok(found)
    }

    pub(crate) async fn get<T: Wire>(&self, table: &Table<T>, number: u64) -> Result<Option<T>> {
        Ok(self.get_all(table, &[number]).await?.remove(&number))
    }

    /// The next entries of a table from `cursor` on, which is moved past them. `None` at the end.
    pub(crate) async fn scan<T: Wire>(
        &self,
        table: &Table<T>,
        cursor: &mut u64,
        max: u16,
    ) -> Result<Option<Vec<(u64, T)>>> {
        let TwoWayAnswer::Entries(entries) = self.ask(TwoWayQuery::Scan(table.key(*cursor), max)).await?
        else {
            return Err(Error::Unreadable);
        };
        let mut page = Vec::new();
        for (key, value) in entries {
            let number = u64::from_be_bytes(*key.last_chunk().ok_or(Error::Unreadable)?);
            page.push((number, ledger::decode(&value)?));
            *cursor = number + 1;
        }
        Ok(Some(page).filter(|page| !page.is_empty()))
    }

    /// `None` if the view has no snapshot, and so no files.
    pub(crate) fn at(&self, view: View) -> Option<At> {
        match view {
            View::Base => self.state.base.map(Some),
            View::Received => self.state.received.map(Some),
            View::Offer => self.state.offer.map(Some),
            View::Present => Some(None),
        }
    }

    /// The substitutes that a view has for some of the inodes.
    pub(crate) async fn substitutes(&self, view: View, inos: &[Ino]) -> Result<BTreeMap<Ino, Substitute>> {
        if !self.has_skipped || !matches!(view, View::Base | View::Offer) {
            return Ok(BTreeMap::new());
        }
        let files = self.get_all(&SKIPPED, &Vec::from_iter(inos.iter().map(|ino| ino.0))).await?;
        let snapshot = self.at(view).flatten();
        Ok(files
            .iter()
            .filter_map(|(ino, file)| Some((Ino(*ino), file.substitute_in(snapshot)?.clone())))
            .collect())
    }

    /// Those of the inodes that have a name in a view. Skipped files are as the peer has them.
    pub(crate) async fn nodes(&self, view: View, inos: &[Ino]) -> Result<BTreeMap<Ino, Node>> {
        let (substitutes, mut stored) = (self.substitutes(view, inos).await?, inos.to_vec());
        stored.retain(|ino| substitutes.get(ino).is_none_or(|substitute| !substitute.is_absent));
        let mut nodes = self.stored_nodes(view, &stored).await?;
        for (ino, substitute) in substitutes {
            let node = nodes.remove(&ino).map(|node| substitute.apply(node));
            nodes.extend(node.map(|node| (ino, node)));
        }
        Ok(nodes)
    }

    /// As [`Volume::nodes`], without substitutes.
    pub(crate) async fn stored_nodes(&self, view: View, inos: &[Ino]) -> Result<BTreeMap<Ino, Node>> {
        let Some(at) = self.at(view) else { return Ok(BTreeMap::new()) };
        self.nodes_at(at, inos).await
    }

    pub(crate) async fn nodes_at(&self, at: At, mut inos: &[Ino]) -> Result<BTreeMap<Ino, Node>> {
        let mut found = BTreeMap::new();
        while !inos.is_empty() {
            let TwoWayAnswer::Nodes(nodes) = self.ask(TwoWayQuery::Nodes(at, inos.to_vec())).await? else {
                return Err(Error::Unreadable);
            };
            inos = &inos[nodes.len()..];
            found.extend(nodes.into_iter().flatten().map(|node| (node.ino, node)));
        }
        Ok(found)
    }

    pub(crate) async fn node(&self, view: View, ino: Option<Ino>) -> Result<Option<Node>> {
        Ok(self.nodes(view, ino.as_slice()).await?.into_values().next())
    }

    /// An inode that was there a moment ago.
    pub(crate) async fn existing(&self, ino: Ino) -> Result<Node> {
        self.node(View::Present, Some(ino)).await?.ok_or(Error::Rejected(Errno::ESTALE))
    }

    pub(crate) async fn lookup(&self, name: &Name) -> Result<Option<Attr>> {
        let query =
            Query::Lookup { volume: self.metadata.volume(), parent: name.parent, name: name.name.clone() };
        match self.metadata.read(query).await? {
            Answer::Attr(attr) => Ok(Some(attr)),
            Answer::Failed(Errno::ENOENT | Errno::ENOTDIR) => Ok(None),
            other => Err(unexpected(&other)),
        }
    }

    /// Entries of a directory after a cookie, with their attributes.
    pub(crate) async fn list(&self, ino: Ino, after: u64, max: u16) -> Result<Vec<DirEntry>> {
        let query =
            Query::ReadDir { volume: self.metadata.volume(), ino, after, max: max.into(), attrs: true };
        match self.metadata.read(query).await? {
            Answer::Entries(entries) => Ok(entries),
            other => Err(unexpected(&other)),
        }
    }

    /// The ID that follows from an inode's number.
    pub(crate) fn own_id(&self, ino: Ino) -> Id {
        if ino == Ino::ROOT { ROOT } else { ino.0 << 1 | self.state.side as u64 }
    }

    pub(crate) async fn ids(&self, inos: &[Ino]) -> Result<BTreeMap<Ino, Id>> {
        let bound = self.get_all(&IDS, &Vec::from_iter(inos.iter().map(|ino| ino.0))).await?;
        Ok(inos.iter().map(|ino| (*ino, bound.get(&ino.0).copied().unwrap_or(self.own_id(*ino)))).collect())
    }

    pub(crate) async fn id(&self, ino: Ino) -> Result<Id> {
        Ok(self.ids(&[ino]).await?[&ino])
    }

    /// The inodes of those IDs that have or had one here.
    pub(crate) async fn inodes(&self, ids: &[Id]) -> Result<BTreeMap<Id, Ino>> {
        let mut found = self.get_all(&INODES, ids).await?;
        let implied = |id: &Id| {
            let ino = if *id == ROOT { Ino::ROOT } else { Ino(id >> 1) };
            (!found.contains_key(id) && self.own_id(ino) == *id).then_some(ino)
        };
        let implied: Vec<Ino> = ids.iter().filter_map(implied).collect();
        for (ino, id) in self.ids(&implied).await? {
            found.extend((id == self.own_id(ino)).then_some((id, ino)));
        }
        Ok(found)
    }

    /// The IDs of the directories in which some inodes have names.
    pub(crate) async fn parents(&self, nodes: Vec<&Node>) -> Result<Parents> {
        let parents: BTreeSet<Ino> =
            nodes.iter().flat_map(|node| &node.names).map(|name| name.parent).collect();
        self.ids(&Vec::from_iter(parents)).await.map(Parents)
    }

    pub(crate) async fn snapshots(&self) -> Result<Vec<SnapshotInfo>> {
        match self.ask(TwoWayQuery::Snapshots).await? {
            TwoWayAnswer::Snapshots(snapshots) => Ok(snapshots),
            _ => Err(Error::Unreadable),
        }
    }

    /// Deletes the merge's snapshots, except the base.
    pub(crate) async fn delete_snapshots(&self) -> Result<()> {
        let snapshots = self.snapshots().await?;
        // If the state still holds, no other process has taken one of these.
        self.commit(Vec::new()).await?;
        for SnapshotInfo { number, .. } in snapshots {
            if Some(number) != self.state.base {
                change(self.metadata, TwoWayChange::DeleteSnapshot(number)).await?;
            }
        }
        Ok(())
    }

    /// Deletes the staged files that have not got a name, except the earlier versions of skipped files.
    pub(crate) async fn delete_staged(&self) -> Result<()> {
        let (volume, mut after) = (self.metadata.volume(), Ino(0));
        let kept = skipped::copies(self).await?;
        loop {
            let answer = self
                .metadata
                .read(Query::Pinned { volume, session: STAGING, after, max: PAGE.into() })
                .await?;
            let Answer::Inodes(inos) = answer else { return Err(unexpected(&answer)) };
            let Some(last) = inos.last() else { return Ok(()) };
            after = *last;
            self.commit(inos.into_iter().filter(|ino| !kept.contains(ino)).map(Step::Unstage).collect())
                .await?;
        }
    }
}

/// Translates the names of the inodes that [`Volume::parents`] was given.
pub(crate) struct Parents(BTreeMap<Ino, Id>);

impl Parents {
    pub(crate) fn link(&self, name: &Name) -> Link {
        Link { parent: self.0[&name.parent], name: name.name.clone() }
    }

    pub(crate) fn entry(&self, node: &Node) -> Entry {
        let mut links: Vec<Link> = node.names.iter().map(|name| self.link(name)).collect();
        links.sort();
        Entry { kind: node.kind.clone(), links, attributes: node.attributes.clone(), mtime: node.mtime }
    }
}
