//! A client that calls the programs without a network.

use std::sync::Arc;
use std::time::Duration;

use gateway::{Gateway, Stability};
use nfs4_state::{Channel, SessionId, StateId, Status, TICK_MAX};
use onc_rpc::xdr::{Decoder, Encoder};
use onc_rpc::{AuthSys, Call, Header, Peer, Program, Rejection};

use crate::v4::compound::MINOR_VERSION;
use crate::v4::ops::Op;
use crate::v4::pnfs::FLEX_FILES;
use crate::v4::server::COMPOUND;
use crate::v4::wire::{Put, TO_END, Wire};
use crate::v4::{Options, Server};
use crate::{Exports, Policy};

pub(super) const USER: u32 = 1000;

/// The size of the result of SEQUENCE.
const SEQUENCE_RESULT: usize = 36;

pub(super) async fn start(gateway: Arc<Gateway>) -> Arc<Server> {
    let exports = Arc::new(Exports { gateway, policy: Policy::default() });
    Server::start(exports, Options { lease: Duration::from_secs(30), pnfs: true }).await.unwrap()
}

pub(super) async fn expire_clients(server: &Server) {
    for _ in 0..120 {
        server.state().tick(TICK_MAX);
    }
    let stale = server.state().stale_rows();
    server.release(stale).await;
}

pub(super) async fn call(
    program: &dyn Program,
    procedure: u32,
    uid: u32,
    args: &[u8],
) -> Result<Vec<u8>, Rejection> {
    let header =
        Header { procedure, auth: Some(AuthSys { uid, gid: uid, groups: Vec::new() }), ..Header::default() };
    let peer = Peer { address: ([127, 0, 0, 1], 1).into(), connection: 1 };
    let call = Call::parse([&header.encode().to_vec(), args].concat(), peer)?;
    let reply = program.call(&call).await?.to_vec();
    // The last result of a COMPOUND may exceed a small reply without a reservation.
    assert!(reply.len() <= program.reply_max(&call).max(call.reserved_reply()).max(3 * onc_rpc::SMALL));
    Ok(reply)
}

/// A list of encoded operations.
#[derive(Clone, Default)]
pub(super) struct Ops(pub Vec<Vec<u8>>);

impl Ops {
    pub fn at(path: &str) -> Ops {
        path.split_terminator('/')
            .fold(Ops::default().bare(Op::PutRootFh), |ops, name| ops.named(Op::Lookup, name))
    }

    pub fn op(mut self, op: Op, args: impl FnOnce(&mut Encoder) -> &mut Encoder) -> Ops {
        self.0.push(args(Encoder::new().u32(op as u32)).to_vec());
        self
    }

    pub fn bare(self, op: Op) -> Ops {
        self.op(op, |out| out)
    }

    pub fn named(self, op: Op, name: &str) -> Ops {
        self.op(op, |out| out.opaque(name.as_bytes()))
    }

    fn open(self, claim: impl FnOnce(&mut Encoder) -> &mut Encoder) -> Ops {
        self.op(Op::Open, |out| claim(out.u32(0).u32(3).u32(0).u64(0).opaque(b"opener")))
    }

    /// Opens a file for reading and writing, and creates it if it is missing.
    pub fn create(self, name: &str) -> Ops {
        self.open(|out| out.bool(true).u32(0).u32s(&[]).opaque(b"").u32(0).opaque(name.as_bytes()))
    }

    pub fn reclaim(self) -> Ops {
        self.open(|out| out.bool(false).u32(1).u32(0))
    }

    pub fn read(self) -> Ops {
        self.op(Op::Read, |out| out.put(&StateId::CURRENT).u64(0).u32(100))
    }

    pub fn write(self, data: &[u8]) -> Ops {
        self.op(Op::Write, |out| out.put(&StateId::CURRENT).u64(0).put(&Stability::Durable).opaque(data))
    }

    /// Locks the whole of the file that has just been opened.
    pub fn lock(self, is_reclaim: bool) -> Ops {
        self.op(Op::Lock, |out| {
            out.u32(2).bool(is_reclaim).u64(0).u64(TO_END);
            out.bool(true).u32(0).put(&StateId::CURRENT).u32(0).u64(0).opaque(b"locker")
        })
    }

    pub fn layout(self, may_write: bool) -> Ops {
        self.op(Op::LayoutGet, |out| {
            out.bool(false).u32(FLEX_FILES).u32(if may_write { 2 } else { 1 });
            out.u64(0).u64(TO_END).u64(0).put(&StateId::CURRENT).u32(4096)
        })
    }

    pub fn exchange_id(self, name: &str) -> Ops {
        self.op(Op::ExchangeId, |out| out.u64(1).opaque(name.as_bytes()).u32(0).u32(0).length(0))
    }

    /// `record` is the result of EXCHANGE_ID.
    pub fn create_session(self, record: &[u8]) -> Ops {
        self.op(Op::CreateSession, |out| {
            out.fixed(&record[..12]).u32(0).put(&Channel::MAX).put(&Channel::MAX).u32(0).u32s(&[0])
        })
    }

    pub fn encode(&self) -> Vec<u8> {
        [Encoder::new().opaque(b"").u32(MINOR_VERSION).length(self.0.len()).to_vec(), self.0.concat()]
            .concat()
    }

    /// Returns the last result, if the earlier results have `skip` bytes besides their opcodes and statuses.
    pub async fn send(self, server: &Server, uid: u32, skip: usize) -> Result<Vec<u8>, Status> {
        let reply = call(server, COMPOUND, uid, &self.encode()).await.unwrap();
        match Decoder::new(&reply).u32().unwrap() {
            0 => Ok(reply[12 + 8 * self.0.len() + skip..].to_vec()),
            code => Err(Status::from_code(code).unwrap()),
        }
    }
}

pub(super) struct Client {
    server: Arc<Server>,
    pub session: SessionId,
    pub sequence: u32,
    pub uid: u32,
}

impl Client {
    pub async fn connect(server: &Arc<Server>) -> Client {
        let record = Ops::default().exchange_id("client").send(server, USER, 0).await.unwrap();
        let session = Ops::default().create_session(&record).send(server, USER, 0).await.unwrap();
        let session = SessionId::decode(&mut Decoder::new(&session)).unwrap();
        Client { server: server.clone(), session, sequence: 0, uid: USER }
    }

    pub async fn mount(server: &Arc<Server>) -> Client {
        let mut client = Client::connect(server).await;
        client.complete_reclaim().await;
        client
    }

    pub async fn complete_reclaim(&mut self) {
        self.run(Ops::default().op(Op::ReclaimComplete, |out| out.bool(false))).await.unwrap();
    }

    pub fn in_session(&mut self, ops: Ops) -> Ops {
        self.sequence += 1;
        let first = Ops::default()
            .op(Op::Sequence, |out| out.put(&self.session).u32(self.sequence).u32(0).u32(0).bool(false));
        Ops([first.0, ops.0].concat())
    }

    /// Returns the end of the reply. This is the last result if the earlier operations have none.
    pub async fn run(&mut self, ops: Ops) -> Result<Vec<u8>, Status> {
        self.in_session(ops).send(&self.server, self.uid, SEQUENCE_RESULT).await
    }
}
