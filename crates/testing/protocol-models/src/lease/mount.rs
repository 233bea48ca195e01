//! A mount: its calls, its poll, and the return of its leases, in the order of `meta-client` and `shared-mount`.

use std::collections::BTreeSet;

use leases::{Acquisition, Holdings};
use namespace::{Downgrade, Lease, WHOLE_VOLUME};

use crate::lease::model::FRESH;
use crate::lease::scope::{MOUNTS, Op};
use crate::lease::state::{Ask, FILE, Response, Sent, State, Writes};

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Mount {
    pub(crate) holdings: Holdings,
    /// The requests whose responses it waits for.
    pub(crate) awaited: BTreeSet<Ask>,
    /// The number of calls that have begun.
    pub(crate) begun: usize,
    pub(crate) call: Option<Call>,
    /// Its writes that have returned, and those of them that it does not know to be durable.
    written: Writes,
    pub(crate) buffered: Writes,
    cache: Writes,
    /// Returns that wait for the journal, each with its generation.
    returning: Vec<(u64, Downgrade)>,
    /// It is dropping all leases in order to join this leader.
    rejoining: Option<u8>,
    leader: u8,
    after: u64,
    /// It has died, or has learned that it is fenced.
    pub(crate) is_over: bool,
    /// It polls, but cannot flush.
    pub(crate) is_stalled: bool,
}

/// A call that waits for the service.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Call {
    op: Op,
    /// The writes that had returned when a read began.
    expected: Writes,
    acquisition: Option<Acquisition>,
}

impl Mount {
    pub(crate) fn has_expired(&self, now: std::time::Duration) -> bool {
        self.holdings.is_joined() && self.holdings.remaining(now).is_zero()
    }

    pub(crate) fn stop(&mut self) {
        *self = Mount { written: self.written, buffered: self.buffered, is_over: true, ..Mount::default() };
    }
}

impl State {
    fn send(&mut self, of: usize, ask: Ask) {
        self.mounts[of].awaited.insert(ask);
        self.requests.insert((of, ask));
    }

    pub(crate) fn begin_call(&mut self, of: usize, op: Op) {
        let is_read = matches!(op, Op::Read | Op::ReadDirectly);
        let expected = self.mounts.iter().filter(|_| is_read).fold(0, |all, mount| all | mount.written);
        let (mount, mut call) = (&mut self.mounts[of], Call { op, expected, acquisition: None });
        mount.begun += 1;
        let (generation, serial) = (mount.holdings.generation(), mount.holdings.serial());
        let lease = match op {
            Op::Read => Lease::Read,
            Op::Write | Op::WriteAlone => Lease::Write,
            Op::ReadDirectly | Op::WriteDirectly => Lease::None,
            Op::Return => {
                self.begin_return(of, generation, Downgrade { ino: FILE, keeps: Lease::None, serial });
                return self.continue_returns(of);
            }
        };
        let holdings = &mut mount.holdings;
        if holdings.lease(FILE) >= lease
            || holdings.is_returning(FILE)
            || holdings.remaining(self.now).is_zero()
        {
            return self.run(of, call);
        }
        call.acquisition = Some(holdings.begin_acquire(false));
        mount.call = Some(call);
        let ask = Ask::Acquire { generation, lease, is_alone: op == Op::WriteAlone, call: mount.begun };
        self.send(of, ask);
    }

    /// Runs a call under the leases that the mount has, or sends it to the service.
    fn run(&mut self, of: usize, call: Call) {
        let mount = &mut self.mounts[of];
        let write = 1 << (4 * of + mount.begun - 1);
        let may_buffer =
            mount.holdings.write_since(FILE, self.now).is_some() && !mount.holdings.is_returning(FILE);
        let ask = match call.op {
            Op::Read if mount.holdings.read_since(FILE, self.now).is_some() => {
                let file = mount.cache;
                return self.end_read(of, call, file);
            }
            Op::Write | Op::WriteAlone if may_buffer => {
                (mount.written, mount.buffered) = (mount.written | write, mount.buffered | write);
                return;
            }
            Op::Read | Op::ReadDirectly => Ask::Read { call: mount.begun },
            _ => Ask::Write(write),
        };
        mount.call = Some(Call { acquisition: None, ..call });
        self.send(of, ask);
    }

    fn end_read(&mut self, of: usize, call: Call, file: Writes) {
        let fenced = (0..MOUNTS).filter(|mount| self.service.is_closed[*mount]);
        let lost = fenced.fold(0, |all, mount| all | self.mounts[mount].buffered & !self.service.file);
        self.require(FRESH, call.expected & !(file | self.mounts[of].written | lost) == 0);
    }

