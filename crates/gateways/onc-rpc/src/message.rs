//! The headers of calls and replies (RFC 5531, section 9), and `AUTH_SYS` credentials (appendix A).

use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::OnceCell;

use crate::limits::SMALL;
use crate::limits::pool::{Account, Reservation};
use crate::xdr::{DecodeError, Decoder, Encoder};

/// The security flavor without credentials.
pub const AUTH_NONE: u32 = 0;
/// The security flavor in which the client's machine states the user's IDs.
pub const AUTH_SYS: u32 = 1;

const RPC_VERSION: u32 = 2;
const CALL: u32 = 0;
const REPLY: u32 = 1;
const MSG_ACCEPTED: u32 = 0;
const MSG_DENIED: u32 = 1;

const SUCCESS: u32 = 0;
const PROG_UNAVAIL: u32 = 1;
const PROG_MISMATCH: u32 = 2;
const PROC_UNAVAIL: u32 = 3;
const GARBAGE_ARGS: u32 = 4;

const RPC_MISMATCH: u32 = 0;
const AUTH_ERROR: u32 = 1;
const AUTH_BADCRED: u32 = 1;
const AUTH_TOOWEAK: u32 = 5;

const AUTH_BODY_MAX: usize = 400;
const MACHINE_NAME_MAX: usize = 255;
const GROUPS_MAX: usize = 16;

/// The user that a client claims to act for.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct AuthSys {
    /// The user ID.
    pub uid: u32,
    /// The primary group.
    pub gid: u32,
    /// At most 16 supplementary groups.
    pub groups: Vec<u32>,
}

impl AuthSys {
    /// Reads `authsys_parms`.
    pub fn decode(input: &mut Decoder<'_>) -> Result<AuthSys, DecodeError> {
        let (_stamp, _machine) = (input.u32()?, input.opaque(MACHINE_NAME_MAX)?);
        Ok(AuthSys { uid: input.u32()?, gid: input.u32()?, groups: input.array(GROUPS_MAX, Decoder::u32)? })
    }

    fn to_bytes(&self) -> Vec<u8> {
        Encoder::new().u32(0).opaque(b"").u32(self.uid).u32(self.gid).u32s(&self.groups).to_vec()
    }
}

/// The part of a call before its arguments.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Header {
    /// The client's number for the call. A retransmission has the same number.
    pub xid: u32,
    /// The program number.
    pub program: u32,
    /// The version of the program.
    pub version: u32,
    /// The procedure number.
    pub procedure: u32,
    /// `None` for `AUTH_NONE`.
    pub auth: Option<AuthSys>,
}

impl Header {
    /// Starts the message of a call.
    pub fn encode(&self) -> Encoder {
        let mut out = Encoder::new();
        out.u32(self.xid).u32(CALL).u32(RPC_VERSION).u32(self.program).u32(self.version).u32(self.procedure);
        match &self.auth {
            Some(auth) => out.u32(AUTH_SYS).opaque(&auth.to_bytes()),
            None => out.u32(AUTH_NONE).opaque(b""),
        };
        out.u32(AUTH_NONE).opaque(b"");
        out
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Header, Rejection> {
        let (xid, _direction) = (input.u32()?, input.u32()?);
        if input.u32()? != RPC_VERSION {
            return Err(Rejection::RpcVersion);
        }
        let (program, version, procedure) = (input.u32()?, input.u32()?, input.u32()?);
        let auth = decode_auth(input).map_err(|_| Rejection::BadCredentials)?;
        Ok(Header { xid, program, version, procedure, auth })
    }
}

fn decode_auth(input: &mut Decoder<'_>) -> Result<Option<AuthSys>, DecodeError> {
    let (flavor, body) = (input.u32()?, input.opaque(AUTH_BODY_MAX)?);
    let _verifier = (input.u32()?, input.opaque(AUTH_BODY_MAX)?);
    match flavor {
        AUTH_NONE => Ok(None),
        AUTH_SYS => AuthSys::decode(&mut Decoder::new(body)).map(Some),
        other => Err(DecodeError::Undefined(other)),
    }
}

/// The connection on which a call arrived.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Peer {
    /// The client's address. An IPv4 client of a dual-stack listener has its IPv4 address.
    pub address: SocketAddr,
    /// A number that no other connection of this server has.
    pub connection: u64,
}

/// A received call.
#[derive(Debug)]
pub struct Call {
    /// What is called, and for which user.
    pub header: Header,
    /// Who sent it.
    pub peer: Peer,
    record: Vec<u8>,
    args_at: usize,
    /// Where the memory for the reply comes from. Without an account there is no limit.
    pub(crate) reply_account: Option<Arc<Account>>,
    reply_memory: OnceCell<(usize, Reservation)>,
}

impl Call {
    /// Parses the header of a record that contains a call.
    pub fn parse(record: Vec<u8>, peer: Peer) -> Result<Call, Rejection> {
        let mut input = Decoder::new(&record);
        let header = Header::decode(&mut input)?;
        let args_at = record.len() - input.rest().len();
        Ok(Call { header, peer, record, args_at, reply_account: None, reply_memory: OnceCell::new() })
    }

