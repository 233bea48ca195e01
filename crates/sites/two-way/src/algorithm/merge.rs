//! The three-way merge of the arrivals into the present files, while applications go on changing them.
//!
//! Each step reads the present, and commits one transaction that also updates the arrival. Guards make the transaction fail if
//! something that it relies on has changed, and the step is then planned again. Whatever the merge decides, the peer takes over
//! in its next turn, so the two sites never have to reach the same verdict independently.
//!
//! | module | has |
//! |---|---|
//! | `compare` | content, attributes, and which names to add or remove |
//! | `deletion`, `subtree` | a file that one site has deleted; the files of a removed directory that survives |
//! | `place`, `collide` | adding a name; two files that want the same one |
//! | `displaced` | a write to a file that the other site has moved to make way for another |
//! | `remove` | removing names, files and directories |
//! | `access`, `exposure` | comparing permissions; restricting files that the merge has made accessible |
//! | `keep` | the directory of a conflict |
//! | `cache` | what is known about directories |

mod access;
mod cache;
mod collide;
mod compare;
mod deletion;
mod displaced;
mod exposure;
mod keep;
mod place;
mod remove;
mod subtree;

use std::collections::BTreeMap;
use std::ops::Range;

use futures_util::{StreamExt, TryStreamExt, stream};
use namespace::NewKind;
use namespace::two_way::{Name, Node, Step, TwoWayAnswer, TwoWayQuery};
use parking_lot::Mutex;
use planted_bugs::Bug;
use types::{Ino, Nanos};

use self::cache::Cache;
use self::subtree::Fate;
use crate::algorithm::content::{Content, Version};
use crate::algorithm::error::{Error, Result};
use crate::algorithm::ledger::{ARRIVALS, Arrival, Stage, TOMBSTONES, View};
use crate::algorithm::protocol::{Entry, Id, ROOT};
use crate::algorithm::report::Fingerprint;
use crate::algorithm::volume::Volume;

/// How many independent files are merged at once.
const CONCURRENCY: usize = 32;

/// How often in a row a step may lose the race against applications before the turn fails.
const ATTEMPTS: u32 = 32;

/// How many inode numbers are reserved at once.
const RESERVED: u16 = 32;

/// The passes over all arrivals, in their order. Deletions come late, so that a file which is replaced never seems to be missing.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    Compare,
    PlaceDirectories,
    /// A shortcut for the most common case.
    LinkNewFiles,
    PlaceFiles,
    /// Files that this site has written move last, so that one that takes their name finds them there.
    PlaceWrittenFiles,
    DeleteFiles,
    DeleteDirectories,
    /// Last, because programs cache a listing for as long as its directory keeps its mtime.
    TouchDirectories,
}

impl Pass {
    const ALL: [Pass; 8] = [
        Pass::Compare,
        Pass::PlaceDirectories,
        Pass::LinkNewFiles,
        Pass::PlaceFiles,
        Pass::PlaceWrittenFiles,
        Pass::DeleteFiles,
        Pass::DeleteDirectories,
        Pass::TouchDirectories,
    ];

    fn concerns(self, arrival: &Arrival) -> bool {
        match (self, arrival.stage) {
            (Pass::LinkNewFiles, stage) => stage == Stage::Placing && arrival.ino.is_none(),
            (Pass::PlaceDirectories, Stage::Placing) => arrival.is_directory,
            (Pass::DeleteFiles, Stage::Deleting) => !arrival.is_directory,
            (_, Stage::Received)
            | (Pass::PlaceFiles | Pass::PlaceWrittenFiles, Stage::Placing)
            | (Pass::DeleteDirectories, Stage::Deleting)
            | (Pass::TouchDirectories, Stage::Placed) => true,
            _ => false,
        }
    }

    /// Whether the steps for one arrival read or change other arrivals.
    fn is_sequential(self) -> bool {
        matches!(
            self,
            Pass::PlaceDirectories | Pass::PlaceFiles | Pass::PlaceWrittenFiles | Pass::DeleteDirectories
        )
    }
}

/// The next transaction for an arrival, and the arrival as it will be afterward.
struct Plan {
    id: Id,
    arrival: Arrival,
    steps: Vec<Step>,
    /// Instead, this arrival has to be merged first.
    needs: Option<Id>,
    /// The cookie up to which a directory was searched for such arrivals.
    searched: u64,
}

impl Plan {
    fn new(id: Id, arrival: Arrival) -> Plan {
        Plan { id, arrival, steps: Vec::new(), needs: None, searched: 0 }
    }

    fn theirs(&self) -> Result<Entry> {
        self.arrival.theirs.clone().ok_or(Error::Unreadable)
    }

    fn their_fingerprint(&self) -> Result<Fingerprint> {
        let Entry { kind, mtime, .. } = self.theirs()?;
        let size = self.arrival.content.map_or(0, |(_, version)| version.size());
        Ok(Fingerprint::of_content(&kind, size, mtime))
    }

