//! The main leader's changes to the table of sets: those that an administrator asks for, and the steps of a move.
//!
//! Each step follows from the table and the partitions' rosters, so a new main leader continues where the last one stopped.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use meta_client::CallError;
use namespace::{Command, PlacementChange, Target};
use status::ReplicaState;
use status::admin::AdminAnswer;
use status::lag::LagState;
use types::Feature;

use super::contact::{self, INTERVAL};
use super::coordinator::Coordinator;
use super::plan::{self, Facts};
use super::table::{RECORD, SetsError, Table};

/// The timeout for sending a partition its target.
const TARGET_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an empty set stays listed, so that its servers delete their replicas before they are stopped.
const CLEANUP_MAX: Duration = Duration::from_secs(10);

/// How long a target may take no part in a move before that is reported.
const UNREACHED_MAX: Duration = Duration::from_secs(30);

impl Coordinator {
    /// Answers `holdfast metadata servers`.
    pub(crate) async fn change_servers(
        &self,
        by: &str,
        sets: Option<Vec<Vec<String>>>,
        paused: Option<bool>,
        cancel_move: bool,
    ) -> AdminAnswer {
        let division = self.routes.division();
        if let Some(sets) = sets.as_ref().filter(|sets| !sets.is_empty()) {
            if self.driver().is_stretched() {
                return AdminAnswer::refused(
                    "stretch mode needs every partition in both data centers, so it allows no further sets of metadata \
                     servers; turn it off first",
                );
            }
            if let Err(error) = self.driver().require(Feature::MetadataServers).await {
                return AdminAnswer::later(format!("cannot add metadata servers yet: {error}"));
            }
            if (usize::from(division.count)..usize::from(division.wanted)).contains(&sets.len()) {
                return AdminAnswer::later(
                    "cannot add metadata servers yet: partitions are still being added",
                );
            }
        }
        let voters = self.around.replica.voter_addresses().len();
        let members: Vec<String> = self.around.replica.replicas().0.nodes.into_values().collect();
        let _changing = self.changing.lock().await;
        let edited = self.edit_table(|table| -> Result<(), SetsError> {
            if let Some(sets) = sets {
                let mut requested = table.clone();
                requested.request(sets, voters, &members, division.count)?;
                requested.check_voters(table, &members, &self.rosters())?;
                *table = requested;
            }
            if !table.sets.is_empty() {
                table.paused = paused.unwrap_or(table.paused);
                if cancel_move {
                    table.cancel_move();
                }
            }
            Ok(())
        });
        match edited.await {
            Ok((Ok(()), has_changed)) => {
                if has_changed {
                    let table = self.table.lock().clone();
                    tracing::info!(by, sets = table.staying(), table.paused, "changed the metadata servers");
                    *self.waiting.lock() = None;
                }
                AdminAnswer::Partitions(self.report())
            }
            Ok((Err(error @ (SetsError::FirstSetIncomplete | SetsError::Unsettled { .. })), _)) => {
                AdminAnswer::later(error.to_string())
            }
            Ok((Err(error), _)) => AdminAnswer::refused(error.to_string()),
            Err(error) => AdminAnswer::later(format!("cannot record the metadata servers: {error}")),
        }
    }

    /// Reads the table, and commits it if `edit` changes it; returns whether it did. The caller holds `changing`.
    pub(super) async fn edit_table<T>(
        &self,
        edit: impl FnOnce(&mut Table) -> T,
    ) -> Result<(T, bool), CallError> {
        let unreadable = |error: namespace::RowsError| CallError::Stopped(error.to_string());
        let (replica, division) = (&self.around.replica, self.routes.division());
        let stored = Table::read(&replica.view()).map_err(unreadable)?;
        let mut table = stored.clone().unwrap_or_default();
        // While partitions are added, the count is ahead.
        let ahead = if division.count < division.wanted { table.count } else { 0 };
        (table.first, table.count) = (division.first.0, division.count.max(ahead));
        let outcome = edit(&mut table);
        let has_changed = stored.as_ref().map_or(!table.sets.is_empty(), |stored| *stored != table);
        if has_changed {
            (table.generation, table.serial) =
                (replica.generation().map_err(unreadable)?.0, table.serial + 1);
            let value = Some(serde_json::to_vec(&table).expect("a table serializes to JSON"));
            let change = PlacementChange::PutRecord { key: RECORD.into(), value };
            contact::run(self.around.service.as_ref(), Command::Placement(change)).await?;
        }
        *self.table.lock() = table;
        Ok((outcome, has_changed))
    }

