//! The interface of a service, and the choice of a service for a call.

use std::pin::Pin;
use std::sync::Arc;

use crate::limits::RECORD_MAX;
use crate::message::{Call, Header, Rejection};
use crate::xdr::Encoder;

/// The procedure that every program has, and that does nothing.
pub(crate) const NULL: u32 = 0;

/// The future that produces the encoded results of a call.
pub type ReplyFuture<'a> = Pin<Box<dyn Future<Output = Result<Encoder, Rejection>> + Send + 'a>>;

/// One version of an RPC program.
pub trait Program: Send + Sync + 'static {
    /// The program number and the version.
    fn id(&self) -> (u32, u32);

    /// An upper bound for the size of the results. The server reserves that much memory before it runs the call.
    ///
    /// A program whose calls can wait for long returns 0, and uses [`Call::reserve_reply`] after the wait.
    fn reply_max(&self, _call: &Call) -> usize {
        RECORD_MAX
    }

    /// Whether the program authenticates each call itself, and so serves any address and port.
    ///
    /// Outside the allowed networks, a connection carries one call of at most 64 KiB at a time. It is closed after a
    /// rejected call, or after 10 seconds without a call.
    fn authenticates_calls(&self) -> bool {
        false
    }

    /// Whether a call may come from any source port, because its results do not depend on the user that it names.
    fn allows_any_port(&self, _call: &Call) -> bool {
        false
    }

    /// Runs a call. The server answers procedure 0 itself.
    ///
    /// The future runs to completion even if the connection closes.
    fn call<'a>(&'a self, call: &'a Call) -> ReplyFuture<'a>;
}

pub(crate) fn find<'a>(
    programs: &'a [Arc<dyn Program>],
    header: &Header,
) -> Result<&'a dyn Program, Rejection> {
    if let Some(program) = programs.iter().find(|program| program.id() == (header.program, header.version)) {
        return Ok(program.as_ref());
    }
    let offered = programs.iter().map(|program| program.id()).filter(|(number, _)| *number == header.program);
    Err(match offered.clone().min().zip(offered.max()) {
        Some(((_, low), (_, high))) => Rejection::UnknownVersion { low, high },
        None => Rejection::UnknownProgram,
    })
}
