//! A lock manager (NLM version 4; RFC 1813, appendix II) that refuses every lock.
//!
//! Linux waits without end for a lock manager that the portmapper does not list. With this one, locking fails with `ENOLCK`.

use onc_rpc::xdr::Encoder;
use onc_rpc::{Call, Program, Rejection, ReplyFuture, SMALL};

/// The RPC program number of the lock manager.
pub const LOCK_MANAGER: u32 = 100_021;
const VERSION: u32 = 4;

const TEST: u32 = 1;
const LOCK: u32 = 2;
const CANCEL: u32 = 3;
const UNLOCK: u32 = 4;
const SHARE: u32 = 20;
const UNSHARE: u32 = 21;
const NM_LOCK: u32 = 22;
const FREE_ALL: u32 = 23;

const GRANTED: u32 = 0;
const DENIED_NOLOCKS: u32 = 2;

/// Clients use up to 32 bytes.
const COOKIE_MAX: usize = 256;

pub(crate) struct LockManager;

fn answer(call: &Call) -> Result<Encoder, Rejection> {
    let (procedure, mut out) = (call.header.procedure, Encoder::new());
    let status = match procedure {
        TEST | LOCK | NM_LOCK | SHARE => DENIED_NOLOCKS,
        CANCEL | UNLOCK | UNSHARE => GRANTED,
        FREE_ALL => return Ok(out),
        _ => return Err(Rejection::UnknownProcedure),
    };
    out.opaque(call.args().opaque(COOKIE_MAX)?).u32(status);
    if matches!(procedure, SHARE | UNSHARE) {
        let sequence = 0;
        out.u32(sequence);
    }
    Ok(out)
}

impl Program for LockManager {
    fn id(&self) -> (u32, u32) {
        (LOCK_MANAGER, VERSION)
    }

    fn reply_max(&self, _call: &Call) -> usize {
        SMALL
    }

    fn call<'a>(&'a self, call: &'a Call) -> ReplyFuture<'a> {
        Box::pin(std::future::ready(answer(call)))
    }
}

#[cfg(test)]
mod tests {
    use onc_rpc::xdr::Encoder;
    use onc_rpc::{Call, Header, Peer};

    use super::{DENIED_NOLOCKS, GRANTED, LOCK, TEST, UNLOCK, answer};

    #[test]
    fn locks_are_refused_and_unlocks_succeed() {
        for (procedure, status) in [(TEST, DENIED_NOLOCKS), (LOCK, DENIED_NOLOCKS), (UNLOCK, GRANTED)] {
            let record = Header { procedure, ..Header::default() }.encode().opaque(b"cookie").to_vec();
            let call = Call::parse(record, Peer { address: ([127, 0, 0, 1], 700).into(), connection: 1 });
            let expected = Encoder::new().opaque(b"cookie").u32(status).to_vec();
            assert_eq!(answer(&call.unwrap()).unwrap().to_vec(), expected);
        }
    }
}
