//! The encoding of the messages between a [`Remote`](crate::Remote) and the metadata service. The layout is
//! in docs/FORMATS/metadata-protocol.md. The underlying connection delivers whole messages.

use namespace::{Answer, DecodeError, Envelope, LeaseRequest, LeaseResponse, Partitions, Query, Reply};
use types::VolumeId;

/// The version that this release speaks.
const VERSION: u8 = 1;

/// The deduplication ID of a command that has no slot. A client has one such command in flight at a time. The
/// service answers a duplicate of the client's latest command with the original reply, and refuses duplicates
/// of earlier commands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ticket {
    /// A random ID that the client chooses when it starts.
    pub client: u64,
    /// Counts the client's commands that have no slot.
    pub number: u64,
}

/// A request to the service. It may arrive more than once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// A query, answered with [`Response::Answer`].
    Read(Query),
    /// A command with a slot, answered with [`Response::Reply`].
    Call(Envelope),
    /// A command without a slot, answered with [`Response::Reply`].
    Numbered(Ticket, Envelope),
    /// Asks whether the service accepts changes. Answered with [`Response::ReadOnly`].
    Room,
    /// Asks whether the service accepts at least essential and promised commands. Answered with
    /// [`Response::ReadOnly`]. Release 0.1 refuses this request.
    Reserve,
    /// A lease request, answered with [`Response::Lease`]. Release 0.1 refuses this request.
    Lease(LeaseRequest),
}

/// The response to a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Response {
    /// The answer to a query.
    Answer(Answer),
    /// The reply to a command.
    Reply {
        /// The reply.
        reply: Reply,
        /// Set if the service is read-only, with the reason. It will then refuse commands that were not
        /// promised.
        read_only: Option<String>,
    },
    /// Why changes are refused at the moment, if they are.
    ReadOnly(Option<String>),
    /// The response to a lease request.
    Lease(LeaseResponse),
    /// The request concerns a volume of another partition, and was not run. The client uses this partition
    /// layout to resend it.
    Elsewhere(Partitions),
    /// The service cannot answer now. The client must send the same request again.
    Later(String),
    /// The service refuses the request permanently.
    Refused(Refusal, String),
}

/// Why the service refuses a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum Refusal {
    /// The bytes are not a valid request of this release.
    Malformed = 1,
    /// The client's role does not permit the request.
    NotAllowed = 2,
    /// The request concerns a session or a volume that belongs to another node.
    NotYours = 3,
    /// The request asks for more than fits in one response.
    TooMuch = 4,
    /// The request is a delayed duplicate, and its client has sent newer commands since.
    Late = 5,
}

impl Refusal {
    /// All kinds of refusal.
    pub const ALL: [Refusal; 5] =
        [Refusal::Malformed, Refusal::NotAllowed, Refusal::NotYours, Refusal::TooMuch, Refusal::Late];

    /// The name of this refusal in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Refusal::Malformed => "malformed",
            Refusal::NotAllowed => "not-allowed",
            Refusal::NotYours => "not-yours",
            Refusal::TooMuch => "too-much",
            Refusal::Late => "late",
        }
    }
}

/// Why a message cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProtocolError {
    /// The message is truncated, or has another version.
    #[error("the message is truncated or is not version {VERSION}")]
    Head,
    /// A command has both a slot and a ticket number, or neither.
    #[error("a command must have either a slot or a number, but not both")]
    Slot,
    /// The message body cannot be decoded.
    #[error(transparent)]
    Body(#[from] DecodeError),
}

impl Request {
    /// The volume that the request concerns, which determines its partition.
    pub fn volume(&self) -> Option<VolumeId> {
        match self {
            Request::Read(query) => query.volume(),
            Request::Call(envelope) | Request::Numbered(_, envelope) => envelope.volume(),
            Request::Lease(request) => Some(request.volume),
            Request::Room | Request::Reserve => None,
        }
    }

    /// Encodes the request.
    pub fn to_bytes(&self) -> Vec<u8> {
        match self {
            Request::Read(query) => message(1, &[&namespace::encode_query(query)]),
            Request::Call(envelope) => message(2, &[&namespace::encode_envelope(envelope)]),
            Request::Numbered(Ticket { client, number }, envelope) => {
                let (client, number) = (client.to_le_bytes(), number.to_le_bytes());
                message(3, &[&client, &number, &namespace::encode_envelope(envelope)])
            }
            Request::Room => message(4, &[]),
            Request::Reserve => message(5, &[]),
            Request::Lease(request) => message(6, &[&namespace::encode_lease_request(request)]),
        }
    }

