//! The messages of the holder protocol and their encoding (docs/FORMATS/holder-protocol.md).

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

use fuse_mount::{MountMethod, MountPoint, NegotiatedInit};

use crate::fd_store::{Name, StoredMount};

/// The protocol version. There has been only one so far.
pub(crate) const VERSION: u16 = 1;

/// The maximum size of an encoded message in bytes.
pub(crate) const MESSAGE_MAX: usize = 16 << 10;

const MAGIC: [u8; 4] = *b"HFKP";

/// Strings are truncated to this many bytes when they are encoded.
const TEXT_MAX: usize = 4096;

/// The role of a process that connects to the holder.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The process that serves the mounts. There is one at a time.
    Engine,
    /// A process that keeps copies of the holder's descriptors in case the holder dies.
    Standby,
}

/// Generates the `Message` enum, its encoder and its decoder from one list of message kinds.
macro_rules! messages {
    ($($(#[$doc:meta])* $kind:literal $name:ident $({ $($field:ident: $type:ty),* })?;)*) => {
        /// A message of the holder protocol.
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub(crate) enum Message {
            $($(#[$doc])* $name $({ $($field: $type),* })?),*
        }

        impl Message {
            fn kind(&self) -> u16 {
                match self {
                    $(Message::$name { .. } => $kind),*
                }
            }

            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $(Message::$name $({ $($field),* })? => { $($($field.put(out);)*)? })*
                }
            }

            fn get(kind: u16, body: &mut &[u8]) -> Result<Message, BadMessage> {
                match kind {
                    $($kind => Ok(Message::$name $({ $($field: Field::get(body)?),* })?),)*
                    other => Err(BadMessage::Kind(other)),
                }
            }
        }
    };
}

messages! {
    /// The first message of a peer.
    1 Hello { role: Role };
    /// The response to `Hello`. `start` counts the engines started so far, including this one. If `life` is set, the
    /// message carries a socket that the engine must keep open until it dies.
    2 Welcome { start: u64, life: bool };
    /// The response to a request that was refused.
    3 Refused { why: String };
    /// Asks for the whole descriptor store.
    4 Take;
    /// Adds a mount to the store.
    5 Mount { mount: StoredMount };
    /// Stores the descriptor that is attached to this message.
    6 Put { mount: u32, name: Name };
    /// Ends a transfer of the store, and gives the number of mounts and descriptors in it.
    7 End { mounts: u32, items: u32 };
    /// Removes a mount and its descriptors from the store.
    8 Drop { mount: u32 };
    /// The engine serves all mounts.
    9 Ready;
    /// The engine is shutting down permanently. `failed` gives the reason for a failure.
    10 Bye { failed: Option<String> };
    /// The response to a request that succeeded.
    11 Done;
    /// From a standby: asks to take over as the holder. To other standbys: announces that takeover.
    12 Succeed;
    /// Asks the holder to upgrade the engine to another executable.
    13 Replace { program: PathBuf };
    /// Asks a holder that only waits for a successor to give its mounts up.
    14 Abandon;
}

/// An error in decoding a message.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadMessage {
    /// The message does not start with the magic number.
    #[error("not a holder protocol message")]
    Magic,
    /// The message uses another protocol version.
    #[error("unsupported holder protocol version {0} (this release uses version {VERSION})")]
    Version(u16),
    /// The message kind is unknown.
    #[error("unknown message kind {0}")]
    Kind(u16),
    /// The length is not what the header or the kind says.
    #[error("the message length does not match its fields")]
    Length,
    /// A field has an invalid value.
    #[error("message field {0} is out of range")]
    Field(&'static str),
    /// Descriptors are missing, or there are too many.
    #[error("received {got} descriptors with a message that needs {wanted}")]
    Descriptors {
        /// The number of descriptors received.
        got: usize,
        /// The number of descriptors that this message must carry.
        wanted: usize,
    },
}

impl Message {
    /// The number of descriptors that this message carries.
    pub(crate) fn descriptors(&self) -> usize {
        usize::from(matches!(self, Message::Put { .. } | Message::Welcome { life: true, .. }))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let (mut out, mut body) = (MAGIC.to_vec(), Vec::new());
        self.put(&mut body);
        (VERSION, self.kind()).put(&mut out);
        (body.len() as u32, self.descriptors() as u32).put(&mut out);
        out.extend(body);
        out
    }

    /// Decodes a message that arrived with `got` descriptors.
    pub(crate) fn decode(bytes: &[u8], got: usize) -> Result<Message, BadMessage> {
        let mut rest = bytes.strip_prefix(&MAGIC).ok_or(BadMessage::Magic)?;
        let (version, kind) = Field::get(&mut rest)?;
        if version != VERSION {
            return Err(BadMessage::Version(version));
        }
        let (length, wanted) = <(u32, u32)>::get(&mut rest)?;
        if rest.len() != length as usize {
            return Err(BadMessage::Length);
        }
        let message = Message::get(kind, &mut rest)?;
        match message.descriptors() {
            _ if !rest.is_empty() => Err(BadMessage::Length),
            own if own == wanted as usize && own == got => Ok(message),
            own => Err(BadMessage::Descriptors { got, wanted: own }),
        }
    }
}

/// A message field that can be encoded and decoded.
trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);

    /// Decodes the field from the start of `body`, and advances `body` past it.
    fn get(body: &mut &[u8]) -> Result<Self, BadMessage>;
}

