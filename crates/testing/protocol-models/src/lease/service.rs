//! The service: the leader's handling of requests, in the order of `lease-server`, and the rows that outlive it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leases::{Access, Event, Renewal, Request, Table, Ticket, Verdict};
use namespace::{Lease, WHOLE_VOLUME};
use types::Ino;

use crate::lease::model::{EXCLUSIVE, FENCED, RECALLED};
use crate::lease::scope::MOUNTS;
use crate::lease::state::{Ask, FILE, Response, Sent, State, Writes, other, session};

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Service {
    /// The rows: the file, and for each session its highest lease and whether it is closed.
    pub(crate) file: Writes,
    recorded: [Lease; MOUNTS],
    pub(crate) is_closed: [bool; MOUNTS],
    leader: u8,
    table: Table,
    polls: BTreeSet<Sent>,
    pub(crate) waiting: BTreeMap<Ticket, Sent>,
    /// Writes that are admitted and not applied yet.
    pub(crate) logged: BTreeMap<Ticket, Sent>,
    /// The mounts whose sessions are about to be closed.
    pub(crate) fencing: BTreeSet<usize>,
}

impl State {
    fn respond(&mut self, sent: Sent, response: Response) {
        self.responses.insert((sent, response));
    }

    pub(crate) fn serve(&mut self, sent: Sent) {
        let ((of, ask), now) = (sent, self.now);
        let (service, id) = (&mut self.service, session(of));
        match ask {
            _ if service.is_closed[of] => self.respond(sent, Response::Fenced),
            Ask::Poll { .. } => {
                if service.table.demote_idle_writer(id, now) {
                    service.recorded[of] = Lease::Read;
                }
                service.polls.insert(sent);
            }
            Ask::Join { generation, leader, .. } => {
                let has_joined = leader == service.leader && service.table.join(id, generation, now);
                let response =
                    if has_joined { Response::Done } else { Response::Reset { leader: service.leader } };
                self.respond(sent, response);
            }
            Ask::Acquire { generation, lease, is_alone, .. } => {
                self.acquire(sent, generation, lease, is_alone)
            }
            Ask::Release { generation, returned } => {
                service.table.release(id, generation, &[returned], now);
                self.respond(sent, Response::Done);
            }
            Ask::Read { .. } => self.admit(sent, Access::Read),
            Ask::Write(_) => self.admit(sent, Access::Change),
            // A journal is never held back.
            Ask::Journal(writes) => {
                let is_writer = service.table.sessions().any(|(other, _, writes)| other == id && writes > 0);
                let is_repeat = writes & !service.file == 0;
                self.require(FENCED, is_writer || is_repeat);
                self.change(sent, writes);
            }
        }
        self.dispatch();
    }

    fn acquire(&mut self, sent: Sent, generation: u64, lease: Lease, is_alone: bool) {
        let (service, id, now) = (&mut self.service, session(sent.0), self.now);
        if !service.table.is_current(id, generation) {
            return self.grant(sent, Vec::new(), 0);
        }
        if service.table.recorded(id) < lease {
            service.recorded[sent.0] = lease;
            service.table.set_recorded(id, lease, now);
        }
        match is_alone.then(|| service.table.grant_free(id, generation, &[WHOLE_VOLUME], lease, now)) {
            Some((inos, serial)) if !inos.is_empty() => self.grant(sent, inos, serial),
            // As for pages, which wait for their turn even if the file is contended.
            _ => self.admit(sent, Access::Lease { lease, generation }),
        }
    }

    fn grant(&mut self, sent: Sent, inos: Vec<Ino>, serial: u64) {
        self.respond(sent, Response::Granted { inos, serial, file: self.service.file });
    }

    fn admit(&mut self, sent: Sent, access: Access) {
        let request =
            Request { session: Some(session(sent.0)), inodes: vec![(FILE, access)], ..Request::default() };
        let ticket = self.service.table.begin(request, self.now);
        self.service.waiting.insert(ticket, sent);
    }

    /// Carries out the table's events, and answers the polls that have something to report.
    fn dispatch(&mut self) {
        for event in self.service.table.take_events() {
            match event {
                Event::Decided(ticket, verdict) => self.decided(ticket, verdict),
                Event::Fence(id) => {
                    self.service.fencing.extend((0..MOUNTS).filter(|mount| session(*mount) == id))
                }
                Event::Recalled(_) | Event::Expired(_) => {}
            }
        }
        for sent in self.service.polls.clone() {
            let Some(response) =
                self.answer(sent).filter(|response| *response != Response::Recalls(Vec::new()))
            else {
                continue;
            };
            self.service.polls.remove(&sent);
            self.respond(sent, response);
        }
    }