    pub(crate) fn receive(&mut self, (of, ask): Sent, response: Response) {
        let (mount, now) = (&mut self.mounts[of], self.now);
        if !mount.awaited.remove(&ask) {
            return;
        }
        match (ask, response) {
            (_, Response::Fenced) => return mount.stop(),
            (_, Response::Reset { leader }) => self.reset(of, leader),
            (Ask::Join { generation, sent, .. }, _) => {
                mount.holdings.joined(generation);
                mount.holdings.renewed(generation, sent, now);
                self.poll(of);
            }
            (Ask::Poll { generation, sent, .. }, Response::Recalls(recalls)) => {
                mount.holdings.renewed(generation, sent, now);
                mount.after = recalls.iter().map(|recall| recall.serial).fold(mount.after, u64::max);
                recalls.into_iter().for_each(|recall| self.begin_return(of, generation, recall));
                self.poll(of);
            }
            (Ask::Acquire { lease, .. }, Response::Granted { inos, serial, file }) => {
                let call = mount.call.take().expect("a call has asked");
                let had_lease = mount.holdings.lease(FILE) >= Lease::Read;
                mount.holdings.end_acquire(
                    call.acquisition.expect("it has asked"),
                    &inos,
                    lease,
                    serial,
                    now,
                );
                if !had_lease && mount.holdings.lease(FILE) >= Lease::Read {
                    mount.cache = file;
                }
                self.run(of, call);
            }
            (Ask::Read { .. }, Response::File(file)) => {
                let call = mount.call.take().expect("a call has asked");
                self.end_read(of, call, file);
            }
            (Ask::Write(write), _) => (mount.written, mount.call) = (mount.written | write, None),
            (Ask::Journal(writes), _) => mount.buffered &= !writes,
            (Ask::Release { returned, .. }, _) => mount.holdings.end_return(returned.ino),
            (ask, response) => unreachable!("{response:?} does not answer {ask:?}"),
        }
        self.continue_returns(of);
    }

    fn poll(&mut self, of: usize) {
        let mount = &self.mounts[of];
        self.send(
            of,
            Ask::Poll { generation: mount.holdings.generation(), after: mount.after, sent: self.now },
        );
    }

    fn begin_return(&mut self, of: usize, generation: u64, returned: Downgrade) {
        let mount = &mut self.mounts[of];
        let is_under_way = mount.returning.contains(&(generation, returned))
            || mount.awaited.contains(&Ask::Release { generation, returned });
        if !is_under_way {
            mount.holdings.begin_return(returned.ino);
            mount.returning.push((generation, returned));
        }
    }

    /// The mount notices that its leases have run out.
    pub(crate) fn expire(&mut self, of: usize) {
        self.reset(of, self.mounts[of].leader);
        self.continue_returns(of);
    }

    /// Gives up the poll, and begins to drop all leases.
    pub(crate) fn reset(&mut self, of: usize, leader: u8) {
        let mount = &mut self.mounts[of];
        mount.awaited.retain(|ask| !matches!(ask, Ask::Poll { .. }));
        mount.holdings.invalidate();
        mount.holdings.begin_return(WHOLE_VOLUME);
        (mount.rejoining, mount.leader, mount.after) = (Some(leader), leader, 0);
    }

    /// Sends the journal if a return waits for it. Once it is durable, lowers the leases and tells the service.
    pub(crate) fn continue_returns(&mut self, of: usize) {
        let (mount, now) = (&mut self.mounts[of], self.now);
        if mount.is_stalled {
            return;
        }
        let mut asks = Vec::new();
        if mount.buffered == 0 {
            for (generation, returned) in std::mem::take(&mut mount.returning) {
                mount.holdings.lower(returned.ino, returned.keeps, now);
                asks.push(Ask::Release { generation, returned });
            }
            if let Some(leader) = mount.rejoining.take() {
                mount.holdings.lower(WHOLE_VOLUME, Lease::None, now);
                mount.holdings.end_return(WHOLE_VOLUME);
                asks.push(Ask::Join { generation: mount.holdings.next_generation(), leader, sent: now });
            }
        } else if (mount.rejoining.is_some() || !mount.returning.is_empty())
            && !mount.awaited.iter().any(|ask| matches!(ask, Ask::Journal(_)))
        {
            asks.push(Ask::Journal(mount.buffered));
        }
        if mount.holdings.lease(FILE) < Lease::Read {
            mount.cache = 0;
        }
        asks.into_iter().for_each(|ask| self.send(of, ask));
    }
}