macro_rules! numbers {
    ($($type:ident)*) => {$(
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                out.extend(self.to_le_bytes());
            }

            fn get(body: &mut &[u8]) -> Result<$type, BadMessage> {
                let (taken, rest) = body.split_first_chunk().ok_or(BadMessage::Length)?;
                *body = rest;
                Ok($type::from_le_bytes(*taken))
            }
        }
    )*};
}

numbers!(u8 u16 u32 u64);

/// Implements `Field` for an enum that is encoded as one byte.
macro_rules! choices {
    ($type:ident { $($byte:literal $value:ident),* }) => {
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                out.push(match self { $($type::$value => $byte),* });
            }

            fn get(body: &mut &[u8]) -> Result<$type, BadMessage> {
                match u8::get(body)? {
                    $($byte => Ok($type::$value),)*
                    _ => Err(BadMessage::Field(stringify!($type))),
                }
            }
        }
    };
}

choices!(Role { 1 Engine, 2 Standby });
choices!(MountMethod { 1 Privileged, 2 Fusermount });

/// Implements `Field` for a struct by encoding the listed fields in order.
macro_rules! fields {
    ($type:ident { $($field:ident),* }) => {
        impl Field for $type {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$field.put(out);)*
            }

            fn get(body: &mut &[u8]) -> Result<$type, BadMessage> {
                Ok($type { $($field: Field::get(body)?),* })
            }
        }
    };
}

fields!(StoredMount { number, agreed, place, volume });
fields!(NegotiatedInit { minor, max_readahead, offered, flags, max_write });
fields!(MountPoint { way, dev, id, dir });

impl<A: Field, B: Field> Field for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn get(body: &mut &[u8]) -> Result<(A, B), BadMessage> {
        Ok((A::get(body)?, B::get(body)?))
    }
}

impl Field for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn get(body: &mut &[u8]) -> Result<bool, BadMessage> {
        let byte = u8::get(body)?;
        if byte < 2 { Ok(byte == 1) } else { Err(BadMessage::Field("bool")) }
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        self.iter().for_each(|value| value.put(out));
    }

    fn get(body: &mut &[u8]) -> Result<Option<T>, BadMessage> {
        bool::get(body)?.then(|| T::get(body)).transpose()
    }
}

impl Field for Vec<u8> {
    fn put(&self, out: &mut Vec<u8>) {
        (self.len() as u16).put(out);
        out.extend(self);
    }

    fn get(body: &mut &[u8]) -> Result<Vec<u8>, BadMessage> {
        let length = u16::get(body)?;
        let (taken, rest) = body.split_at_checked(length.into()).ok_or(BadMessage::Length)?;
        *body = rest;
        Ok(taken.to_vec())
    }
}

impl Field for String {
    /// Truncates a long string at a character boundary.
    fn put(&self, out: &mut Vec<u8>) {
        self.as_bytes()[..self.floor_char_boundary(TEXT_MAX)].to_vec().put(out);
    }

    fn get(body: &mut &[u8]) -> Result<String, BadMessage> {
        String::from_utf8(Field::get(body)?).map_err(|_| BadMessage::Field("text"))
    }
}

impl Field for Name {
    fn put(&self, out: &mut Vec<u8>) {
        self.as_str().to_string().put(out);
    }

    fn get(body: &mut &[u8]) -> Result<Name, BadMessage> {
        Name::new(&String::get(body)?).map_err(|_| BadMessage::Field("name"))
    }
}

/// Decoding accepts only absolute paths.
impl Field for PathBuf {
    fn put(&self, out: &mut Vec<u8>) {
        self.as_os_str().as_bytes().to_vec().put(out);
    }

    fn get(body: &mut &[u8]) -> Result<PathBuf, BadMessage> {
        let path = PathBuf::from(OsString::from_vec(Field::get(body)?));
        if path.is_absolute() { Ok(path) } else { Err(BadMessage::Field("path")) }
    }
}

#[cfg(test)]
#[path = "wire/tests.rs"]
mod tests;
