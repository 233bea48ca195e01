//! Client records (RFC 8881, sections 18.35 and 8.3).
//!
//! A record is unconfirmed until its first session. It is *retired* when the client expires, restarts or leaves. A retired client
//! has no sessions, but keeps its locks until none of its writes can still be running, here or on a data server.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use crate::layouts::Detours;
use crate::{CLIENTS_MAX, ClientId, LEASES_KEPT, Name, NewSession, Result, State, Status};

/// How a client introduces itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// Stays the same when the client restarts.
    pub name: Name,
    /// Changes when the client restarts.
    pub verifier: u64,
    /// The user ID of the request, if it has one.
    pub principal: Option<u32>,
}

/// The result of EXCHANGE_ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Exchanged {
    /// The client's record.
    pub client: ClientId,
    /// The sequence number of its next CREATE_SESSION.
    pub sequence: u32,
    /// Whether the record has had a session.
    pub is_confirmed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Unconfirmed,
    Confirmed,
    /// If the client had layouts, every data server must first apply the revision `fence`.
    Retired {
        fence: Option<u32>,
    },
}

pub(crate) struct Client {
    pub(crate) identity: Identity,
    pub(crate) phase: Phase,
    pub(crate) renewed: Duration,
    /// The number of requests in progress.
    pub(crate) running: usize,
    /// The reply to the last CREATE_SESSION.
    pub(crate) last_session: Option<NewSession>,
    pub(crate) has_reclaimed: bool,
    pub(crate) had_layouts: bool,
    pub(crate) detours: Detours,
}

impl Client {
    /// The number of the next session. Its low half is the sequence number of the CREATE_SESSION.
    pub(crate) fn next_session(&self) -> u64 {
        self.last_session.map_or(1, |last| last.id.number + 1)
    }

    fn is_retired(&self) -> bool {
        matches!(self.phase, Phase::Retired { .. })
    }

    /// A client that waits for a reply is not silent.
    fn silence(&self, now: Duration) -> Duration {
        if self.running > 0 { Duration::ZERO } else { now - self.renewed }
    }
}

#[derive(Default)]
pub(crate) struct Clients {
    pub(crate) records: BTreeMap<ClientId, Client>,
    /// The records that are not retired.
    by_name: BTreeMap<(Name, Phase), ClientId>,
    pub(crate) last_number: u32,
}

impl Clients {
    pub(crate) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(crate) fn active(&self) -> impl Iterator<Item = (ClientId, &Client)> {
        self.records.iter().filter(|(_, client)| !client.is_retired()).map(|(id, client)| (*id, client))
    }

    pub(crate) fn get(&mut self, id: ClientId) -> Result<&mut Client> {
        self.records.get_mut(&id).filter(|client| !client.is_retired()).ok_or(Status::StaleClientId)
    }

    fn named(&self, name: Name, phase: Phase) -> Option<ClientId> {
        self.by_name.get(&(name, phase)).copied()
    }
}

impl<H> State<H> {
    /// EXCHANGE_ID. `is_update` is the flag `EXCHGID4_FLAG_UPD_CONFIRMED_REC_A`.
    pub fn exchange_id(&mut self, identity: Identity, is_update: bool) -> Result<Exchanged> {
        let Some(id) = self.clients.named(identity.name, Phase::Confirmed) else {
            return if is_update { Err(Status::NoEnt) } else { self.add_client(identity) };
        };
        let known = self.clients.get(id)?;
        if known.identity == identity {
            return Ok(Exchanged { client: id, sequence: known.next_session() as u32, is_confirmed: true });
        }
        let is_stranger = known.identity.principal != identity.principal;
        if is_update {
            return Err(if is_stranger { Status::Perm } else { Status::NotSame });
        }
        if is_stranger {
            if known.silence(self.now) <= self.lease && self.has_state(id) {
                return Err(Status::ClidInUse);
            }
            self.retire(id);
        }
        self.add_client(identity)
    }

    fn add_client(&mut self, identity: Identity) -> Result<Exchanged> {
        if let Some(earlier) = self.clients.by_name.remove(&(identity.name, Phase::Unconfirmed)) {
            self.clients.records.remove(&earlier);
        }
        if self.clients.records.len() >= CLIENTS_MAX {
            return Err(Status::Delay);
        }
        self.clients.last_number = self.clients.last_number.checked_add(1).ok_or(Status::Delay)?;
        let id = ClientId { boot: self.boot, number: self.clients.last_number };
        let client = Client {
            identity,
            phase: Phase::Unconfirmed,
            renewed: self.now,
            running: 0,
            last_session: None,
            has_reclaimed: false,
            had_layouts: false,
            detours: Detours::default(),
        };
        self.clients.records.insert(id, client);
        self.clients.by_name.insert((identity.name, Phase::Unconfirmed), id);
        Ok(Exchanged { client: id, sequence: 1, is_confirmed: false })
    }