    /// Returns the steps, including the one that stores the arrival.
    fn finish(&mut self) -> Vec<Step> {
        let arrival = &mut self.arrival;
        if matches!(arrival.stage, Stage::Placing | Stage::Deleting)
            && arrival.add.is_empty()
            && arrival.remove.is_empty()
        {
            arrival.stage =
                if arrival.is_directory && arrival.theirs.is_some() { Stage::Placed } else { Stage::Done };
        }
        self.steps.push(ARRIVALS.put(self.id, arrival));
        std::mem::take(&mut self.steps)
    }
}

pub(crate) struct Merge<'a> {
    volume: &'a Volume<'a>,
    content: Content<'a>,
    reserved: Mutex<Range<u64>>,
    fates_there: Cache<Ino, Fate>,
    fates_here: Cache<Id, Fate>,
}

impl<'a> Merge<'a> {
    pub(crate) fn new(content: Content<'a>) -> Merge<'a> {
        Merge {
            volume: content.volume,
            content,
            reserved: Mutex::new(0..0),
            fates_there: Cache::new(),
            fates_here: Cache::new(),
        }
    }

    /// Merges all arrivals. Returns the number of conflicts, including the arrivals' from before a crash.
    pub(crate) async fn run(&self) -> Result<u64> {
        let (site, mut conflicts) = (self.content.site, 0);
        let mut may_have_undone_move = false;
        self.reconcile_conflicts().await?;
        self.rescue_subtrees().await?;
        for pass in Pass::ALL {
            let mut cursor = 0;
            conflicts = 0;
            while let Some(mut page) = self.volume.scan(&ARRIVALS, &mut cursor, site.limits.inodes).await? {
                conflicts += page.iter().map(|(_, arrival)| u64::from(arrival.conflicts)).sum::<u64>();
                may_have_undone_move |= page.iter().any(|(id, arrival)| {
                    arrival.is_directory && arrival.base.is_some() && *id != ROOT && arrival.conflicts > 0
                });
                page.retain(|(_, arrival)| pass.concerns(arrival));
                if !page.is_empty() {
                    self.merge_page(pass, page).await?;
                    site.storage.settle().await?;
                }
            }
        }
        if !planted_bugs::is(Bug::MergeWidensAccess) {
            conflicts += self.restrict_exposed(may_have_undone_move).await?;
        }
        Ok(conflicts)
    }

    async fn merge_page(&self, pass: Pass, page: Vec<(Id, Arrival)>) -> Result<()> {
        if pass == Pass::LinkNewFiles {
            return self.link_new_files(page).await;
        }
        let mut checks = Vec::new();
        for (id, arrival) in page {
            checks.push(async move {
                let is_deferred = pass == Pass::PlaceFiles && self.may_be_displaced(&arrival).await?;
                Result::Ok((!is_deferred).then_some(id))
            });
        }
        let ids: Vec<Option<Id>> = stream::iter(checks).buffered(CONCURRENCY).try_collect().await?;
        let merges: Vec<_> = ids.into_iter().flatten().map(|id| self.merge_one(pass, id)).collect();
        stream::iter(merges)
            .buffer_unordered(if pass.is_sequential() { 1 } else { CONCURRENCY })
            .try_collect()
            .await
    }

    /// Does the work of a pass for an arrival, and first for those that it depends on.
    async fn merge_one(&self, pass: Pass, id: Id) -> Result<()> {
        let (mut waiting, mut searched, mut failures) = (vec![id], BTreeMap::new(), 0);
        while let Some(&id) = waiting.last() {
            let Some(arrival) =
                self.volume.get(&ARRIVALS, id).await?.filter(|arrival| pass.concerns(arrival))
            else {
                waiting.pop();
                continue;
            };
            let mut plan = Plan { searched: searched.remove(&id).unwrap_or(0), ..Plan::new(id, arrival) };
            match self.step(&mut plan, &waiting).await {
                Ok(()) if plan.needs.is_some() => {
                    searched.insert(id, plan.searched);
                    waiting.extend(plan.needs);
                }
                Ok(()) => {
                    failures = 0;
                    waiting.pop_if(|_| !pass.concerns(&plan.arrival));
                }
                Err(Error::Rejected(_)) if failures < ATTEMPTS => failures += 1,
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// `waiting` are the arrivals that cannot be merged before this one.
    async fn step(&self, plan: &mut Plan, waiting: &[Id]) -> Result<()> {
        let ours = self.volume.node(View::Present, plan.arrival.ino).await?;
        match (plan.arrival.stage, ours) {
            (Stage::Received, Some(ours)) => self.compare(plan, &ours).await?,
            (Stage::Placing, None) if plan.arrival.ino.is_none() => self.place(plan, None, waiting).await?,
            (Stage::Received | Stage::Placing, None) => self.deleted_here(plan).await?,
            (Stage::Placing, Some(ours)) => self.rename(plan, &ours, waiting).await?,
            (Stage::Deleting, Some(ours)) => self.delete(plan, &ours, waiting).await?,
            (Stage::Placed, Some(ours)) => self.touch(plan, &ours).await?,
            _ => (plan.arrival.stage, plan.arrival.remove) = (Stage::Done, Vec::new()),
        }
        if plan.needs.is_some() { Ok(()) } else { self.volume.commit(plan.finish()).await }
    }

    /// Gives a directory the peer's mtime, or one after both if both sites have changed it.
    async fn touch(&self, plan: &mut Plan, ours: &Node) -> Result<()> {
        let theirs = plan.theirs()?.mtime;
        let base = self.volume.node(View::Base, Some(ours.ino)).await?.map_or(ours.mtime, |base| base.mtime);
        if theirs != base && theirs != ours.mtime {
            let mtime =
                if ours.mtime == base { theirs } else { theirs.max(Nanos(ours.mtime.0.saturating_add(1))) };
            plan.steps.push(Step::SetMtime(ours.ino, mtime));
        }
        plan.arrival.stage = Stage::Done;
        Ok(())
    }

    async fn new_inode(&self) -> Result<Ino> {
        let reserved = || self.reserved.lock();
        if let Some(number) = reserved().next() {
            return Ok(Ino(number));
        }
        let first = self.volume.reserve(RESERVED).await?;
        *reserved() = first.0 + 1..first.0 + u64::from(RESERVED);
        Ok(first)
    }

    /// Plans a new inode with the peer's version of the file.
    async fn create(&self, plan: &mut Plan, name: Name) -> Result<Ino> {
        let Entry { kind, attributes, mtime, .. } = plan.theirs()?;
        let ino = match (plan.arrival.content, plan.arrival.staged.take()) {
            (Some((_, Version { below: None, .. })), Some(staged)) => staged,
            (content, staged) => {
                let ino = self.new_inode().await?;
                if let Some((_, version)) = content {
                    self.content.stage_copy(&version, ino).await?;
                }
                plan.steps.extend(staged.map(Step::Unstage));
                ino
            }
        };
        plan.steps.push(if kind == NewKind::File {
            Step::Link(ino, name)
        } else {
            Step::Create(ino, name, kind)
        });
        plan.steps.push(Step::SetAttributes(ino, attributes));
        plan.steps.extend((!plan.arrival.is_directory).then_some(Step::SetMtime(ino, mtime)));
        Ok(ino)
    }

    /// The ID of a present inode, and its arrival if it has one.
    async fn arrival_of(&self, ino: Ino) -> Result<(Id, Option<Arrival>)> {
        let id = self.volume.id(ino).await?;
        Ok((id, self.volume.get(&ARRIVALS, id).await?))
    }

    /// The arrival of a file, or an equivalent one if the peer has not changed it.
    async fn peers_version(&self, id: Id) -> Result<Option<Arrival>> {
        if let Some(arrival) = self.volume.get(&ARRIVALS, id).await? {
            return Ok(Some(arrival));
        }
        let ino = self.volume.inodes(&[id]).await?.remove(&id);
        let Some(base) = self.volume.node(View::Base, ino).await? else { return Ok(None) };
        let theirs = Some(self.volume.parents(vec![&base]).await?.entry(&base));
        Ok(Some(Arrival {
            is_directory: base.kind == NewKind::Directory,
            theirs,
            base: ino,
            ..Arrival::default()
        }))
    }

    /// The next page of the inodes that this site had created, changed or deleted when the merge began. The first cursor is empty.
    async fn changed_here(&self, cursor: &mut Option<Vec<u8>>) -> Result<Option<Vec<Ino>>> {
        let (from, look) = (self.volume.state.base, self.content.site.limits.inodes);
        let (Some(start), Some(to)) = (cursor.take(), self.volume.state.received) else { return Ok(None) };
        let query = TwoWayQuery::Changed { from, to, cursor: start, look };
        let TwoWayAnswer::Changed(changed, next) = self.volume.ask(query).await? else {
            return Err(Error::Unreadable);
        };
        *cursor = next;
        Ok(Some(changed.into_iter().map(|(ino, _)| ino).collect()))
    }

    /// When this site deleted an inode. Without a tombstone, the inode came with this merge, and any change of the peer wins.
    async fn deletion_time(&self, ino: Option<Ino>) -> Result<Nanos> {
        Ok(self.volume.get(&TOMBSTONES, ino.map_or(0, |ino| ino.0)).await?.unwrap_or_default())
    }

    /// Whether this site has changed a file's bytes since the base.
    async fn is_written(&self, ours: &Node, base: &Node) -> Result<bool> {
        if ours.kind != NewKind::File || (ours.ino, ours.change) == (base.ino, base.change) {
            return Ok(false);
        }
        Ok(!self.content.are_equal(&Version::of(View::Base, base), &Version::of(View::Present, ours)).await?)
    }
}