    /// Reads what [`Request::to_bytes`] wrote.
    ///
    /// # Errors
    /// If the bytes are not a valid request of this version.
    pub fn from_bytes(bytes: &[u8]) -> Result<Request, ProtocolError> {
        match opened(bytes)? {
            (1, body) => Ok(Request::Read(namespace::decode_query(body)?)),
            (2, body) => match namespace::decode_envelope(body)? {
                Envelope { slot: None, .. } => Err(ProtocolError::Slot),
                envelope => Ok(Request::Call(envelope)),
            },
            (3, body) => {
                let (client, body) = take_number(body)?;
                let (number, body) = take_number(body)?;
                match namespace::decode_envelope(body)? {
                    Envelope { slot: Some(_), .. } => Err(ProtocolError::Slot),
                    envelope => Ok(Request::Numbered(Ticket { client, number }, envelope)),
                }
            }
            (4, []) => Ok(Request::Room),
            (5, []) => Ok(Request::Reserve),
            (6, body) => Ok(Request::Lease(namespace::decode_lease_request(body)?)),
            _ => Err(ProtocolError::Head),
        }
    }
}

impl Response {
    /// Encodes the response.
    pub fn to_bytes(&self) -> Vec<u8> {
        match self {
            Response::Answer(answer) => message(1, &[&namespace::encode_answer(answer)]),
            Response::Reply { reply, read_only: None } => message(2, &[&namespace::encode_reply(reply)]),
            Response::Reply { reply, read_only: Some(why) } => {
                let len = (why.len() as u64).to_le_bytes();
                message(3, &[&len, why.as_bytes(), &namespace::encode_reply(reply)])
            }
            Response::ReadOnly(None) => message(4, &[]),
            Response::ReadOnly(Some(why)) => message(5, &[why.as_bytes()]),
            Response::Later(why) => message(6, &[why.as_bytes()]),
            Response::Lease(response) => message(8, &[&namespace::encode_lease_response(response)]),
            Response::Elsewhere(Partitions { count, first, .. }) => {
                message(9, &[&[*count], &first.0.to_le_bytes()])
            }
            Response::Refused(refusal, why) => message(7, &[&[*refusal as u8], why.as_bytes()]),
        }
    }

    /// Reads what [`Response::to_bytes`] wrote.
    ///
    /// # Errors
    /// If the bytes are not a valid response of this version.
    pub fn from_bytes(bytes: &[u8]) -> Result<Response, ProtocolError> {
        match opened(bytes)? {
            (1, body) => Ok(Response::Answer(namespace::decode_answer(body)?)),
            (2, body) => Ok(Response::Reply { reply: namespace::decode_reply(body)?, read_only: None }),
            (3, body) => {
                let (len, body) = take_number(body)?;
                let len = usize::try_from(len).map_err(|_| ProtocolError::Head)?;
                let (why, body) = body.split_at_checked(len).ok_or(ProtocolError::Head)?;
                Ok(Response::Reply { reply: namespace::decode_reply(body)?, read_only: Some(text(why)?) })
            }
            (4, []) => Ok(Response::ReadOnly(None)),
            (5, why) => Ok(Response::ReadOnly(Some(text(why)?))),
            (6, why) => Ok(Response::Later(text(why)?)),
            (8, body) => Ok(Response::Lease(namespace::decode_lease_response(body)?)),
            (9, &[count, a, b, c, d]) if (1..=namespace::PARTITIONS_MAX).contains(&count) => {
                let first = VolumeId(u32::from_le_bytes([a, b, c, d]));
                Ok(Response::Elsewhere(Partitions { own: 0, count, wanted: count, first }))
            }
            (7, [code, why @ ..]) => {
                let refusal = Refusal::ALL.into_iter().find(|refusal| *refusal as u8 == *code);
                Ok(Response::Refused(refusal.ok_or(ProtocolError::Head)?, text(why)?))
            }
            _ => Err(ProtocolError::Head),
        }
    }
}

fn message(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(2 + parts.iter().map(|part| part.len()).sum::<usize>());
    bytes.extend([VERSION, tag]);
    parts.iter().for_each(|part| bytes.extend_from_slice(part));
    bytes
}

fn opened(bytes: &[u8]) -> Result<(u8, &[u8]), ProtocolError> {
    match bytes {
        [VERSION, tag, body @ ..] => Ok((*tag, body)),
        _ => Err(ProtocolError::Head),
    }
}

fn take_number(bytes: &[u8]) -> Result<(u64, &[u8]), ProtocolError> {
    let (head, rest) = bytes.split_first_chunk::<8>().ok_or(ProtocolError::Head)?;
    Ok((u64::from_le_bytes(*head), rest))
}

fn text(bytes: &[u8]) -> Result<String, ProtocolError> {
    String::from_utf8(bytes.to_vec()).map_err(|_| ProtocolError::Head)
}

#[cfg(test)]
mod tests;
