//! The COMPOUND procedure and SEQUENCE (RFC 8881, sections 16.2 and 18.46).

use std::time::Instant;

use nfs4_state::{Admission, Channel, Sequence, SessionId, Status};
use onc_rpc::Call;
use onc_rpc::xdr::{DecodeError, Decoder, Encoder};

use crate::v4::Server;
use crate::v4::failure::{Failure, Result, ensure, fail};
use crate::v4::ops::Op;
use crate::v4::request::Request;
use crate::v4::wire::{Put, Wire};

pub(crate) const MINOR_VERSION: u32 = 1;
const TAG_MAX: usize = 256;

/// The size of the RPC header of a reply, which counts toward the limits of a session.
const RPC_HEADER: usize = 24;

/// The size of the opcode and the status of a result.
const RESULT_HEADER: usize = 8;

/// Reads the tag, the minor version and the number of operations.
fn header<'a>(args: &mut Decoder<'a>) -> std::result::Result<(&'a [u8], u32, u32), DecodeError> {
    Ok((args.opaque(TAG_MAX)?, args.u32()?, args.u32()?))
}

pub(crate) async fn run(server: &Server, call: &Call) -> std::result::Result<Encoder, DecodeError> {
    let mut args = call.args();
    let (tag, minor_version, count) = header(&mut args)?;
    let mut reply = Encoder::new();
    if minor_version != MINOR_VERSION {
        reply.u32(Status::MinorVersMismatch as u32).opaque(tag).u32(0);
        return Ok(reply);
    }
    let (status_at, count_at) = (reply.placeholder(), reply.opaque(tag).placeholder());
    let limit = (Channel::MAX.reply, Status::RepTooBig);
    let mut compound =
        Compound { request: Request::new(server, call, args), count, reply, limit, slot: None };
    for index in 0..count {
        let outcome = compound.step(index).await;
        compound.reply.fill(count_at, index + 1);
        if let Err(Failure(status)) = outcome {
            compound.reply.fill(status_at, status as u32);
        }
        if outcome.is_err() || matches!(compound.slot, Some((_, Admission::Replay(_)))) {
            break;
        }
    }
    Ok(compound.finish())
}

struct Compound<'a> {
    request: Request<'a>,
    /// The number of operations.
    count: u32,
    reply: Encoder,
    /// The largest reply, and the error for a larger one.
    limit: (u32, Status),
    slot: Option<(Sequence, Admission)>,
}

impl Compound<'_> {
    /// Runs the next operation, and appends its result.
    async fn step(&mut self, index: u32) -> Result {
        let start = Instant::now();
        let code = self.request.args.u32();
        let op = code.map_or(Op::Illegal, Op::from_code);
        let outcome = if code.is_ok() { self.execute(op, index).await } else { fail(Status::BadXdr) };
        let (result, error) = (std::mem::take(&mut self.request.out), outcome.err().map(|failure| failure.0));
        self.reply.u32(op as u32).u32(error.map_or(0, |status| status as u32));
        // Few errors come with a result.
        match (op, error) {
            (_, None | Some(Status::Denied)) | (Op::GetDeviceInfo, Some(Status::TooSmall)) => {
                self.reply.append(result);
            }
            (Op::SetAttr, _) => {
                self.reply.u32s(&[]);
            }
            _ => {}
        }
        let (op, status) = (op.name(), error.map_or("OK", Status::name));
        tracing::trace!(client = %self.request.call.peer.address, op, status);
        self.request.server.gateway().metrics().request("nfs4", op, status, start.elapsed());
        outcome
    }

    async fn execute(&mut self, op: Op, index: u32) -> Result {
        self.request.room = self.room();
        self.request.is_last = index + 1 == self.count;
        match (index, op) {
            (_, Op::Illegal) => fail(Status::OpIllegal),
            (0, Op::Sequence) => self.sequence(),
            (0, _) if !op.is_sessionless() => fail(Status::OpNotInSession),
            (0, _) | (_, Op::BindConnToSession) if self.count > 1 => fail(Status::NotOnlyOp),
            (_, Op::Sequence) => fail(Status::SequencePos),
            _ if matches!(self.slot, Some((_, Admission::Uncached(_)))) => fail(Status::RetryUncachedRep),
            _ => {
                let _permit = self.request.prepare(op, self.reply.len()).await?;
                self.request.run(op).await
            }
        }?;
        ensure(self.request.out.len() <= self.room(), self.limit.1)
    }

    fn room(&self) -> usize {
        (self.limit.0 as usize).saturating_sub(RPC_HEADER + self.reply.len() + RESULT_HEADER)
    }

    fn sequence(&mut self) -> Result {
        let request = &mut self.request;
        let sequence = Sequence {
            session: SessionId::decode(&mut request.args)?,
            sequence: request.args.u32()?,
            slot: request.args.u32()?,
            operations: self.count,
            size: request.call.size(),
            principal: request.principal(),
            connection: request.call.peer.connection,
        };
        let (_highest_slot, must_cache) = (request.args.u32()?, request.args.bool()?);
        let admission = request.state().begin(&sequence)?;
        if let Admission::Run(limits) | Admission::Uncached(limits) = admission {
            self.limit = if must_cache && limits.cached < limits.reply {
                (limits.cached, Status::RepTooBigToCache)
            } else {
                (limits.reply, Status::RepTooBig)
            };
            request.must_not_wait = sequence.slot >= limits.slots.div_ceil(2);
            let (highest_slot, flags) = (limits.slots - 1, 0);
            request.out.put(&sequence.session).u32(sequence.sequence).u32(sequence.slot);
            request.out.u32(highest_slot).u32(highest_slot).u32(flags);
        }
        request.session = Some(sequence.session);
        self.slot = Some((sequence, admission));
        Ok(())
    }

    /// Frees the slot. Every small reply is cached, whether the client has asked for that or not.
    fn finish(mut self) -> Encoder {
        match self.slot {
            Some((sequence, Admission::Run(_))) => {
                let cached =
                    (self.reply.len() <= Channel::MAX.cached as usize).then(|| self.reply.to_vec().into());
                self.request.state().finish(&sequence, cached);
            }
            Some((_, Admission::Replay(cached))) => {
                self.reply = Encoder::new();
                self.reply.fixed(&cached);
            }
            _ => {}
        }
        self.reply
    }
}
