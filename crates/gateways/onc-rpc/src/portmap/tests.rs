//! The portmapper's answers. The suite `nfs::portmapper` adds real clients and a real `rpcbind`.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use test_support::settings::seed;
use tokio::net::{TcpListener, UdpSocket};

use super::table::{DUMP, GETADDR, GETADDRLIST, GETVERSADDR, SET, Transport};
use super::{PROGRAM, Table, VERSIONS, reply_to_datagram, serve};
use crate::message::decode_reply;
use crate::xdr::{Decoder, Encoder, fuzz};
use crate::{Admission, Call, Client, Header, Peer, Refusal, Rejection, SMALL};

const NFS: u32 = 100_003;
const MOUNT: u32 = 100_005;
const CALLIT: u32 = 5;

fn table(server: &str) -> Table {
    Table { server: server.parse().unwrap(), programs: vec![(NFS, 3), (NFS, 4), (MOUNT, 3), (100_021, 4)] }
}

fn client() -> SocketAddr {
    ([192, 0, 2, 9], 40_000).into()
}

fn message(version: u32, procedure: u32, args: &Encoder) -> Vec<u8> {
    let header = Header { xid: 7, program: PROGRAM, version, procedure, auth: None };
    header.encode().append(args.clone()).to_vec()
}

fn mapping(program: u32, transport: Transport) -> Encoder {
    Encoder::new().u32(program).u32(3).u32(transport as u32).u32(0).clone()
}

fn binding(program: u32, version: u32, network: &str, address: &str) -> Encoder {
    let mut args = Encoder::new();
    args.u32(program).u32(version).opaque(network.as_bytes()).opaque(address.as_bytes()).opaque(b"");
    args
}

fn results(reply: &[u8]) -> Result<Vec<u8>, Rejection> {
    let mut input = Decoder::new(reply);
    decode_reply(&mut input).unwrap().1.map_or_else(|| Ok(input.rest().to_vec()), Err)
}

fn over_udp(version: u32, procedure: u32, args: &Encoder) -> Result<Vec<u8>, Rejection> {
    results(&reply_to_datagram(&table("[::]:2049"), &message(version, procedure, args), client()).unwrap())
}

#[test]
fn programs_have_a_port_only_over_tcp() {
    for (program, transport, port) in
        [(MOUNT, Transport::Tcp, 2049_u32), (MOUNT, Transport::Udp, 0), (100_024, Transport::Tcp, 0)]
    {
        assert_eq!(over_udp(2, GETADDR, &mapping(program, transport)).unwrap(), port.to_be_bytes());
    }
}

#[test]
fn an_address_is_the_one_that_the_client_has_used() {
    for (procedure, version, network, used, expected) in [
        (GETADDR, 3, "tcp", "198.51.100.2.0.111", "198.51.100.2.8.1"),
        (GETADDR, 3, "tcp6", "2001:db8::2.0.111", "2001:db8::2.8.1"),
        (GETADDR, 3, "tcp", "", "0.0.0.0.8.1"),
        (GETADDR, 3, "tcp", "nonsense", "0.0.0.0.8.1"),
        (GETADDR, 1, "tcp", "", "0.0.0.0.8.1"),
        (GETVERSADDR, 1, "tcp", "", ""),
        (GETADDR, 3, "udp", "", ""),
        (GETADDR, 3, "", "", ""),
    ] {
        let found = over_udp(4, procedure, &binding(MOUNT, version, network, used)).unwrap();
        assert_eq!(found, Encoder::new().opaque(expected.as_bytes()).to_vec(), "{network} {used}");
    }
}

#[test]
fn nothing_is_registered_or_forwarded() {
    assert_eq!(over_udp(2, SET, &mapping(77, Transport::Tcp)).unwrap(), [0; 4]);
    for version in VERSIONS {
        assert_eq!(
            over_udp(version, CALLIT, &mapping(NFS, Transport::Tcp)),
            Err(Rejection::UnknownProcedure)
        );
        assert_eq!(over_udp(version, DUMP, &Encoder::new()), Err(Rejection::UnknownProcedure));
    }
    assert_eq!(over_udp(5, 0, &Encoder::new()), Err(Rejection::UnknownVersion { low: 2, high: 4 }));
}

#[test]
fn no_reply_is_larger_than_its_datagram_or_its_reserved_memory() {
    let seed = seed();
    let table = table("[2001:db8:1111:2222:3333:4444:5555:6666]:65535");
    let peer = Peer { address: "[2001:db8::9]:700".parse().unwrap(), connection: 1 };
    for (version, procedure) in
        VERSIONS.into_iter().flat_map(|one| (0..=GETADDRLIST).map(move |other| (one, other)))
    {
        let call = message(version, procedure, &binding(PROGRAM, 4, "tcp6", ""));
        let truncated = (0..=call.len()).map(|len| call[..len].to_vec());
        for datagram in truncated.chain(fuzz::mutations(&call, seed).take(200)) {
            if let Some(reply) = reply_to_datagram(&table, &datagram, peer.address) {
                assert!(reply.len() <= datagram.len(), "seed {seed}: {datagram:?}");
                assert_eq!(reply_to_datagram(&table, &reply, peer.address), None, "replies must not bounce");
            }
        }
        let over_tcp = table.answer(&Call::parse(call, peer).unwrap(), Transport::Tcp);
        assert!(over_tcp.map_or(0, |results| results.len()) <= SMALL);
    }
}

struct OnlyLocalhost;

impl Admission for OnlyLocalhost {
    fn allows(&self, address: IpAddr) -> bool {
        address == IpAddr::from([127, 0, 0, 1])
    }

    fn allows_unprivileged_ports(&self) -> bool {
        false
    }

    fn connected(&self) -> Box<dyn Send> {
        Box::new(())
    }

    fn refused(&self, _refusal: Refusal) {}
}

#[tokio::test]
async fn allowed_networks_are_served_from_any_port() {
    let sockets =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), UdpSocket::bind("127.0.0.1:0").await.unwrap());
    let (tcp, udp) = (sockets.0.local_addr().unwrap(), sockets.1.local_addr().unwrap());
    tokio::spawn(serve(table("127.0.0.1:2049"), Arc::new(OnlyLocalhost), sockets, std::future::pending()));

    let (outsider, insider) =
        (std::net::UdpSocket::bind("127.0.0.2:0").unwrap(), UdpSocket::bind("127.0.0.1:0").await.unwrap());
    let (call, mut reply) = (message(2, GETADDR, &mapping(NFS, Transport::Tcp)), [0; SMALL]);
    outsider.send_to(&call, udp).unwrap();
    insider.send_to(&call, udp).await.unwrap();
    let len = insider.recv(&mut reply).await.unwrap();
    assert_eq!(results(&reply[..len]).unwrap(), 2049_u32.to_be_bytes());
    outsider.set_nonblocking(true).unwrap();
    assert!(outsider.recv(&mut reply).is_err(), "the outsider got a reply");

    let dump = move || Client::connect(tcp, PROGRAM, 2).unwrap().call(DUMP, &Encoder::new()).unwrap();
    let last = Encoder::new().bool(true).u32(100_021).u32(4).u32(6).u32(2049).bool(false).to_vec();
    assert!(tokio::task::spawn_blocking(dump).await.unwrap().ends_with(&last));
}