    /// Renews the leases of a poll, which has arrived since time last passed. `None` if its answer is withheld.
    fn answer(&mut self, (of, ask): Sent) -> Option<Response> {
        let (Ask::Poll { generation, after, .. }, service) = (ask, &mut self.service) else { return None };
        match service.table.renew(session(of), generation, after, self.now, self.now) {
            _ if service.is_closed[of] => Some(Response::Fenced),
            Renewal::Renewed => service.table.recalls(session(of), generation, after).map(Response::Recalls),
            Renewal::Unknown => Some(Response::Reset { leader: service.leader }),
            Renewal::Withheld | Renewal::NeedsRecord => None,
        }
    }

    fn decided(&mut self, ticket: Ticket, verdict: Verdict) {
        let sent = self.service.waiting.remove(&ticket).expect("each request is decided once");
        match (sent.1, verdict) {
            (Ask::Write(_), _) => _ = self.service.logged.insert(ticket, sent),
            (Ask::Read { .. }, _) => {
                self.require(RECALLED, !self.may_write(other(sent.0)));
                self.respond(sent, Response::File(self.service.file));
            }
            (_, Verdict::Granted(serial)) => self.grant(sent, vec![FILE], serial),
            _ => self.grant(sent, Vec::new(), 0),
        }
    }

    /// Whether a mount may buffer a write, or has one that can still be applied.
    fn may_write(&self, of: usize) -> bool {
        let mount = &self.mounts[of];
        mount.holdings.write_since(FILE, self.now).is_some()
            || mount.buffered & !self.service.file != 0 && !self.service.is_closed[of]
    }

    /// Applies a write that was admitted.
    pub(crate) fn apply(&mut self, ticket: Ticket) {
        if let Some(sent @ (_, Ask::Write(write))) = self.service.logged.remove(&ticket) {
            self.change(sent, write);
        }
        self.service.table.end(ticket, self.now);
        self.dispatch();
    }

    /// A command's slot keeps a repeat from changing anything.
    fn change(&mut self, sent: Sent, writes: Writes) {
        if self.service.is_closed[sent.0] {
            return self.respond(sent, Response::Fenced);
        }
        if writes & !self.service.file != 0 {
            let may_read = self.mounts[other(sent.0)].holdings.read_since(FILE, self.now).is_some();
            self.require(EXCLUSIVE, !may_read && !self.may_write(other(sent.0)));
        }
        self.service.file |= writes;
        self.respond(sent, Response::Done);
    }

    /// Sends a request back that has waited for long. Its sender repeats it.
    pub(crate) fn send_back(&mut self, ticket: Ticket) {
        self.requests.extend(self.service.waiting.remove(&ticket));
        self.service.table.end(ticket, self.now);
        self.dispatch();
    }

    pub(crate) fn close(&mut self, of: usize) {
        self.service.fencing.remove(&of);
        self.service.is_closed[of] = true;
        self.service.table.remove(session(of), self.now);
        self.dispatch();
    }

    /// No poll waits for as long as `span`. One that gets no answer is repeated.
    pub(crate) fn pass(&mut self, span: Duration) {
        for sent in std::mem::take(&mut self.service.polls) {
            match self.answer(sent) {
                Some(response) => self.respond(sent, response),
                None => _ = self.requests.insert(sent),
            }
        }
        self.now += span;
        self.service.table.tick(self.now);
        self.dispatch();
    }

    /// The new leader has only the rows. The requests that the old one had not answered are repeated.
    pub(crate) fn change_leader(&mut self) {
        let Service { file, recorded, is_closed, leader, polls, waiting, logged, .. } =
            std::mem::take(&mut self.service);
        self.requests.extend(polls.into_iter().chain(waiting.into_values()).chain(logged.into_values()));
        let open = (0..MOUNTS)
            .filter(|mount| !is_closed[*mount])
            .map(|mount| (session(mount), recorded[mount], None));
        let table = Table::new(open, self.now);
        self.service = Service { file, recorded, is_closed, leader: leader + 1, table, ..Service::default() };
    }
}
