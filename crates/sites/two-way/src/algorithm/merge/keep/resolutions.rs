//! Conflicts that both sites have resolved, each for another version.
//!
//! A resolution is an ordinary change. One site has deleted the loser, and the other has put it in the place of the winner. If both
//! deletions applied, no version would be left. So before anything is compared, both are canceled. The two versions then want the
//! same name, which the merge treats like any other conflict of names.
//!
//! A restart of the merge repeats this. The loser's arrival is therefore changed last.

use std::collections::BTreeMap;

use namespace::NewKind;
use namespace::two_way::{Node, Step};
use planted_bugs::Bug;
use types::{Ino, Nanos};

use super::{Conflict, first_name};
use crate::algorithm::conflicts::locate;
use crate::algorithm::content::Version;
use crate::algorithm::error::Result;
use crate::algorithm::ledger::{ARRIVALS, Arrival, Stage, TOMBSTONES, View};
use crate::algorithm::merge::{Merge, Pass, Plan};
use crate::algorithm::protocol::{Id, Link, ROOT};
use crate::algorithm::report::{
    CONFLICTS_DIRECTORY, Change, Fingerprint, LOSER, Report, Rule, conflicts_name,
};
use crate::algorithm::volume::PAGE;

/// The winners of this many disputes are searched for at once.
const BATCH: usize = 4_096;

/// A loser that one site has restored, and the other may have deleted.
struct Dispute {
    id: Id,
    arrival: Arrival,
    report: Report,
    /// The loser's present inode.
    ours: Option<Node>,
    is_restored_here: bool,
    /// The loser in the base, if that site has in fact deleted it with its other links. The dispute then counts only if a
    /// resolution did that, which gave all its links to another version.
    replaced: Option<Node>,
}

/// Disputes by the last name in their path.
struct Disputes<'a>(BTreeMap<&'a [u8], Vec<&'a Dispute>>);

impl<'a> Disputes<'a> {
    fn new(all: &'a [Dispute], is_restored_here: bool) -> Disputes<'a> {
        let mut by_name = BTreeMap::<_, Vec<_>>::new();
        for dispute in all.iter().filter(|dispute| dispute.is_restored_here == is_restored_here) {
            let name = dispute.report.loser.path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
            by_name.entry(name).or_default().push(dispute);
        }
        Disputes(by_name)
    }

    /// The dispute whose winner a file of the base is. Its directory may have been renamed since the conflict.
    fn won_by(&self, file: &Node) -> Option<&'a Dispute> {
        let fingerprint = Some(Fingerprint::of_node(file));
        let mut named = file.names.iter().filter_map(|name| self.0.get(name.name.as_slice())).flatten();
        named
            .find(|dispute| dispute.report.fingerprint == fingerprint && file.kind != NewKind::Directory)
            .copied()
    }
}

