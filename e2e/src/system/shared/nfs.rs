//! An NFS 3 client of one file. It runs in the gateway's network namespace, and repeats calls as a hard mount does.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use onc_rpc::Client;
use onc_rpc::xdr::{Decoder, Encoder};

use crate::harness::cluster::{Lab, SHARED_VOLUME};
use crate::harness::wait::until_some;

/// The flags of a gateway that serves this client.
pub const FLAGS: [&str; 4] =
    ["--listen=127.0.0.1:2049", "--allow=127.0.0.1", "--allow-unprivileged-ports", "--squash=none"];

/// Programs and their procedures, from RFC 1813.
const MNT: (u32, u32) = (100_005, 1);
const GETATTR: (u32, u32) = (100_003, 1);
const LOOKUP: (u32, u32) = (100_003, 3);
const WRITE: (u32, u32) = (100_003, 7);
const COMMIT: (u32, u32) = (100_003, 21);

const UNSTABLE: u32 = 0;
const JUKEBOX: u32 = 10_008;
const HANDLE_MAX: usize = 64;

const PATIENCE: Duration = Duration::from_secs(90);

/// A file in the root of the shared volume.
pub struct File<'a> {
    lab: &'a Lab,
    gateway: String,
    handle: Vec<u8>,
}

impl<'a> File<'a> {
    /// Looks the file up through the gateway that is this client of the cluster.
    pub fn open(lab: &'a Lab, client: u8, name: &str) -> anyhow::Result<File<'a>> {
        let mut file = File { lab, gateway: format!("client-{client}"), handle: Vec::new() };
        let root = file.call(MNT, Encoder::new().opaque(format!("/{SHARED_VOLUME}").as_bytes()))?;
        let root = Decoder::new(&root).opaque(HANDLE_MAX)?;
        let found = file.call(LOOKUP, Encoder::new().opaque(root).opaque(name.as_bytes()))?;
        file.handle = Decoder::new(&found).opaque(HANDLE_MAX)?.to_vec();
        Ok(file)
    }

    /// The file's size.
    pub fn size(&self) -> anyhow::Result<u64> {
        let attributes = self.call(GETATTR, Encoder::new().opaque(&self.handle))?;
        let mut attributes = Decoder::new(&attributes);
        // The type, the mode, the link count, the owner and the group.
        attributes.fixed::<20>()?;
        Ok(attributes.u64()?)
    }

    /// Writes at the start of the file, without a commit. Returns the write verifier.
    pub fn write(&mut self, data: &[u8]) -> anyhow::Result<Vec<u8>> {
        let mut args = Encoder::new();
        args.opaque(&self.handle).u64(0).length(data.len()).u32(UNSTABLE).opaque(data);
        self.call(WRITE, &args).map(verifier)
    }

    /// Commits the whole file. Returns the write verifier.
    pub fn commit(&mut self) -> anyhow::Result<Vec<u8>> {
        self.call(COMMIT, Encoder::new().opaque(&self.handle).u64(0).u32(0)).map(verifier)
    }

    /// Returns the results that follow the status.
    fn call(&self, (program, procedure): (u32, u32), args: &Encoder) -> anyhow::Result<Vec<u8>> {
        let address = SocketAddr::from(([127, 0, 0, 1], 2049));
        until_some(PATIENCE, "a reply of the gateway", || {
            let connected = self.lab.in_network(&self.gateway, || Ok(Client::connect(address, program, 3)?));
            let Ok(reply) = connected.and_then(|mut client| Ok(client.call(procedure, args)?)) else {
                return Ok(None);
            };
            let mut results = Decoder::new(&reply);
            let status = results.u32()?;
            ensure!(status == 0 || status == JUKEBOX, "NFS status {status}");
            Ok((status == 0).then(|| results.rest().to_vec()))
        })
    }
}

/// The results of WRITE and COMMIT end with the verifier.
fn verifier(mut results: Vec<u8>) -> Vec<u8> {
    results.split_off(results.len().saturating_sub(8))
}
