//! The procedures of portmap (RFC 1833, section 3) and of rpcbind (section 2).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::{PORT, PROGRAM, VERSIONS};
use crate::message::{Call, Rejection};
use crate::program::NULL;
use crate::xdr::{Decoder, Encoder};

pub(super) const SET: u32 = 1;
pub(super) const UNSET: u32 = 2;
/// `GETPORT` in version 2.
pub(super) const GETADDR: u32 = 3;
pub(super) const DUMP: u32 = 4;
pub(super) const GETVERSADDR: u32 = 9;
pub(super) const GETADDRLIST: u32 = 11;

/// The longest network ID, universal address or owner in a call.
const STRING_MAX: usize = 255;

/// The values are those of `IPPROTO_TCP` and `IPPROTO_UDP`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Transport {
    Tcp = 6,
    Udp = 17,
}

impl Transport {
    pub fn network_id(self, host: IpAddr) -> String {
        format!("{}{}", self.name(), if host.is_ipv6() { "6" } else { "" })
    }

    fn name(self) -> &'static str {
        if self == Transport::Tcp { "tcp" } else { "udp" }
    }

    /// `NC_TPI_COTS_ORD` or `NC_TPI_CLTS`.
    fn semantics(self) -> u32 {
        if self == Transport::Tcp { 3 } else { 1 }
    }
}

#[derive(Clone, Copy)]
struct Entry {
    program: u32,
    version: u32,
    transport: Transport,
    port: u16,
}

/// The programs of one TCP server.
#[derive(Clone, Debug)]
pub struct Table {
    /// Where the server listens.
    pub server: SocketAddr,
    /// The number and the version of each program.
    pub programs: Vec<(u32, u32)>,
}

impl Table {
    pub(super) fn answer(&self, call: &Call, transport: Transport) -> Result<Encoder, Rejection> {
        let (header, mut out) = (&call.header, Encoder::new());
        if header.program != PROGRAM {
            return Err(Rejection::UnknownProgram);
        }
        match (header.version, header.procedure) {
            (2..=4, NULL) => {}
            (2..=4, SET | UNSET) => {
                out.bool(false);
            }
            (2, GETADDR) => self.get_port(&mut call.args(), &mut out)?,
            (2..=4, DUMP) => self.dump(call, &mut out),
            (3 | 4, GETADDR) | (4, GETVERSADDR | GETADDRLIST) => {
                self.get_address(call, transport, &mut out)?
            }
            (2..=4, _) => return Err(Rejection::UnknownProcedure),
            _ => return Err(Rejection::UnknownVersion { low: 2, high: 4 }),
        }
        Ok(out)
    }

    /// The portmapper names the standard port for itself, because clients reach it there even if it listens on another.
    fn entries(&self) -> impl Iterator<Item = Entry> {
        let own = [Transport::Tcp, Transport::Udp].into_iter().flat_map(|transport| {
            VERSIONS.map(|version| Entry { program: PROGRAM, version, transport, port: PORT })
        });
        let (transport, port) = (Transport::Tcp, self.server.port());
        own.chain(self.programs.iter().map(move |&(program, version)| Entry {
            program,
            version,
            transport,
            port,
        }))
    }

    fn get_port(&self, args: &mut Decoder<'_>, out: &mut Encoder) -> Result<(), Rejection> {
        // Any version matches, so that the server itself tells the client which ones it has.
        let (program, _version, protocol) = (args.u32()?, args.u32()?, args.u32()?);
        let found =
            self.entries().find(|entry| entry.program == program && entry.transport as u32 == protocol);
        out.u32(found.map_or(0, |entry| entry.port.into()));
        Ok(())
    }

    fn get_address(&self, call: &Call, arrived_by: Transport, out: &mut Encoder) -> Result<(), Rejection> {
        let (procedure, mut args) = (call.header.procedure, call.args());
        let (program, version) = (args.u32()?, args.u32()?);
        let transport = match args.opaque(STRING_MAX)? {
            b"tcp" | b"tcp6" => Some(Transport::Tcp),
            b"udp" | b"udp6" => Some(Transport::Udp),
            b"" => Some(arrived_by),
            _ => None,
        };
        // The call names the address that the client has used. Behind NAT or a load balancer, only that one works.
        let host = host_of(args.opaque(STRING_MAX)?).unwrap_or_else(|| self.host_for(call));
        let mut found = self
            .entries()
            .filter(|entry| entry.program == program && (procedure == GETADDR || entry.version == version));
        if procedure == GETADDRLIST {
            for Entry { transport, port, .. } in found {
                let family = if host.is_ipv6() { "inet6" } else { "inet" };
                out.bool(true).opaque(universal_address(host, port).as_bytes());
                out.opaque(transport.network_id(host).as_bytes()).u32(transport.semantics());
                out.opaque(family.as_bytes()).opaque(transport.name().as_bytes());
            }
            out.bool(false);
        } else {
            let entry = found.find(|entry| Some(entry.transport) == transport);
            out.opaque(entry.map(|entry| universal_address(host, entry.port)).unwrap_or_default().as_bytes());
        }
        Ok(())
    }

    fn dump(&self, call: &Call, out: &mut Encoder) {
        let host = self.host_for(call);
        for Entry { program, version, transport, port } in self.entries() {
            out.bool(true).u32(program).u32(version);
            if call.header.version == 2 {
                out.u32(transport as u32).u32(port.into());
            } else {
                out.opaque(transport.network_id(host).as_bytes());
                out.opaque(universal_address(host, port).as_bytes()).opaque(b"holdfast");
            }
        }
        out.bool(false);
    }

    /// The server's address in the client's family. Clients that name no address use only the port.
    fn host_for(&self, call: &Call) -> IpAddr {
        match (self.server.ip(), call.peer.address.is_ipv4()) {
            (IpAddr::V6(_), true) => Ipv4Addr::UNSPECIFIED.into(),
            (IpAddr::V4(_), false) => Ipv6Addr::UNSPECIFIED.into(),
            (host, _) => host,
        }
    }
}

/// An address followed by the two bytes of a port (RFC 5665, section 5.2.3).
pub(super) fn universal_address(host: IpAddr, port: u16) -> String {
    let [high, low] = port.to_be_bytes();
    format!("{host}.{high}.{low}")
}

fn host_of(universal_address: &[u8]) -> Option<IpAddr> {
    let host: IpAddr = str::from_utf8(universal_address).ok()?.rsplitn(3, '.').nth(2)?.parse().ok()?;
    (!host.is_unspecified()).then_some(host)
}
