//! Repacking's work on the disks: where to read candidates, the groups for carriers, and deleting unused carriers.

use std::collections::BTreeSet;

use extents::Group;
use futures_util::future::join_all;
use namespace::{Answer, Candidate, ExtentRow, Query};
use types::{ExtentId, Redundancy, label_bits};

use super::carriers::{Kind, Load};
use super::copier::{CandidateRead, CarrierWrite};
use super::effort::Effort;
use crate::copies;
use crate::destinations::Destinations;
use crate::driver::{Driver, DriverError};
use crate::extent_policy::ExtentPolicies;
use crate::relocate::footprint;
use crate::view::{GroupView, View};

/// The groups that one step writes to.
pub(super) struct Targets<'a> {
    driver: &'a Driver,
    view: &'a View,
    effort: Effort,
    policies: ExtentPolicies<'a>,
    destinations: Destinations<'a>,
    /// For each disk, the bytes of the candidates that are to be read, and of the carriers that it is to get.
    expected: Vec<u64>,
    taken: Vec<u64>,
}

impl<'a> Targets<'a> {
    pub(super) fn new(driver: &'a Driver, view: &'a View, effort: Effort) -> Targets<'a> {
        let (policies, destinations, none) =
            (ExtentPolicies::new(driver), Destinations::new(view), vec![0; view.disks.len()]);
        Targets { driver, view, effort, policies, destinations, expected: none.clone(), taken: none }
    }

    pub(super) fn kind_of(&mut self, row: &ExtentRow) -> Kind {
        let is_cold = self.view.find_group(row.group).is_some_and(|group| {
            self.policies.of(row).is_cold(&group.place) || self.has_cold_redundancy(row, group)
        });
        Kind { labels: label_bits(row.codec.labels()), is_cold, is_uploaded: row.blob.is_some() }
    }

    fn has_cold_redundancy(&self, row: &ExtentRow, group: &GroupView) -> bool {
        self.driver.is_cold_scheme(row, group.redundancy())
            && self.driver.scheme_for(row) != Some(group.redundancy())
    }

    /// Whether some group could take what survives of a candidate, so that it is worth reading.
    pub(super) fn has_room_for(&mut self, candidate: &Candidate) -> bool {
        let row = ExtentRow { stored_len: candidate.needed, ..candidate.row };
        let mut expected = std::mem::take(&mut self.expected);
        let found = self.find(&candidate.row, &row, candidate.row.stored_len.into(), &mut expected);
        self.expected = expected;
        found.is_some()
    }

    /// The group for a carrier, as writers see it.
    pub(super) fn choose(&mut self, load: &Load) -> Option<Group> {
        let mut taken = std::mem::take(&mut self.taken);
        let found = self.find(&load.like, &load.unplaced(), load.freed, &mut taken);
        self.taken = taken;
        let (found, groups) = (found?, self.driver.for_writers());
        let group = extents::find_group(&groups, found.id)?;
        (!group.is_closed() && group.held() >= group.min_present()).then(|| group.clone())
    }

    /// A group for `row` that the policy of `source` allows, and counts the row against its disks.
    ///
    /// Without a whole group of its erasure code, it gets whole copies as new writes do, if those take less than the `freed` bytes.
    fn find(
        &mut self,
        source: &ExtentRow,
        row: &ExtentRow,
        freed: u64,
        taken: &mut [u64],
    ) -> Option<&'a GroupView> {
        let from = self.view.find_group(source.group)?;
        let scheme = self.scheme(source, from, row);
        let gains = |copies: &Redundancy| {
            copies.raw_bytes(row.stored_len.into()) <= from.redundancy().raw_bytes(freed)
        };
        let copies = Some(scheme.as_copies()).filter(|copies| scheme.is_coded() && gains(copies));
        [scheme].into_iter().chain(copies).find_map(|scheme| self.find_with(scheme, source, row, taken))
    }

    /// A carrier may use the space that moves leave to applications, because it frees more than it takes. It takes at most half of
    /// what is free, since mounts have promised some of that to buffered writes.
    fn find_with(
        &mut self,
        scheme: Redundancy,
        source: &ExtentRow,
        row: &ExtentRow,
        taken: &mut [u64],
    ) -> Option<&'a GroupView> {
        let (view, from) = (self.view, self.view.find_group(source.group)?);
        let bytes = footprint(row, scheme);
        let fits = |group: &&GroupView| {
            let fits =
                |at: usize| !view.disks[at].works || taken[at] + bytes <= view.disks[at].space.free / 2;
            group.disks().all(fits)
        };
        let rules = self.policies.known(source)?.required_rules(scheme, Some(&from.place));
        let favored = rules.iter().find_map(|rule| {
            let groups = self.destinations.favored(rule);
            let mut usable = groups.iter().copied().filter(fits);
            // In the same group, each disk gains, and data stays where the placement has put it.
            usable.clone().find(|group| group.id == from.id).or_else(|| usable.next())
        });
        // Without a whole group, the carrier has as few copies as new writes have. That is better than refusing those.
        let is_last_resort = self.effort >= Effort::Short
            && !from.is_closed
            && from.redundancy() == scheme
            && (!scheme.is_coded() || view.is_whole(from));
        let group = favored.or(Some(from).filter(|from| is_last_resort && fits(from)))?;
        group.disks().for_each(|at| taken[at] += bytes);
        Some(group)
    }

    fn scheme(&self, source: &ExtentRow, from: &GroupView, row: &ExtentRow) -> Redundancy {
        let cold =
            self.driver.schemes().volumes.get(&row.id.volume).and_then(|options| options.cold_redundancy);
        match cold.filter(|_| self.has_cold_redundancy(source, from)) {
            Some(cold) => cold.for_extent(row.stored_len),
            None => {
                let default = Redundancy::copies(self.driver.default_copies());
                let own = Some(from.redundancy()).filter(|own| own.tolerated() > default.tolerated());
                self.driver.scheme_for(row).or(own).unwrap_or(default)
            }
        }
    }
}

