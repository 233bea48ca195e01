//! Restricts the files that the merge has made accessible to users who could reach them at neither site.
//!
//! Two harmless changes can add up to that: one site opens a private directory or moves it to a public place, and the other puts a
//! file into it. A file is safe if, at one of the sites, it had permissions at least as wide and a path whose gates all follow from
//! those of its present path. An unchanged file is safe if the nearest changed directory above it is, so only changed files are
//! checked, and only if the other site has moved something or changed permissions. A conflict about a directory counts too:
//! even a rename in place can win against a move to a private directory, and so undo it.

use std::collections::BTreeSet;

use namespace::NewKind;
use namespace::two_way::{Attributes, Node, Step};
use types::Ino;

use super::access::{Gate, is_owner_only, is_within, owner_only};
use super::cache::Cache;
use super::keep::Conflict;
use super::{ATTEMPTS, Merge, Plan};
use crate::algorithm::error::{Error, Result};
use crate::algorithm::ledger::{ARRIVALS, Arrival, View};
use crate::algorithm::protocol::{Entry, Id};
use crate::algorithm::report::{Change, Fingerprint, Rule, conflicts_name};

/// A directory in one of the three trees.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Directory {
    Merged(Ino),
    Ours(Ino),
    Theirs(Id),
}

/// The gates from the root down to each directory, including its own.
type Paths = Cache<Directory, Vec<Gate>>;

fn parents(node: &Node) -> BTreeSet<Ino> {
    node.names.iter().map(|name| name.parent).collect()
}