    /// The procedure's arguments.
    pub fn args(&self) -> Decoder<'_> {
        Decoder::new(&self.record[self.args_at..])
    }

    /// The size of the call in bytes, including its header.
    pub fn size(&self) -> usize {
        self.record.len()
    }

    /// Waits for the memory for `bytes` of results. Only the first reservation of more than [`SMALL`] counts, because calls that
    /// keep some memory while they wait for more could block each other.
    pub async fn reserve_reply(&self, bytes: usize) {
        let reserve = || async {
            match &self.reply_account {
                Some(account) => (bytes, account.reserve(bytes).await),
                None => (bytes, None),
            }
        };
        if bytes > SMALL {
            self.reply_memory.get_or_init(reserve).await;
        }
    }

    /// The size of the results for which there is memory.
    pub fn reserved_reply(&self) -> usize {
        self.reply_memory.get().map_or(SMALL, |(bytes, _)| *bytes)
    }

    pub(crate) fn into_reply_memory(self) -> Reservation {
        self.reply_memory.into_inner().and_then(|(_, memory)| memory)
    }
}

/// The xid of a record, unless the record is not a call.
pub(crate) fn xid_of_call(record: &[u8]) -> Option<u32> {
    let mut input = Decoder::new(record);
    input.u32().ok().filter(|_| input.u32() == Ok(CALL))
}

/// Why a call was not executed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[allow(missing_docs)] // the messages describe the variants
pub enum Rejection {
    #[error("the RPC version is not 2")]
    RpcVersion,
    #[error("the credentials are malformed or of an unsupported flavor")]
    BadCredentials,
    #[error("the client is not allowed")]
    Denied,
    #[error("the program is not offered")]
    UnknownProgram,
    #[error("only versions {low} to {high} of the program are offered")]
    UnknownVersion { low: u32, high: u32 },
    #[error("the procedure is not offered")]
    UnknownProcedure,
    #[error("the arguments are malformed")]
    GarbageArgs,
}

impl From<DecodeError> for Rejection {
    fn from(_: DecodeError) -> Rejection {
        Rejection::GarbageArgs
    }
}

pub(crate) fn encode_reply(xid: u32, outcome: Result<Encoder, Rejection>) -> Encoder {
    fn accepted(out: &mut Encoder, status: u32) -> &mut Encoder {
        out.u32(MSG_ACCEPTED).u32(AUTH_NONE).opaque(b"").u32(status)
    }
    let mut reply = Encoder::new();
    let out = reply.u32(xid).u32(REPLY);
    match outcome {
        Ok(results) => accepted(out, SUCCESS).append(results),
        Err(Rejection::UnknownProgram) => accepted(out, PROG_UNAVAIL),
        Err(Rejection::UnknownVersion { low, high }) => accepted(out, PROG_MISMATCH).u32(low).u32(high),
        Err(Rejection::UnknownProcedure) => accepted(out, PROC_UNAVAIL),
        Err(Rejection::GarbageArgs) => accepted(out, GARBAGE_ARGS),
        Err(Rejection::RpcVersion) => out.u32(MSG_DENIED).u32(RPC_MISMATCH).u32(RPC_VERSION).u32(RPC_VERSION),
        Err(Rejection::BadCredentials) => out.u32(MSG_DENIED).u32(AUTH_ERROR).u32(AUTH_BADCRED),
        // Linux reports this code as EACCES at once, and retries after the others.
        Err(Rejection::Denied) => out.u32(MSG_DENIED).u32(AUTH_ERROR).u32(AUTH_TOOWEAK),
    };
    reply
}

/// Reads the header of a reply: its xid and, unless results follow, the rejection.
pub(crate) fn decode_reply(input: &mut Decoder<'_>) -> Result<(u32, Option<Rejection>), DecodeError> {
    let (xid, _direction, status) = (input.u32()?, input.u32()?, input.u32()?);
    if status == MSG_ACCEPTED {
        let _verifier = (input.u32()?, input.opaque(AUTH_BODY_MAX)?);
    }
    let rejection = match (status, input.u32()?) {
        (MSG_ACCEPTED, SUCCESS) => return Ok((xid, None)),
        (MSG_ACCEPTED, PROG_UNAVAIL) => Rejection::UnknownProgram,
        (MSG_ACCEPTED, PROG_MISMATCH) => Rejection::UnknownVersion { low: input.u32()?, high: input.u32()? },
        (MSG_ACCEPTED, PROC_UNAVAIL) => Rejection::UnknownProcedure,
        (MSG_ACCEPTED, GARBAGE_ARGS) => Rejection::GarbageArgs,
        (MSG_DENIED, RPC_MISMATCH) => Rejection::RpcVersion,
        (MSG_DENIED, AUTH_ERROR) => match input.u32()? {
            AUTH_TOOWEAK => Rejection::Denied,
            _ => Rejection::BadCredentials,
        },
        (_, other) => return Err(DecodeError::Undefined(other)),
    };
    Ok((xid, Some(rejection)))
}
