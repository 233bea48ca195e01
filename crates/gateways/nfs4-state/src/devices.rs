//! The gateway's list of data servers.
//!
//! Each data server sends heartbeats, and each reply lists the clients that it may serve. A client is fenced once every data server
//! has applied a list without it, or has been silent for so long that it serves nobody.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::net::SocketAddr;
use core::time::Duration;

use crate::{ClientId, DeviceId, Result, Revision, State, Status};

/// How long a data server relies on a reply, counted from when it sent the heartbeat.
pub(crate) const DEVICE_TERM: Duration = Duration::from_secs(10);

/// How long the gateway assumes that a silent data server still serves. The margin is for ticks and for writes in progress.
pub(crate) const GATEWAY_TERM: Duration = Duration::from_secs(15);

/// A data server that is silent for this long gets no new layouts.
const SUSPECT: Duration = Duration::from_secs(4);

const DEVICES_MAX: usize = 4_096;

/// What a data server reports.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Heartbeat {
    /// The data server.
    pub device: DeviceId,
    /// Where clients reach it.
    pub address: SocketAddr,
    /// The oldest list under which it admitted a request that is still running, or else its latest list.
    pub applied: Option<Revision>,
}

/// The clients that data servers may serve.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Roster {
    /// The version of this list.
    pub revision: Revision,
    /// Clients with higher numbers have arrived since, and are served too.
    pub last_client: u32,
    /// The numbers of the clients, in ascending order.
    pub clients: Vec<u32>,
}

impl Roster {
    pub(crate) fn contains(&self, client: ClientId) -> bool {
        client.boot == self.revision.boot
            && (client.number > self.last_client || self.clients.binary_search(&client.number).is_ok())
    }
}

struct Device {
    address: SocketAddr,
    heard: Duration,
    applied: u32,
    /// Whether another data server has taken over the address.
    is_replaced: bool,
}

#[derive(Default)]
pub(crate) struct Devices {
    devices: BTreeMap<DeviceId, Device>,
    revision: u32,
}

impl Devices {
    pub(crate) fn usable(&self, now: Duration) -> impl Iterator<Item = (DeviceId, SocketAddr)> {
        let usable = self
            .devices
            .iter()
            .filter(move |(_, device)| !device.is_replaced && now < device.heard + SUSPECT);
        usable.map(|(id, device)| (*id, device.address))
    }

    pub(crate) fn expire(&mut self, now: Duration) {
        self.devices.retain(|_, device| now < device.heard + GATEWAY_TERM);
    }

    /// Starts a new revision of the roster.
    pub(crate) fn revise(&mut self) -> u32 {
        self.revision += 1;
        self.revision
    }

    pub(crate) fn applied_by_all(&self) -> u32 {
        self.devices.values().map(|device| device.applied).min().unwrap_or(self.revision)
    }
}

impl<H> State<H> {
    /// Answers a heartbeat. A data server gets layouts once it has applied a roster of this process.
    pub fn heartbeat(&mut self, Heartbeat { device, address, applied }: Heartbeat) -> Roster {
        let devices = &mut self.devices.devices;
        if let Some(applied) = applied.filter(|applied| applied.boot == self.boot)
            && (devices.len() < DEVICES_MAX || devices.contains_key(&device))
        {
            devices.values_mut().for_each(|other| other.is_replaced |= other.address == address);
            devices.insert(
                device,
                Device { address, heard: self.now, applied: applied.number, is_replaced: false },
            );
        }
        Roster {
            revision: Revision { boot: self.boot, number: self.devices.revision },
            last_client: self.clients.last_number,
            clients: self.clients.active().map(|(id, _)| id.number).collect(),
        }
    }

    /// GETDEVICEINFO.
    pub fn device_address(&self, device: DeviceId) -> Result<SocketAddr> {
        self.devices.devices.get(&device).map(|device| device.address).ok_or(Status::NoEnt)
    }
}
