//! Tests of the programs on in-memory volumes. The suites `nfs::*` add real clients.

mod files;
mod guards;
mod retransmissions;
mod waiters;

use std::sync::Arc;

use gateway::Gateway;
use gateway_fixture::Fixture;
use onc_rpc::xdr::{Decoder, Encoder};
use onc_rpc::{AuthSys, Call, Header, Peer, Program, Rejection};

use crate::v3::attributes::FATTR_SIZE;
use crate::v3::mount::{MNT, Mount};
use crate::v3::procedure::Procedure;
use crate::v3::request::GUARDED;
use crate::v3::server::Nfs;
use crate::{Exports, HANDLE_LEN, Policy, Status};

const USER: u32 = 1000;

/// The bytes of a `post_op_attr` that has attributes.
const POST_OP_SIZE: usize = onc_rpc::xdr::UNIT + FATTR_SIZE;

type Handle = Vec<u8>;

/// Calls the programs directly, without a socket.
struct Client {
    nfs: Nfs,
    mount: Mount,
    uid: u32,
    /// The xid of the last call.
    xid: u32,
}

/// Returns the volumes `a` and `b`, a client, and the root of `a`.
async fn start() -> (Fixture, Client, Handle) {
    let fixture = Fixture::new(&["a", "b"]).await;
    let mut client = Client::new(fixture.gateway(), 0);
    let root = client.mount("/a").await.unwrap();
    (fixture, client, root)
}

fn on(handle: &[u8]) -> Encoder {
    Encoder::new().opaque(handle).clone()
}

fn named(directory: &[u8], name: &str) -> Encoder {
    on(directory).opaque(name.as_bytes()).clone()
}

/// A `sattr3` that sets only the mode.
fn mode(mode: u32) -> Encoder {
    Encoder::new().bool(true).u32(mode).fixed(&[0; 5 * onc_rpc::xdr::UNIT]).clone()
}

fn after_status(reply: Result<Encoder, Rejection>) -> Result<Vec<u8>, Status> {
    let reply = reply.unwrap().to_vec();
    let mut input = Decoder::new(&reply);
    match Status(input.u32().unwrap()) {
        Status::OK => Ok(input.rest().to_vec()),
        status => Err(status),
    }
}

fn leading_handle(results: &[u8]) -> Handle {
    Decoder::new(results).opaque(HANDLE_LEN).unwrap().to_vec()
}

impl Client {
    fn new(gateway: Arc<Gateway>, xid: u32) -> Client {
        let exports = Arc::new(Exports { gateway, policy: Policy::default() });
        Client { nfs: Nfs::new(exports.clone()), mount: Mount(exports), uid: USER, xid }
    }

    fn next_call(&mut self, procedure: u32, args: &[u8]) -> Call {
        self.xid += 1;
        let auth = Some(AuthSys { uid: self.uid, gid: self.uid, groups: Vec::new() });
        let header = Header { xid: self.xid, procedure, auth, ..Header::default() }.encode().to_vec();
        let peer = Peer { address: ([127, 0, 0, 1], 700).into(), connection: 1 };
        Call::parse([&header, args].concat(), peer).unwrap()
    }

    async fn call(&mut self, procedure: Procedure, args: &Encoder) -> Result<Vec<u8>, Status> {
        let call = self.next_call(procedure as u32, &args.to_vec());
        after_status(self.nfs.call(&call).await)
    }

    async fn mount(&mut self, path: &str) -> Result<Handle, Status> {
        let call = self.next_call(MNT, &on(path.as_bytes()).to_vec());
        Ok(leading_handle(&after_status(self.mount.call(&call).await)?))
    }

    async fn lookup(&mut self, directory: &[u8], name: &str) -> Result<Handle, Status> {
        Ok(leading_handle(&self.call(Procedure::Lookup, &named(directory, name)).await?))
    }

    async fn make(&mut self, procedure: Procedure, args: &Encoder) -> Result<Handle, Status> {
        Ok(leading_handle(&self.call(procedure, args).await?[onc_rpc::xdr::UNIT..]))
    }

    async fn create(&mut self, directory: &[u8], name: &str) -> Result<Handle, Status> {
        self.make(Procedure::Create, named(directory, name).u32(GUARDED).append(mode(0o600))).await
    }

    async fn mkdir(&mut self, directory: &[u8], name: &str, bits: u32) -> Handle {
        self.make(Procedure::Mkdir, named(directory, name).append(mode(bits))).await.unwrap()
    }

    async fn read(&mut self, file: &[u8]) -> Result<Vec<u8>, Status> {
        let results = self.call(Procedure::Read, on(file).u64(0).u32(u32::MAX)).await?;
        let mut input = Decoder::new(&results[POST_OP_SIZE..]);
        let count = input.u32().unwrap();
        assert_eq!(input.bool(), Ok(true), "the end of the file");
        Ok(input.opaque(count as usize).unwrap().to_vec())
    }

    /// Returns the write verifier.
    async fn write(&mut self, file: &[u8], data: &[u8], stable: u32) -> Result<[u8; 8], Status> {
        let results =
            self.call(Procedure::Write, on(file).u64(0).length(data.len()).u32(stable).opaque(data)).await?;
        Ok(*results.last_chunk().unwrap())
    }

    /// Returns the write verifier.
    async fn commit(&mut self, file: &[u8]) -> [u8; 8] {
        *self.call(Procedure::Commit, on(file).u64(0).u32(0)).await.unwrap().last_chunk().unwrap()
    }

    /// Lists a directory with READDIRPLUS, in pages of `size` bytes. Returns the names and their handles, sorted.
    async fn list(&mut self, directory: &[u8], size: usize) -> Result<Vec<(String, Option<Handle>)>, Status> {
        let (mut entries, mut cookie, mut is_complete) = (Vec::new(), 0, false);
        while !is_complete {
            let page = self
                .call(Procedure::ReadDirPlus, on(directory).u64(cookie).u64(0).u32(0).length(size))
                .await?;
            assert!(page.len() <= size);
            let mut input = Decoder::new(&page[POST_OP_SIZE + 8..]);
            while input.bool().unwrap() {
                let (_file_id, name) = (input.u64(), input.opaque(size).unwrap());
                cookie = input.u64().unwrap();
                input.optional(Decoder::fixed::<FATTR_SIZE>).unwrap();
                let handle = input.optional(|input| input.opaque(HANDLE_LEN)).unwrap();
                entries.push((String::from_utf8_lossy(name).into_owned(), handle.map(Vec::from)));
            }
            is_complete = input.bool().unwrap();
        }
        entries.sort();
        Ok(entries)
    }
}