impl Merge<'_> {
    /// Merges what the peer has done to the conflicts, as far as that must precede all other passes.
    pub(in crate::algorithm::merge) async fn reconcile_conflicts(&self) -> Result<()> {
        let top = [Link { parent: ROOT, name: CONFLICTS_DIRECTORY.into() }];
        let (mut cursor, mut disputes) = (0, Vec::new());
        while let Some(mut page) = self.volume.scan(&ARRIVALS, &mut cursor, PAGE).await? {
            // Otherwise a new conflict would create a second directory of conflicts.
            if let Some((id, _)) =
                page.iter().find(|(_, new)| new.is_directory && new.ino.is_none() && new.add == top)
                && self.volume.lookup(&conflicts_name()).await?.is_none()
            {
                self.merge_one(Pass::PlaceDirectories, *id).await?;
            }
            page.retain(|(_, arrival)| {
                let may_be_loser = arrival.remove.iter().any(|name| name.name == LOSER.as_bytes());
                arrival.stage == Stage::Received && (arrival.theirs.is_none() || may_be_loser)
            });
            if planted_bugs::is(Bug::ResolutionsDestroyVersion) {
                continue;
            }
            let inos = Vec::from_iter(page.iter().filter_map(|(_, arrival)| arrival.base));
            let bases = self.volume.nodes(View::Base, &inos).await?;
            for (id, arrival) in page {
                if let Some(base) = arrival.base.and_then(|ino| bases.get(&ino)) {
                    disputes.extend(self.examine_loser(id, arrival, base).await?);
                }
            }
            if disputes.len() >= BATCH {
                self.cancel_deletions(std::mem::take(&mut disputes)).await?;
            }
        }
        self.cancel_deletions(disputes).await
    }

    /// Returns the disputes about a file that the peer has deleted or moved. With hard links, it may have lost several conflicts.
    async fn examine_loser(&self, id: Id, arrival: Arrival, base: &Node) -> Result<Vec<Dispute>> {
        let mut disputes = Vec::new();
        for kept in base.names.iter().filter(|name| name.name == LOSER.as_bytes()) {
            let directory = self.volume.node(View::Base, Some(kept.parent)).await?;
            let Some(report) = directory.and_then(|dir| Report::of(&dir.attributes)) else { continue };
            let ours = self.volume.node(View::Present, arrival.ino).await?;
            let names = ours.as_ref().map_or(&[][..], |ours| &ours.names);
            if names.contains(kept) || (arrival.theirs.is_some() && !arrival.remove.contains(kept)) {
                continue;
            }
            if report.rule == Rule::Attributes {
                if ours.is_none() && arrival.theirs.is_none() {
                    self.keep_chosen_attributes(Plan::new(id, arrival.clone()), base, &report).await?;
                }
                continue;
            }
            let dispute = |is_restored_here| Dispute {
                id,
                arrival: arrival.clone(),
                report: report.clone(),
                ours: ours.clone(),
                is_restored_here,
                replaced: None,
            };
            for (is_here, is_deleted) in [(true, ours.is_none()), (false, arrival.theirs.is_none())] {
                if is_deleted && base.names.len() > 1 {
                    disputes.push(Dispute { replaced: Some(base.clone()), ..dispute(is_here) });
                }
            }
            // The sites may have restored it in different conflicts. If they agree, neither has a winner left to save.
            disputes.extend(names.iter().any(|name| !base.names.contains(name)).then(|| dispute(true)));
            disputes.extend((!arrival.add.is_empty()).then(|| dispute(false)));
        }
        Ok(disputes)
    }

    async fn cancel_deletions(&self, disputes: Vec<Dispute>) -> Result<()> {
        let (mut indirect, disputes): (Vec<_>, Vec<_>) =
            disputes.into_iter().partition(|one| one.replaced.is_some());
        let (there, here) = (Disputes::new(&disputes, false), Disputes::new(&disputes, true));
        indirect.retain(|one| {
            let direct = if one.is_restored_here { &here } else { &there };
            one.replaced
                .as_ref()
                .and_then(|file| direct.won_by(file))
                .is_some_and(|won| won.report.rule == Rule::Content)
        });
        // These come first, because their losers are the winners of the others.
        self.spare_winners(Disputes::new(&indirect, false)).await?;
        self.revive_winners(Disputes::new(&indirect, true)).await?;
        self.spare_winners(there).await?;
        self.revive_winners(here).await?;
        // A directory that one site has moved survives its deletion anyway.
        for Dispute { id, mut arrival, ours, .. } in
            disputes.into_iter().filter(|one| !one.arrival.is_directory)
        {
            match (ours, arrival.theirs.clone()) {
                (Some(ours), None) => (arrival.stage, arrival.our_time) = (Stage::Done, ours.ctime),
                (None, Some(theirs)) => {
                    arrival.remove.clear();
                    arrival.revive(theirs.links);
                }
                // It has other names, so neither site has deleted it.
                _ => continue,
            }
            self.volume.commit(vec![ARRIVALS.put(id, &arrival)]).await?;
        }
        Ok(())
    }

    /// Cancels the peer's deletion of the winners that this site has kept.
    async fn spare_winners(&self, disputes: Disputes<'_>) -> Result<()> {
        let mut cursor = 0;
        while !disputes.0.is_empty()
            && let Some(mut page) = self.volume.scan(&ARRIVALS, &mut cursor, PAGE).await?
        {
            page.retain(|(_, arrival)| {
                arrival.stage == Stage::Received && (arrival.theirs.is_none() || !arrival.remove.is_empty())
            });
            let inos = Vec::from_iter(page.iter().filter_map(|(_, arrival)| arrival.base));
            let bases = self.volume.nodes(View::Base, &inos).await?;
            for (id, arrival) in page {
                if let Some(dispute) = arrival.base.and_then(|ino| disputes.won_by(bases.get(&ino)?)) {
                    let our_time = self.deletion_time(dispute.arrival.ino).await?;
                    let spared = match arrival.theirs {
                        None => Arrival { stage: Stage::Done, our_time, ..arrival },
                        // The peer has other links to it. If this site has removed those, it becomes a loser.
                        Some(_) => Arrival { is_contested: true, ..arrival },
                    };
                    self.volume.commit(vec![ARRIVALS.put(id, &spared)]).await?;
                }
            }
        }
        Ok(())
    }

    /// Has the merge create the winners again that this site has deleted and the peer has kept.
    async fn revive_winners(&self, disputes: Disputes<'_>) -> Result<()> {
        let mut cursor = 0;
        while !disputes.0.is_empty()
            && let Some(page) = self.volume.scan(&TOMBSTONES, &mut cursor, PAGE).await?
        {
            let inos = Vec::from_iter(page.iter().map(|(ino, _)| Ino(*ino)));
            for base in self.volume.nodes(View::Base, &inos).await?.values() {
                if let Some(dispute) = disputes.won_by(base) {
                    self.revive_winner(base, dispute.arrival.their_time).await?;
                }
            }
        }
        Ok(())
    }

    async fn revive_winner(&self, base: &Node, their_time: Nanos) -> Result<()> {
        let (id, arrival) = self.arrival_of(base.ino).await?;
        let unchanged = Arrival {
            stage: Stage::Received,
            theirs: Some(self.volume.parents(vec![base]).await?.entry(base)),
            content: (base.kind == NewKind::File).then(|| (id, Version::of(View::Base, base))),
            base: Some(base.ino),
            ..Arrival::default()
        };
        let mut arrival = arrival.unwrap_or(unchanged);
        let (Stage::Received, Some(theirs)) = (arrival.stage, arrival.theirs.clone()) else { return Ok(()) };
        (arrival.remove, arrival.their_time) = (Vec::new(), arrival.their_time.max(their_time));
        arrival.revive(theirs.links);
        self.volume.commit(vec![ARRIVALS.put(id, &arrival)]).await
    }

    /// If just one site has restored the losing attributes, they apply, and those that the other has kept lose a new conflict.
    async fn keep_chosen_attributes(&self, mut plan: Plan, loser: &Node, report: &Report) -> Result<()> {
        let ino = locate(self.volume, &report.loser.path).await?.and_then(|(_, ino)| ino);
        let (Some(ours), Some(base)) =
            (self.volume.node(View::Present, ino).await?, self.volume.node(View::Base, ino).await?)
        else {
            return Ok(());
        };
        let theirs = match self.arrival_of(ours.ino).await?.1 {
            Some(Arrival { theirs: None, .. }) => return Ok(()),
            Some(Arrival { theirs: Some(theirs), .. }) => theirs.attributes,
            None => base.attributes.clone(),
        };
        let (restored, chosen) = (&loser.attributes, base.attributes);
        let sides = (&ours.attributes, &theirs);
        if *restored == chosen || (sides != (restored, &chosen) && sides != (&chosen, restored)) {
            return Ok(());
        }
        let time = self.deletion_time(plan.arrival.ino).await?;
        let conflict = Conflict::new(Rule::Attributes, &plan, time, first_name(&ours))
            .with(Change::of(&ours.attributes), Change::of(&theirs))
            .with_fingerprints(
                Fingerprint::of_attributes(&ours.attributes),
                Fingerprint::of_attributes(&theirs),
            );
        let conflict = Conflict { peer_wins: theirs == *restored, ..conflict };
        let (name, ino) = (self.report(&mut plan, conflict).await?, self.new_inode().await?);
        plan.steps.extend([Step::Create(ino, name, loser.kind.clone()), Step::SetAttributes(ino, chosen)]);
        plan.arrival.stage = Stage::Done;
        self.volume.commit(plan.finish()).await
    }
}