impl Merge<'_> {
    /// Returns the number of files that it has restricted.
    pub(super) async fn restrict_exposed(&self, may_have_undone_move: bool) -> Result<u64> {
        let (paths, mut count, mut has_changed_access) = (Paths::new(), 0, may_have_undone_move);
        let checks_ours = may_have_undone_move || self.has_peer_changed_paths().await?;
        let mut cursor = Some(Vec::new());
        while let Some(inos) = self.changed_here(&mut cursor).await? {
            let (bases, ours) = (
                self.volume.nodes(View::Base, &inos).await?,
                self.volume.nodes(View::Received, &inos).await?,
            );
            has_changed_access |= bases.values().any(|base| {
                ours.get(&base.ino)
                    .is_some_and(|ours| ours.attributes != base.attributes || parents(ours) != parents(base))
            });
            if checks_ours {
                for merged in self.volume.nodes(View::Present, &inos).await?.into_values() {
                    count += self.check(&paths, ours.get(&merged.ino), None, merged).await?;
                }
            }
        }
        let (mut cursor, max) = (0, self.content.site.limits.inodes);
        while (has_changed_access || checks_ours)
            && let Some(mut page) = self.volume.scan(&ARRIVALS, &mut cursor, max).await?
        {
            // What survives the peer's deletion may be unchanged here, yet the peer did not mean to open it.
            page.retain(|(_, arrival)| has_changed_access || arrival.theirs.is_none());
            let inos =
                Vec::from_iter(page.iter().flat_map(|(_, arrival)| [arrival.ino, arrival.base]).flatten());
            let (mut merged, ours) = (
                self.volume.nodes(View::Present, &inos).await?,
                self.volume.nodes(View::Received, &inos).await?,
            );
            for (_, Arrival { ino, base, theirs, .. }) in &page {
                if let Some(merged) = ino.and_then(|ino| merged.remove(&ino)) {
                    let ours = ours.get(&merged.ino).or(base.and_then(|base| ours.get(&base)));
                    count += self.check(&paths, ours, theirs.as_ref(), merged).await?;
                }
            }
        }
        Ok(count)
    }

    /// Whether the root has files that the peer's attributes would expose in the first turn. These then lose a conflict.
    pub(super) async fn keeps_root_closed(
        &self,
        plan: &mut Plan,
        root: &Node,
        theirs: &Attributes,
    ) -> Result<bool> {
        let is_narrower = Gate::of_directory(&root.attributes).is_some_and(|ours| {
            Gate::of_directory(theirs).is_none_or(|theirs| ours.implies(&theirs) && !theirs.implies(&ours))
        });
        if root.ino != Ino::ROOT || !is_narrower || self.volume.list(root.ino, 0, 1).await?.is_empty() {
            return Ok(false);
        }
        let conflict = Conflict::within(Rule::Attributes, plan, root)
            .with(Change::of(&root.attributes), Change::of(theirs))
            .with_fingerprints(
                Fingerprint::of_attributes(&root.attributes),
                Fingerprint::of_attributes(theirs),
            );
        self.keep_attributes(plan, conflict.won_here().about_exposure(), theirs.clone()).await?;
        Ok(true)
    }

    /// Whether the peer has changed who can reach the files of this site: by the attributes or the parent of any inode.
    async fn has_peer_changed_paths(&self) -> Result<bool> {
        let (mut cursor, max) = (0, self.content.site.limits.inodes);
        while let Some(page) = self.volume.scan(&ARRIVALS, &mut cursor, max).await? {
            let inos = Vec::from_iter(page.iter().filter_map(|(_, arrival)| arrival.base));
            let bases = self.volume.nodes(View::Base, &inos).await?;
            let ids = self.volume.parents(bases.values().collect()).await?;
            let parents = |entry: &Entry| BTreeSet::from_iter(entry.links.iter().map(|link| link.parent));
            for (_, arrival) in &page {
                if let (Some(theirs), Some(base)) =
                    (&arrival.theirs, arrival.base.and_then(|ino| bases.get(&ino)))
                    && (theirs.attributes != base.attributes || parents(theirs) != parents(&ids.entry(base)))
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Restricts a file if it is exposed, and returns 1 then. Without `theirs`, the peer's version is looked up if it is needed.
    async fn check(
        &self,
        paths: &Paths,
        ours: Option<&Node>,
        theirs: Option<&Entry>,
        mut merged: Node,
    ) -> Result<u64> {
        let mut failures = 0;
        // Restricting a directory does not keep out a new owner, who would reach the files of others in it.
        let directory = (merged.kind == NewKind::Directory).then_some(merged.ino);
        let owner =
            self.volume.node(View::Base, directory).await?.unwrap_or_else(|| merged.clone()).attributes.uid;
        while self.is_exposed(paths, ours, theirs, &merged, owner).await? {
            let outcome = self.restrict(&merged, owner, ours.is_some()).await;
            if merged.kind == NewKind::Directory || outcome.is_err() {
                paths.clear();
            }
            match outcome {
                Err(Error::Rejected(_)) if failures < ATTEMPTS => failures += 1,
                outcome => return outcome.map(|()| 1),
            }
            let Some(again) = self.volume.node(View::Present, Some(merged.ino)).await? else { break };
            merged = again;
        }
        Ok(0)
    }

    /// Whether anyone but `owner` gains access.
    async fn is_exposed(
        &self,
        paths: &Paths,
        ours: Option<&Node>,
        theirs: Option<&Entry>,
        merged: &Node,
        owner: u32,
    ) -> Result<bool> {
        let is_private = is_owner_only(&merged.attributes) && merged.attributes.uid == owner;
        if is_private || matches!(merged.kind, NewKind::Symlink(_)) {
            return Ok(false);
        }
        let covers = |attributes: &Attributes| is_within(&merged.attributes, attributes);
        let (our_parents, mut suspects) = (ours.map(parents).unwrap_or_default(), parents(merged));
        let is_like_ours = ours.is_some_and(|ours| covers(&ours.attributes));
        if is_like_ours {
            let known = Vec::from_iter(our_parents.iter().copied().map(Directory::Ours));
            suspects = self.wider_than(paths, merged, owner, suspects, &known).await?;
        }
        if suspects.is_empty() {
            return Ok(false);
        }
        let theirs = match theirs {
            Some(theirs) => Some(theirs.clone()),
            None => self
                .peers_version(self.volume.id(merged.ino).await?)
                .await?
                .and_then(|arrival| arrival.theirs),
        };
        let their_parents =
            BTreeSet::from_iter(theirs.iter().flat_map(|theirs| &theirs.links).map(|link| link.parent));
        if theirs.is_some_and(|theirs| covers(&theirs.attributes)) {
            let known = Vec::from_iter(their_parents.iter().copied().map(Directory::Theirs));
            suspects = self.wider_than(paths, merged, owner, suspects, &known).await?;
        } else if !is_like_ours {
            // Permissions or a parent that it had at neither site are an application's choice, made during the merge.
            return Ok(false);
        }
        let ids = self.volume.ids(&Vec::from_iter(suspects)).await?;
        Ok(ids.iter().any(|(ino, id)| our_parents.contains(ino) || their_parents.contains(id)))
    }

    /// Those of a file's present directories through which more users may reach it than through any of the `known` ones.
    async fn wider_than(
        &self,
        paths: &Paths,
        file: &Node,
        owner: u32,
        present: BTreeSet<Ino>,
        known: &[Directory],
    ) -> Result<BTreeSet<Ino>> {
        let mut wider = BTreeSet::new();
        'present: for dir in present {
            let mut gates = self.gates(paths, Directory::Merged(dir)).await?;
            if gates.iter().any(|gate| gate.admits_only(owner)) {
                continue;
            }
            gates.extend(Gate::of_file(&file.attributes));
            for known in known {
                let required = self.gates(paths, *known).await?;
                if required.iter().all(|required| gates.iter().any(|gate| gate.implies(required))) {
                    continue 'present;
                }
            }
            wider.insert(dir);
        }
        Ok(wider)
    }

    async fn gates(&self, paths: &Paths, dir: Directory) -> Result<Vec<Gate>> {
        // In an invalid stream, directories may contain each other.
        let (mut gates, mut below, mut visited, mut next) =
            (Vec::new(), Vec::new(), BTreeSet::new(), Some(dir));
        while let Some(dir) = next.filter(|dir| visited.insert(*dir)) {
            if let Some(known) = paths.get(&dir) {
                gates = known;
                break;
            }
            let gate;
            (gate, next) = self.gate_and_parent(dir).await?;
            below.push((dir, gate));
        }
        for (dir, gate) in below.into_iter().rev() {
            let gate = gate.filter(|gate| !gates.contains(gate));
            gates.extend(gate);
            paths.insert(dir, gates.clone());
        }
        Ok(gates)
    }

    async fn gate_and_parent(&self, dir: Directory) -> Result<(Option<Gate>, Option<Directory>)> {
        let (view, ino, in_same_tree): (_, _, fn(Ino) -> Directory) = match dir {
            Directory::Merged(ino) => (View::Present, ino, Directory::Merged),
            Directory::Ours(ino) => (View::Received, ino, Directory::Ours),
            Directory::Theirs(id) => {
                let Some(Arrival { theirs: Some(theirs), .. }) = self.peers_version(id).await? else {
                    return Ok((None, None));
                };
                let parent = theirs.links.first().map(|link| Directory::Theirs(link.parent));
                return Ok((Gate::of_directory(&theirs.attributes), parent));
            }
        };
        let Some(node) = self.volume.node(view, Some(ino)).await? else { return Ok((None, None)) };
        if view == View::Present && node.names == [conflicts_name()] {
            // Losers keep their attributes. The directory of each conflict decides who reaches them.
            return Ok((Some(Gate::ROOT_ONLY), None));
        }
        Ok((Gate::of_directory(&node.attributes), node.names.first().map(|name| in_same_tree(name.parent))))
    }

    /// Leaves a file to `owner`. Its previous attributes lose a conflict, in the name of this site if it had the file.
    async fn restrict(&self, file: &Node, owner: u32, is_ours: bool) -> Result<()> {
        let restricted = Attributes { uid: owner, ..owner_only(&file.attributes) };
        let is_directory = file.kind == NewKind::Directory;
        let mut plan = Plan::new(0, Arrival { is_directory, their_time: file.ctime, ..Arrival::default() });
        let (lost, won, fingerprint) =
            (Change::of(&file.attributes), Change::of(&restricted), Fingerprint::of_attributes(&restricted));
        let conflict =
            Conflict::within(Rule::Attributes, &plan, file).with_fingerprints(fingerprint, fingerprint);
        let conflict =
            if is_ours { conflict.with(lost, won).won_there() } else { conflict.with(won, lost).won_here() };
        plan.steps.push(Step::ExpectMetadata(file.ino, file.digest));
        self.keep_attributes(&mut plan, conflict.about_exposure(), file.attributes.clone()).await?;
        plan.steps.push(Step::SetAttributes(file.ino, restricted));
        self.volume.commit(plan.steps).await
    }
}
