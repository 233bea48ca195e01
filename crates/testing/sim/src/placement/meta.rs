//! The metadata service: the real state machine on rows in memory, which only the current leader can reach.

use std::sync::Arc;

use meta_client::{CallError, MetaFuture, MetaService};
use namespace::{
    Answer, Command, Entry, Envelope, ExtentRow, PlacementAnswer, PlacementChange as Change, PlacementQuery,
    PlacementState, Query, Reply,
};
use types::{ExtentId, GroupId, VolumeId};

use super::disk::Disk;
use super::world::{State, World};

impl State {
    pub(super) fn apply(&mut self, envelope: Envelope) -> Reply {
        let entry = Entry { time: self.time_of_day(), commands: vec![envelope] };
        let (batch, mut replies) = namespace::apply(&self.rows, &entry).expect("rows in memory are readable");
        self.rows.commit(&batch);
        for (member, carrier) in
            batch.iter().filter_map(|(key, write)| namespace::member_and_carrier(key, write))
        {
            let source = self.model.holder(member);
            if source != carrier {
                self.count(if source == member { "extents repacked" } else { "carriers repacked" });
                self.model.moved(member, carrier).unwrap_or_else(|text| self.violated(text));
            }
        }
        self.changes.note(namespace::ChangeLog::volumes_in(&batch));
        self.trace(batch.len() as u64);
        replies.pop().expect("one command has one reply")
    }

    /// Applies a command of no session.
    pub(super) fn run(&mut self, command: Command) -> Reply {
        self.apply(Envelope { slot: None, command })
    }

    pub(super) fn query(&self, query: &Query) -> Answer {
        self.changes.query(&self.rows, query).expect("rows in memory are readable")
    }

    pub(super) fn placement(&self) -> PlacementState {
        match self.query(&Query::Placement(PlacementQuery::State)) {
            Answer::Placement(PlacementAnswer::State(state)) => state,
            other => panic!("unexpected answer {other:?}"),
        }
    }

    /// A group never has two slots on one node, not even for a while.
    fn check_nodes_of(&mut self, id: GroupId) {
        let Answer::Groups(groups) = self.query(&Query::Groups) else { return };
        let slots = groups.iter().filter(|group| group.id == id).flat_map(|group| &group.slots);
        let nodes: Vec<usize> = slots.map(|slot| self.disks[Disk::number(slot.disk)].node).collect();
        if (1..nodes.len()).any(|at| nodes[..at].contains(&nodes[at])) {
            self.violated(format!("group {id} has two slots on one node: its nodes are {nodes:?}"));
        }
    }

    /// The row of a live extent.
    pub(super) fn extent_row(&self, id: ExtentId) -> Option<ExtentRow> {
        match self.query(&Query::ExtentRows { ids: vec![id] }) {
            Answer::Extents(rows) => rows.first().copied(),
            other => panic!("unexpected answer {other:?}"),
        }
    }

    /// The options of a volume.
    pub(super) fn options(&self, volume: VolumeId) -> types::VolumeOptions {
        match self.query(&Query::Volume { volume }) {
            Answer::Volume(info) => info.options,
            other => panic!("unexpected answer {other:?}"),
        }
    }
}

/// The service as the leader of one term sees it.
pub(super) struct LeaderService {
    pub(super) world: Arc<World>,
    pub(super) term: u64,
}

/// Delays a request and its answer, and fails it if the leader is deposed meanwhile.
async fn serve<T>(world: Arc<World>, term: u64, work: impl FnOnce(&mut State) -> T) -> Result<T, CallError> {
    let deposed = || CallError::Stopped("this replica is no longer the leader".into());
    let delay = || world.with(|state| if state.per_mille(state.noise.slow) { 20..300 } else { 0..3 });
    world.pause(delay()).await;
    let answer = world.with(|state| (state.term == term).then(|| work(state))).ok_or_else(deposed)?;
    world.pause(delay()).await;
    world.with(|state| {
        if state.per_mille(state.noise.lost / 2) {
            state.count("lost metadata replies");
            return Err(CallError::Lost("timed out".into()));
        }
        Ok(answer)
    })
}

impl MetaService for LeaderService {
    fn call(&self, envelope: Envelope) -> MetaFuture<Reply> {
        // A task of its own, because a command takes effect even if its caller goes away.
        let call = tokio::spawn(serve(Arc::clone(&self.world), self.term, move |state| {
            if let Some(name) = counted(&envelope.command) {
                state.count(name);
            }
            let logged = tracing::enabled!(tracing::Level::DEBUG).then(|| describe(state, &envelope.command));
            let changed = gets_a_disk(&envelope.command);
            let reply = state.apply(envelope);
            match (changed, &reply) {
                (Some(group), _) | (None, &Reply::Group(group)) => state.check_nodes_of(group),
                _ => {}
            }
            tracing::debug!(at = ?state.now(), ?reply, "{}", logged.unwrap_or_default());
            reply
        }));
        Box::pin(async move { call.await.unwrap_or_else(|error| Err(CallError::Stopped(error.to_string()))) })
    }

    fn read(&self, query: Query) -> MetaFuture<Answer> {
        Box::pin(serve(Arc::clone(&self.world), self.term, move |state| state.query(&query)))
    }
}

/// The group in which a command gives a slot to another disk.
fn gets_a_disk(command: &Command) -> Option<GroupId> {
    match command {
        Command::TakeSlot { group, .. }
        | Command::ReplaceSlot { group, .. }
        | Command::Placement(Change::CompleteMove { group, .. } | Change::Salvage { group, .. }) => {
            Some(*group)
        }
        _ => None,
    }
}

/// The name under which a command is counted, which shows that a run has reached the code that sends it.
fn counted(command: &Command) -> Option<&'static str> {
    match command {
        Command::TakeSlot { .. } | Command::ReplaceSlot { .. } => Some("slots taken over"),
        Command::SlotFilled { .. } => Some("slots filled"),
        Command::Placement(Change::CompleteMove { .. }) => Some("slots moved"),
        Command::Placement(Change::Relocate { .. }) => Some("relocations"),
        Command::Placement(Change::Salvage { .. }) => Some("groups salvaged"),
        Command::Placement(Change::RemoveGroup { .. }) => Some("groups removed"),
        _ => None,
    }
}

/// A command for the log, with the numbers of disks and the text of records.
fn describe(state: &State, command: &Command) -> String {
    if let Command::Placement(Change::PutRecord { key, value }) = command {
        let value = value.as_deref().map(String::from_utf8_lossy).unwrap_or_default();
        return format!("PutRecord {} {value}", String::from_utf8_lossy(key));
    }
    let disks = state.disks.iter().enumerate();
    disks.fold(format!("{command:?}"), |text, (at, disk)| {
        text.replace(&format!("{:?}", disk.id.0), &format!("disk {at}"))
    })
}
