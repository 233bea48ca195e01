//! The RPC program with which data servers register, and its signed messages.

use std::net::{Ipv6Addr, SocketAddr};
use std::sync::Arc;

use nfs4_state::{CLIENTS_MAX, Heartbeat, Roster};
use onc_rpc::xdr::{DecodeError, Decoder, Encoder};
use onc_rpc::{Call, Program, Rejection, ReplyFuture};

use super::signing::{Key, Prefix};
use crate::v4::Server;
use crate::v4::wire::{Put, Wire};

/// From the range that RFC 5531 leaves to local use.
pub(super) const PROGRAM: u32 = 0x2048_4644;
pub(super) const VERSION: u32 = 1;
pub(crate) const HEARTBEAT: u32 = 1;

const REQUEST: Prefix = *b"HFB\x01";
const REPLY: Prefix = *b"HFA\x01";

impl Wire for Heartbeat {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        let (device, ip, port) = (Wire::decode(input)?, Ipv6Addr::from(input.fixed::<16>()?), input.u32()?);
        let port = u16::try_from(port).or(Err(DecodeError::Undefined(port)))?;
        Ok(Heartbeat {
            device,
            address: SocketAddr::new(ip.to_canonical(), port),
            applied: Wire::decode(input)?,
        })
    }

    fn encode(&self, out: &mut Encoder) {
        let ip = match self.address {
            SocketAddr::V4(address) => address.ip().to_ipv6_mapped(),
            SocketAddr::V6(address) => *address.ip(),
        };
        out.put(&self.device).fixed(&ip.octets()).u32(self.address.port().into()).put(&self.applied);
    }
}

impl Wire for Roster {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        Ok(Roster {
            revision: Wire::decode(input)?,
            last_client: input.u32()?,
            clients: input.array(CLIENTS_MAX, Decoder::u32)?,
        })
    }

    fn encode(&self, out: &mut Encoder) {
        out.put(&self.revision).u32(self.last_client).u32s(&self.clients);
    }
}

/// A reply repeats the nonce of its request, so an old reply cannot extend a data server's term.
fn seal(key: &Key, prefix: Prefix, nonce: u64, content: &impl Wire) -> Encoder {
    let mut out = Encoder::new();
    out.fixed(&key.sign(prefix, Encoder::new().u64(nonce).put(content)));
    out
}

fn unseal<T: Wire>(key: &Key, prefix: Prefix, message: &[u8]) -> Option<(u64, T)> {
    let mut input = key.verify(prefix, message)?;
    Some((input.u64().ok()?, T::decode(&mut input).ok()?))
}

pub(crate) fn request(key: &Key, nonce: u64, heartbeat: &Heartbeat) -> Encoder {
    seal(key, REQUEST, nonce, heartbeat)
}

/// The roster in the authentic reply to the request with this nonce.
pub(crate) fn roster(key: &Key, nonce: u64, reply: &[u8]) -> Option<Roster> {
    unseal(key, REPLY, reply).filter(|(repeated, _)| *repeated == nonce).map(|(_, roster)| roster)
}

/// The gateway's side of the program.
pub(crate) struct Registry(pub Arc<Server>);

impl Program for Registry {
    fn id(&self) -> (u32, u32) {
        (PROGRAM, VERSION)
    }

    /// Heartbeats must not wait for the memory of clients. Only data servers get a reply, and it has at most 33 KiB.
    fn reply_max(&self, _call: &Call) -> usize {
        0
    }

    fn authenticates_calls(&self) -> bool {
        true
    }

    fn call<'a>(&'a self, call: &'a Call) -> ReplyFuture<'a> {
        let Registry(server) = self;
        Box::pin(async move {
            if call.header.procedure != HEARTBEAT {
                return Err(Rejection::UnknownProcedure);
            }
            let Some((nonce, heartbeat)) = unseal(&server.key, REQUEST, call.args().rest()) else {
                server.gateway().metrics().refused("signature");
                return Err(Rejection::BadCredentials);
            };
            let roster = server.state().heartbeat(heartbeat);
            Ok(seal(&server.key, REPLY, nonce, &roster))
        })
    }
}
