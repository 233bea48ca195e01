//! A data server: READ, WRITE and COMMIT of NFS version 3 (RFC 1813), for handles that the gateway has signed.

use std::sync::Arc;
use std::time::{Duration, Instant};

use gateway::{Gateway, Stability, Volume};
use nfs4_state::{DeviceId, Fence};
use onc_rpc::xdr::Encoder;
use onc_rpc::{Call, PAYLOAD_MAX, Program, Rejection, ReplyFuture};
use parking_lot::{Mutex, MutexGuard};

use super::{DATA_VERSION, Grant, Key};
use crate::Status;
use crate::v4::wire::{Put, Wire};

const READ: u32 = 6;
const WRITE: u32 = 7;
const COMMIT: u32 = 21;

/// `NFS3_FHSIZE`.
const HANDLE_MAX: usize = 64;

const SET_ID_BITS: u32 = 0o6000;

#[derive(Clone, Copy)]
enum Io<'a> {
    Read { offset: u64, count: u32 },
    Write { offset: u64, stability: Stability, data: &'a [u8] },
    Commit,
}

/// Serves the data of all files of a gateway's volumes. It serves nobody unless [`DataServer::register`] runs.
pub struct DataServer {
    pub(super) gateway: Arc<Gateway>,
    pub(crate) key: Key,
    fence: Mutex<Fence>,
    started: Instant,
}

impl DataServer {
    /// Creates a data server on sessions of its own.
    pub fn new(gateway: Arc<Gateway>) -> Arc<DataServer> {
        let (key, fence) = (Key::of(&gateway), Mutex::new(Fence::new(DeviceId(gateway.boot()))));
        Arc::new(DataServer { gateway, key, fence, started: Instant::now() })
    }

    pub(crate) fn fence(&self) -> MutexGuard<'_, Fence> {
        self.fence.lock()
    }

    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    async fn answer(&self, call: &Call) -> Result<Encoder, Rejection> {
        let start = Instant::now();
        let (name, handle, io) = decode(call)?;
        let outcome = self.admit(call, handle, io).await;
        let status = outcome.as_ref().err().copied().unwrap_or(Status::OK);
        self.gateway.metrics().request("nfs-data", name, status.name(), start.elapsed());
        // Clients get attributes from the gateway, so neither those from before the call nor those from after it are sent.
        let mut reply = Encoder::new();
        reply.u32(status.0).bool(false);
        if !matches!(io, Io::Read { .. }) {
            reply.bool(false);
        }
        reply.append(outcome.unwrap_or_default());
        Ok(reply)
    }

    async fn admit(&self, call: &Call, handle: &[u8], io: Io<'_>) -> Result<Encoder, Status> {
        let refuse = |reason, status| {
            self.gateway.metrics().refused(reason);
            status
        };
        let grant = Grant::verify(&self.key, handle).ok_or_else(|| refuse("signature", Status::BADHANDLE))?;
        let volume = self.gateway.volume_by_id(grant.file.volume).ok_or(Status::STALE)?;
        // A call that waits for a limit or for a lease holder must not keep memory from the others.
        let _permits = match io {
            Io::Write { data, .. } if grant.may_write => {
                let memory = volume.memory_for_write(data.len())?;
                Some((memory, volume.admit_write(grant.file.ino, data.len()).await?))
            }
            Io::Read { count, .. } => {
                volume.wait_until_readable(grant.file.ino).await;
                let memory = volume.memory_for_result(count as usize).await;
                call.reserve_reply(onc_rpc::SMALL + count as usize).await;
                Some((memory, None))
            }
            _ => None,
        };
        let admitted = self.fence().admit(grant.device, grant.client, self.now());
        let admitted = admitted.ok_or_else(|| refuse("layout", Status::ACCES))?;
        let outcome = execute(volume, &grant, io).await;
        self.fence().finish(admitted);
        outcome
    }
}

fn decode(call: &Call) -> Result<(&'static str, &[u8], Io<'_>), Rejection> {
    if !matches!(call.header.procedure, READ | WRITE | COMMIT) {
        return Err(Rejection::UnknownProcedure);
    }
    let mut args = call.args();
    let (handle, offset, count) =
        (args.opaque(HANDLE_MAX)?, args.u64()?, args.u32()?.min(PAYLOAD_MAX as u32));
    Ok(match call.header.procedure {
        READ => ("READ", handle, Io::Read { offset, count }),
        WRITE => {
            let (stability, data) = (Wire::decode(&mut args)?, args.opaque(count as usize)?);
            ("WRITE", handle, Io::Write { offset, stability, data })
        }
        _ => ("COMMIT", handle, Io::Commit),
    })
}

/// Runs as root, because the gateway checked the permissions when it signed the grant. The gateway may keep a removed file open.
async fn execute(volume: &Volume, grant: &Grant, io: Io<'_>) -> Result<Encoder, Status> {
    let (ino, mut out) = (grant.file.ino, Encoder::new());
    match io {
        Io::Read { offset, count } => {
            let data = volume.read_even_if_removed(ino, offset, count).await?;
            out.length(data.bytes.len()).bool(data.eof).attach(data.bytes);
        }
        Io::Write { offset, stability, data } => {
            let mode = volume.read_even_if_removed(ino, 0, 0).await?.attr.mode;
            // Root's write would keep set-ID bits. The client repeats it through the gateway, which knows the user.
            if !grant.may_write || mode & SET_ID_BITS != 0 {
                return Err(Status::ACCES);
            }
            let verifier = volume.write_verifier();
            volume.write_even_if_removed(ino, offset, data.to_vec(), stability).await?;
            out.length(data.len()).put(&stability).fixed(&verifier);
        }
        Io::Commit => {
            volume.commit_even_if_removed(ino).await?;
            out.fixed(&volume.write_verifier());
        }
    }
    Ok(out)
}

impl Program for DataServer {
    fn id(&self) -> (u32, u32) {
        (crate::PROGRAM, DATA_VERSION)
    }

    /// READ reserves its memory itself.
    fn reply_max(&self, _call: &Call) -> usize {
        0
    }

    fn call<'a>(&'a self, call: &'a Call) -> ReplyFuture<'a> {
        Box::pin(self.answer(call))
    }
}
