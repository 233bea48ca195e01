//! Messages as bytes: docs/FORMATS/holder-protocol.md draws them.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

use fuse_mount::{Agreed, MountPoint, Way};

use crate::fd_store::{Name, StoredMount};

/// The only version so far.
pub(crate) const VERSION: u16 = 1;

/// The longest message.
pub(crate) const MESSAGE_MAX: usize = 16 << 10;

const MAGIC: [u8; 4] = *b"HFKP";

/// Longer texts are cut before they are sent.
const TEXT_MAX: usize = 4096;

/// What a peer of the holder is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// Serves the mounts: one at a time.
    Engine,
    /// Keeps what the holder keeps, in case that the holder dies.
    Standby,
}

/// From one list: the kinds of messages, how each is written, and how it is read.
macro_rules! messages {
    ($($(#[$doc:meta])* $kind:literal $name:ident $({ $($field:ident: $type:ty),* })?;)*) => {
        /// What is said.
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
    /// The answer: how many engines were started, this one included. An engine that the holder has started gets its `life`
    /// beside the message: a socket that it keeps open.
    2 Welcome { start: u64, life: bool };
    /// The answer to what is not done.
    3 Refused { why: String };
    /// Asks for all that is kept.
    4 Take;
    /// A mount that is to be kept.
    5 Mount { mount: StoredMount };
    /// A descriptor that is to be kept; it travels beside the message.
    6 Put { mount: u32, name: Name };
    /// That was all: so many mounts and descriptors.
    7 End { mounts: u32, items: u32 };
    /// A mount is let go.
    8 Drop { mount: u32 };
    /// The engine serves all mounts.
    9 Ready;
    /// The engine ends for good, and why if it failed.
    10 Bye { failed: Option<String> };
    /// The answer to what was done.
    11 Done;
    /// A standby that has all takes the holder's place.
    12 Succeed;
    /// Asks for an engine of another program in the place of the one that serves.
    13 Replace { program: PathBuf };
}

/// Why bytes are no message.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BadMessage {
    /// They do not begin like one.
    #[error("not a holder protocol message")]
    Magic,
    /// Another version of the protocol.
    #[error("unsupported holder protocol version {0} (this release uses version {VERSION})")]
    Version(u16),
    /// No such kind.
    #[error("unknown message kind {0}")]
    Kind(u16),
    /// The length is not what the header or the kind says.
    #[error("the message length does not match its fields")]
    Length,
    /// A field has a value that it cannot have.
    #[error("message field {0} is out of range")]
    Field(&'static str),
    /// Descriptors are missing, or there are too many.
    #[error("received {got} descriptors with a message that needs {wanted}")]
    Descriptors {
        /// How many came.
        got: usize,
        /// How many belong to it.
        wanted: usize,
    },
}

impl Message {
    /// How many descriptors travel beside it.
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

    /// `got` descriptors came beside the bytes.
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

/// What a message is made of: as bytes, and back.
trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);

    /// Takes it from the front of what is left.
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

/// One of a few, each as its byte.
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
choices!(Way { 1 Privileged, 2 Fusermount });

/// One field after the other.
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
fields!(Agreed { minor, max_readahead, offered, flags, max_write });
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
    /// Cut at a letter's border if it is too long.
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

/// From the root on.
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