    /// Moves partitions until it is dropped.
    pub(super) async fn keep_moving(&self) {
        let (mut changed, mut reached) = (Instant::now(), Instant::now());
        loop {
            clock::sleep_aligned(INTERVAL).await;
            if self.routes.wanted().is_empty() && self.table.lock().serial == 0 {
                continue;
            }
            let unreached = self.unreached_target();
            if unreached.is_none() {
                reached = Instant::now();
            }
            let unreached = unreached.filter(|_| reached.max(changed).elapsed() >= UNREACHED_MAX);
            let facts = Facts { is_quiet: changed.elapsed() >= CLEANUP_MAX, unreached, ..self.facts() };
            match self.advance(&facts).await {
                Ok(true) => changed = Instant::now(),
                Ok(false) => {}
                Err(error) => {
                    tracing::debug!(%error, "cannot record the move of a metadata partition; will retry");
                    continue;
                }
            }
            self.send_targets(&facts).await;
        }
    }

    /// A target of the running move that has not joined the partition or does not respond to it, unless rows are being sent.
    fn unreached_target(&self) -> Option<String> {
        let table = self.table.lock().clone();
        let (partition, home) = table.moving()?;
        let members = self.groups().into_iter().find(|one| one.number == partition)?.replicas;
        if members.iter().filter_map(|one| one.lag).any(|lag| lag.state == LagState::Receiving) {
            return None;
        }
        let targets = match home.destination() {
            0 => self.around.replica.voter_addresses(),
            set => table.addresses(set).to_vec(),
        };
        let responds =
            |at: &String| members.iter().any(|one| one.address == *at && one.state != ReplicaState::Away);
        targets.into_iter().find(|at| !responds(at))
    }

    async fn advance(&self, facts: &Facts) -> Result<bool, CallError> {
        let _changing = self.changing.lock().await;
        let edited = self.edit_table(|table| (table.moving(), plan::advance(table, facts)));
        let ((before, waiting), has_changed) = edited.await?;
        *self.waiting.lock() = waiting;
        let after = self.table.lock().moving();
        match (before, after) {
            (Some((partition, home)), None) => {
                tracing::info!(partition, set = home.destination(), "a metadata partition has moved");
            }
            (_, Some((partition, home))) if before != after => {
                tracing::info!(partition, from = home.set, to = home.target, "moving a metadata partition");
            }
            _ => {}
        }
        Ok(has_changed)
    }

    async fn send_targets(&self, facts: &Facts) {
        let table = self.table.lock().clone();
        let sending = self.routes.in_use().iter().filter_map(|link| {
            let addresses = plan::new_target(&table, facts, link.number)?;
            let target = Target { serial: table.serial, addresses };
            let (service, command) =
                (link.service(false), Command::Placement(PlacementChange::Target(target)));
            Some(async move {
                // The next roster shows whether it has to be sent again.
                let _ = tokio::time::timeout(TARGET_TIMEOUT, contact::run(service.as_ref(), command)).await;
            })
        });
        let sending: Vec<_> = sending.collect();
        join_all(sending).await;
    }

    fn facts(&self) -> Facts {
        let mut facts = Facts {
            count: self.routes.division().count,
            level: self.driver().level(),
            is_stretched: self.driver().is_stretched(),
            first_set: self.around.replica.voter_addresses(),
            servers: self.servers.up(),
            hung: self.servers.hung(),
            rosters: self.rosters(),
            ..Facts::default()
        };
        for link in self.routes.in_use().iter().filter(|link| link.is_up()) {
            if let Some((_, standing)) = &link.contact.borrow().standing {
                let members = standing.replicas.iter().map(|replica| replica.address.clone());
                facts.members.insert(link.number, members.collect());
            }
        }
        facts
    }
}
