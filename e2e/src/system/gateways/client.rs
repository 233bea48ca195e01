//! An NFS 4.1 client that locks, reads and writes one file. It never retries, so a test sees each status.

use anyhow::{Context, ensure};
use onc_rpc::xdr::{Decoder, Encoder};

use crate::harness::gateway::Gateway;

const NFS: u32 = 100_003;
const COMPOUND: u32 = 1;

const LOCK: u32 = 12;
const LOOKUP: u32 = 15;
const OPEN: u32 = 18;
const PUTROOTFH: u32 = 24;
const READ: u32 = 25;
const WRITE: u32 = 38;
const EXCHANGE_ID: u32 = 42;
const CREATE_SESSION: u32 = 43;
const SEQUENCE: u32 = 53;
const RECLAIM_COMPLETE: u32 = 58;

const SHARE_ACCESS_BOTH: u32 = 3;
const CLAIM_PREVIOUS: u32 = 1;
const CLAIM_FH: u32 = 4;
const WRITE_LT: u32 = 2;
const UNSTABLE: u32 = 0;

const ANONYMOUS_STATEID: [u32; 4] = [0; 4];
const CURRENT_STATEID: [u32; 4] = [1, 0, 0, 0];

/// No padding, the sizes of requests, replies and cached replies, 8 operations, one slot, no RDMA.
const CHANNEL: [u32; 7] = [0, 1 << 20, 1 << 20, 4_096, 8, 1, 0];

/// Where the result of the first operation begins in a reply with an empty tag.
const FIRST_RESULT: usize = 20;

/// The name of the file.
pub const FILE: &str = "file";

/// A session of a client whose identity is always the same.
pub struct Client {
    rpc: onc_rpc::Client,
    export: &'static str,
    id: u64,
    session: [u8; 16],
    sequence: u32,
}

impl Client {
    /// Connects as a client that has nothing to reclaim.
    pub fn mount(gateway: &Gateway, export: &'static str) -> anyhow::Result<Client> {
        Client::connect(gateway, export)?.complete_reclaim()
    }

    /// Connects after a restart, and reclaims the lock.
    pub fn recover(gateway: &Gateway, export: &'static str) -> anyhow::Result<Client> {
        let mut client = Client::connect(gateway, export)?;
        client.open_and_lock(true).context("reclaim the lock")?;
        client.complete_reclaim()
    }

    fn connect(gateway: &Gateway, export: &'static str) -> anyhow::Result<Client> {
        let mut rpc = onc_rpc::Client::connect(gateway.address(), NFS, 4)?;
        let reply =
            compound(&mut rpc, 1, words(Encoder::new().u32(EXCHANGE_ID).u64(1).opaque(b"test"), &[0; 3]))?;
        let mut result = Decoder::new(&reply[FIRST_RESULT..]);
        let (id, sequence) = (result.u64()?, result.u32()?);
        let rest = [&[sequence, 0][..], &CHANNEL, &CHANNEL, &[0, 1, 0]].concat();
        let reply = compound(&mut rpc, 1, words(Encoder::new().u32(CREATE_SESSION).u64(id), &rest))?;
        Ok(Client { rpc, export, id, session: Decoder::new(&reply[FIRST_RESULT..]).fixed()?, sequence: 0 })
    }

    fn complete_reclaim(mut self) -> anyhow::Result<Client> {
        self.on_file(1, Encoder::new().u32(RECLAIM_COMPLETE).bool(false)).map(|_| self)
    }

    /// Locks the whole file.
    pub fn lock(&mut self) -> anyhow::Result<()> {
        self.open_and_lock(false)
    }

    fn open_and_lock(&mut self, reclaims: bool) -> anyhow::Result<()> {
        let mut ops = Encoder::new();
        words(&mut ops, &[OPEN, 0, SHARE_ACCESS_BOTH, 0]).u64(self.id).opaque(b"opener").u32(0);
        words(&mut ops, if reclaims { &[CLAIM_PREVIOUS, 0] } else { &[CLAIM_FH] });
        ops.u32(LOCK).u32(WRITE_LT).bool(reclaims).u64(0).u64(u64::MAX).bool(true).u32(0);
        words(&mut ops, &CURRENT_STATEID).u32(0).u64(self.id).opaque(b"locker");
        self.on_file(2, &ops).map(drop)
    }

    /// Writes at the start of the file, without a commit.
    pub fn write(&mut self, data: &[u8]) -> anyhow::Result<()> {
        self.on_file(
            1,
            words(Encoder::new().u32(WRITE), &ANONYMOUS_STATEID).u64(0).u32(UNSTABLE).opaque(data),
        )
        .map(drop)
    }

    /// Checks that the file begins with `data`, whose length is a multiple of 4.
    pub fn expect(&mut self, data: &[u8]) -> anyhow::Result<()> {
        let reply =
            self.on_file(1, words(Encoder::new().u32(READ), &ANONYMOUS_STATEID).u64(0).length(data.len()))?;
        ensure!(reply.ends_with(data), "the gateway returned other bytes");
        Ok(())
    }

    fn on_file(&mut self, count: u32, ops: &Encoder) -> anyhow::Result<Vec<u8>> {
        self.sequence += 1;
        let mut all = Encoder::new();
        words(all.u32(SEQUENCE).fixed(&self.session), &[self.sequence, 0, 0, 0]).u32(PUTROOTFH);
        all.u32(LOOKUP).opaque(self.export.as_bytes()).u32(LOOKUP).opaque(FILE.as_bytes());
        compound(&mut self.rpc, count + 4, all.fixed(&ops.to_vec()))
    }
}

fn words<'a>(out: &'a mut Encoder, words: &[u32]) -> &'a mut Encoder {
    words.iter().fold(out, |out, word| out.u32(*word))
}

fn compound(rpc: &mut onc_rpc::Client, count: u32, ops: &Encoder) -> anyhow::Result<Vec<u8>> {
    let reply = rpc.call(COMPOUND, Encoder::new().opaque(b"").u32(1).u32(count).fixed(&ops.to_vec()))?;
    let status = Decoder::new(&reply).u32()?;
    ensure!(status == 0, "NFS status {status}");
    Ok(reply)
}