/// Where a candidate can be read.
pub(super) fn read_of(driver: &Driver, candidate: Candidate) -> CandidateRead {
    let row = candidate.row;
    let sources = driver.group(row.group).map(|group| copies::sources_in(&group, row.id, row.layout));
    CandidateRead { candidate, sources: sources.unwrap_or_default() }
}

/// A carrier goes to every present slot of its group. If one of them cannot be reached, it gets no targets, and so fails.
pub(super) fn write_of(row: &ExtentRow, load: &Load, group: &Group) -> CarrierWrite {
    let targets: Option<Vec<_>> = group
        .present()
        .map(|(index, slot)| Some((slot.store.clone()?, group.fragment(row.id, row.layout, index))))
        .collect();
    CarrierWrite { parts: load.parts.clone(), epoch: group.epoch, targets: targets.unwrap_or_default() }
}

/// Deletes those of these carriers that will never have a row, and returns their IDs. The sweep deletes what this misses.
pub(super) async fn delete_garbage(
    driver: &Driver,
    rows: &[ExtentRow],
) -> Result<BTreeSet<ExtentId>, DriverError> {
    let answer = driver.service().read(Query::Garbage { ids: rows.iter().map(|row| row.id).collect() }).await;
    let garbage: BTreeSet<ExtentId> = match &answer {
        Ok(Answer::Garbage(ids)) => ids.iter().copied().collect(),
        _ => BTreeSet::new(),
    };
    let mut deletes = Vec::new();
    for row in rows.iter().filter(|row| answer.is_err() || garbage.contains(&row.id)) {
        let Some(group) = driver.group(row.group) else { continue };
        // A put that has timed out may still arrive.
        group.slots.iter().for_each(|slot| driver.note_undeleted(slot.disk, [row.id]));
        let sources = copies::sources_in(&group, row.id, row.layout).into_iter();
        deletes.extend(sources.filter(|_| answer.is_ok()).map(|(store, id)| store.delete(vec![id])));
    }
    join_all(deletes).await;
    Ok(answer.map(|_| garbage)?)
}