    /// Confirms a record, and retires the record from before the client's restart.
    pub(crate) fn confirm(&mut self, id: ClientId) -> Result {
        let client = self.clients.get(id)?;
        if client.phase == Phase::Unconfirmed {
            client.phase = Phase::Confirmed;
            let name = client.identity.name;
            if let Some(earlier) = self.clients.named(name, Phase::Confirmed) {
                self.retire(earlier);
            }
            self.clients.by_name.remove(&(name, Phase::Unconfirmed));
            self.clients.by_name.insert((name, Phase::Confirmed), id);
        }
        Ok(())
    }

    /// DESTROY_CLIENTID.
    pub fn destroy_client(&mut self, id: ClientId) -> Result {
        self.clients.get(id)?;
        if self.has_state(id) {
            return Err(Status::ClientIdBusy);
        }
        self.retire(id);
        Ok(())
    }

    /// RECLAIM_COMPLETE. The locks that the client has not reclaimed become stale.
    pub fn reclaim_complete(&mut self, id: ClientId) -> Result {
        let client = self.clients.get(id)?;
        if core::mem::replace(&mut client.has_reclaimed, true) {
            return Err(Status::CompleteAlready);
        }
        self.rows.disinherit(client.identity.name);
        Ok(())
    }

    /// Checks that a client may reclaim state or acquire new state. No client waits for another client's reclaims.
    pub fn check_grace(&mut self, id: ClientId, is_reclaim: bool) -> Result {
        let has_reclaimed = self.clients.get(id)?.has_reclaimed;
        match is_reclaim {
            true if has_reclaimed || !self.is_in_grace() => Err(Status::NoGrace),
            false if !has_reclaimed => Err(Status::Grace),
            _ => Ok(()),
        }
    }

    fn has_state(&self, id: ClientId) -> bool {
        self.sessions_of(id).next().is_some() || self.table.of_client(id).next().is_some()
    }

    fn retire(&mut self, id: ClientId) {
        let Ok(client) = self.clients.get(id) else { return };
        let entry = (client.identity.name, client.phase);
        client.phase = Phase::Retired { fence: client.had_layouts.then(|| self.devices.revise()) };
        self.clients.by_name.remove(&entry);
        for session in self.sessions_of(id).collect::<Vec<_>>() {
            self.sessions.remove(&session);
        }
    }

    /// Retires the clients that block a request, if the leases of all of them have run out. The request can then be retried.
    pub(crate) fn evict(&mut self, blockers: &[ClientId]) -> bool {
        let has_lapsed = |client: &Client| client.is_retired() || client.silence(self.now) > self.lease;
        let may_evict = blockers.iter().filter_map(|id| self.clients.records.get(id)).all(has_lapsed);
        if may_evict {
            blockers.iter().for_each(|id| self.retire(*id));
        }
        may_evict && !blockers.is_empty()
    }

    /// Retires silent clients, and returns how many of them had files open.
    pub(crate) fn expire_clients(&mut self) -> usize {
        let is_expired = |client: &Client| {
            let leases = if client.phase == Phase::Confirmed { LEASES_KEPT } else { 1 };
            client.silence(self.now) > self.lease * leases
        };
        let expired: Vec<_> =
            self.clients.active().filter_map(|(id, client)| is_expired(client).then_some(id)).collect();
        expired.iter().for_each(|id| self.retire(*id));
        expired.iter().filter(|id| self.has_state(**id)).count()
    }

    /// Drops the state of retired clients that can no longer write.
    pub(crate) fn remove_retired(&mut self) {
        let applied = self.devices.applied_by_all();
        let is_gone = |client: &Client| match client.phase {
            Phase::Retired { fence } => client.running == 0 && fence.is_none_or(|fence| fence <= applied),
            _ => false,
        };
        let gone: Vec<_> =
            self.clients.records.iter().filter_map(|(id, client)| is_gone(client).then_some(*id)).collect();
        for id in gone {
            self.clients.records.remove(&id);
            self.discard(self.table.of_client(id).map(|entry| entry.id).collect());
        }
    }
}
