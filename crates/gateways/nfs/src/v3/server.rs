//! The NFS program: decodes a call, runs it at most once, and encodes the reply.

use std::sync::Arc;
use std::time::Instant;

use gateway::Caller;
use onc_rpc::xdr::Encoder;
use onc_rpc::{Call, Program, Rejection, ReplyFuture, SMALL};

use crate::v3::operation::Operation;
use crate::v3::procedure::Procedure;
use crate::v3::reply_cache::{Key, Reply, ReplyCache};
use crate::v3::request::Request;
use crate::v3::{PROTOCOL, VERSION};
use crate::{Exports, Status};

pub(crate) struct Nfs {
    exports: Arc<Exports>,
    replies: ReplyCache,
}

impl Nfs {
    pub fn new(exports: Arc<Exports>) -> Nfs {
        Nfs { exports, replies: ReplyCache::default() }
    }

    async fn answer(&self, call: &Call) -> Result<Encoder, Rejection> {
        let started = Instant::now();
        let (procedure, handle, request) = decode(call)?;
        let caller = self.exports.caller(call);
        let reply = match procedure.retention() {
            Some(retention) => {
                let key = Key::of(call);
                let execute =
                    Box::pin(self.execute(call, caller.for_request(key.request_id()), handle, request));
                self.replies.once(key, retention, execute).await
            }
            None => self.execute(call, caller, handle, request).await,
        };
        let status = reply.as_ref().err().unwrap_or(&Status::OK);
        self.exports.gateway.metrics().request(PROTOCOL, procedure.name(), status.name(), started.elapsed());
        Ok(reply.unwrap_or_else(|status| failure(procedure, status)))
    }

    async fn execute(&self, call: &Call, caller: Caller, handle: &[u8], request: Request<'_>) -> Reply {
        let (volume, ino) = self.exports.resolve(handle)?;
        // A call that waits for a limit or for a lease holder must not keep memory from the others.
        let _memory = match &request {
            Request::Write { data, .. } => Some(volume.memory_for_write(data.len())?),
            _ if request.results_max() > SMALL => {
                volume.wait_until_readable(ino).await;
                let memory = volume.memory_for_result(request.results_max()).await;
                call.reserve_reply(request.results_max()).await;
                Some(memory)
            }
            _ => None,
        };
        let _permit = match &request {
            Request::Write { data, .. } => volume.admit_write(ino, data.len()).await?,
            _ => None,
        };
        let mut out = Encoder::new();
        Operation { exports: &self.exports, caller, volume, ino }.run(request, out.u32(Status::OK.0)).await?;
        Ok(out)
    }
}

impl Program for Nfs {
    fn id(&self) -> (u32, u32) {
        (crate::PROGRAM, VERSION)
    }

    /// Calls with large results reserve their memory themselves.
    fn reply_max(&self, _call: &Call) -> usize {
        0
    }

    fn call<'a>(&'a self, call: &'a Call) -> ReplyFuture<'a> {
        Box::pin(self.answer(call))
    }
}

fn decode(call: &Call) -> Result<(Procedure, &[u8], Request<'_>), Rejection> {
    let procedure = Procedure::from_number(call.header.procedure).ok_or(Rejection::UnknownProcedure)?;
    let (handle, request) = Request::decode(procedure, &mut call.args())?;
    Ok((procedure, handle, request))
}

fn failure(procedure: Procedure, status: Status) -> Encoder {
    let mut out = Encoder::new();
    out.u32(status.0);
    for _ in 0..procedure.attributes_after_failure() {
        out.bool(false);
    }
    out
}
