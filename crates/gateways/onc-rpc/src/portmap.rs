//! A portmapper (RFC 1833), which tells clients the port of a program: portmap version 2, and rpcbind versions 3 and 4.
//!
//! Its table is fixed. It accepts no registrations, and forwards no calls.
//!
//! | module | has |
//! |---|---|
//! | `table` | the procedures |
//! | `registration` | entries in the machine's own `rpcbind`, if that has the port |

mod registration;
mod table;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, UdpSocket};

pub use self::registration::{RPCBIND_SOCKET, Registration, RegistrationError};
pub use self::table::Table;
use self::table::Transport;
use crate::limits::{Limits, SMALL};
use crate::message::{self, Call, Peer, Rejection};
use crate::program::{Program, ReplyFuture};
use crate::server::{Admission, Refusal, Server};

/// The port at which clients expect a portmapper, over TCP and UDP.
pub const PORT: u16 = 111;

const PROGRAM: u32 = 100_000;
const VERSIONS: [u32; 3] = [2, 3, 4];

const CONNECTIONS_MAX: usize = 512;

/// Clients ask one question and close the connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The pause after recvfrom(2) fails.
const RECEIVE_BACKOFF: Duration = Duration::from_millis(100);

/// Answers the allowed networks, from any source port, until `stop` resolves.
pub async fn serve(
    table: Table,
    admission: Arc<dyn Admission>,
    (listener, socket): (TcpListener, UdpSocket),
    stop: impl Future<Output = ()>,
) {
    let table = Arc::new(table);
    let programs = VERSIONS.map(|version| Arc::new(Version(version, table.clone())) as Arc<dyn Program>);
    let limits = Limits { connections: CONNECTIONS_MAX, idle_timeout: IDLE_TIMEOUT, ..Limits::default() };
    let server = Server::new(programs.into(), Arc::new(AnyPort(admission.clone())), limits);
    tokio::select! {
        () = server.serve(listener, stop) => {}
        () = answer_datagrams(&table, admission.as_ref(), socket) => {}
    }
}

async fn answer_datagrams(table: &Table, admission: &dyn Admission, socket: UdpSocket) {
    let mut buffer = [0; SMALL];
    loop {
        let Ok((len, from)) = socket.recv_from(&mut buffer).await else {
            tokio::time::sleep(RECEIVE_BACKOFF).await;
            continue;
        };
        let client = SocketAddr::new(from.ip().to_canonical(), from.port());
        if !admission.allows(client.ip()) {
            admission.refused(Refusal::Network);
        } else if let Some(reply) = reply_to_datagram(table, &buffer[..len], client) {
            // The client repeats a call whose reply is lost.
            let _ = socket.send_to(&reply, from).await;
        }
    }
}

/// The source of a datagram can be forged, so a reply is never larger than its call, and only calls get one.
fn reply_to_datagram(table: &Table, datagram: &[u8], client: SocketAddr) -> Option<Vec<u8>> {
    let xid = message::xid_of_call(datagram)?;
    let call = Call::parse(datagram.to_vec(), Peer { address: client, connection: 0 });
    let outcome = call.and_then(|call| table.answer(&call, Transport::Udp));
    let mut replies =
        [outcome, Err(Rejection::UnknownProcedure)].into_iter().map(|one| message::encode_reply(xid, one));
    replies.find(|reply| reply.len() <= datagram.len()).map(|reply| reply.to_vec())
}

/// One version of the portmapper over TCP.
struct Version(u32, Arc<Table>);

impl Program for Version {
    fn id(&self) -> (u32, u32) {
        (PROGRAM, self.0)
    }

    fn reply_max(&self, _call: &Call) -> usize {
        SMALL
    }

    fn call<'a>(&'a self, call: &'a Call) -> ReplyFuture<'a> {
        Box::pin(std::future::ready(self.1.answer(call, Transport::Tcp)))
    }
}

/// Admits the same networks as the programs in the table, but does not count as their connection.
struct AnyPort(Arc<dyn Admission>);

impl Admission for AnyPort {
    fn allows(&self, address: IpAddr) -> bool {
        self.0.allows(address)
    }

    fn allows_unprivileged_ports(&self) -> bool {
        true
    }

    fn connected(&self) -> Box<dyn Send> {
        Box::new(())
    }

    fn refused(&self, refusal: Refusal) {
        self.0.refused(refusal);
    }
}
