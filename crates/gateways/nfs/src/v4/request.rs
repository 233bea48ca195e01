//! What the operations of one COMPOUND share (RFC 8881, section 16.2.3.1).

use gateway::{Attr, Caller, File, FileKind, Gateway, Ino, Volume};
use nfs4_state::{ClientId, FileId, SessionId, State, StateId, Status};
use onc_rpc::Call;
use onc_rpc::xdr::{Decoder, Encoder};
use parking_lot::MutexGuard;

use crate::v4::Server;
use crate::v4::failure::{Result, fail};
use crate::v4::wire::{Put, Wire};

/// The file handle of [`Node::Root`]: a magic and the format version.
pub(crate) const ROOT_HANDLE: &[u8] = b"HFR\x01";

/// What a file handle names.
#[derive(Clone, Copy)]
pub(crate) enum Node<'a> {
    /// The read-only directory that lists the volumes.
    Root,
    Inode(&'a Volume, Ino),
}

impl Node<'_> {
    pub fn put_handle(self, out: &mut Encoder) -> &mut Encoder {
        match self {
            Node::Root => out.opaque(ROOT_HANDLE),
            Node::Inode(volume, ino) => out.opaque(&crate::handle(volume, ino)),
        }
    }

    pub async fn attr(self, gateway: &Gateway) -> Result<Attr> {
        match self {
            // The list of volumes changes only with a restart.
            Node::Root => Ok(Attr {
                mode: 0o555,
                nlink: 2 + gateway.volumes().len() as u32,
                change: gateway.boot(),
                ..Attr::blank(Ino::ROOT, FileKind::Directory)
            }),
            Node::Inode(volume, ino) => Ok(volume.getattr(ino).await?),
        }
    }
}

/// The current or the saved file handle, with its stateid.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cursor<'a> {
    node: Option<Node<'a>>,
    state: Option<StateId>,
}

impl<'a> Cursor<'a> {
    pub fn at(node: Node<'a>) -> Cursor<'a> {
        Cursor { node: Some(node), state: None }
    }

    pub fn node(self) -> Result<Node<'a>> {
        Ok(self.node.ok_or(Status::NoFileHandle)?)
    }

    /// The inode, for an operation that fails with `at_root` outside the volumes.
    pub fn inode(self, at_root: Status) -> Result<(&'a Volume, Ino)> {
        match self.node()? {
            Node::Root => fail(at_root),
            Node::Inode(volume, ino) => Ok((volume, ino)),
        }
    }

    /// The file, for an operation on its data or state.
    pub fn file(self) -> Result<(&'a Volume, FileId)> {
        let (volume, ino) = self.inode(Status::IsDir)?;
        Ok((volume, FileId { volume: volume.id(), ino }))
    }

    /// The directory, for an operation on its entries.
    pub async fn directory(self) -> Result<(&'a Volume, Attr)> {
        let (volume, ino) = self.inode(Status::RoFs)?;
        let attr = volume.getattr(ino).await?;
        match attr.kind {
            FileKind::Directory => Ok((volume, attr)),
            FileKind::Symlink => fail(Status::Symlink),
            _ => fail(Status::NotDir),
        }
    }
}

pub(crate) fn ensure_regular(attr: &Attr) -> Result {
    match attr.kind {
        FileKind::File => Ok(()),
        FileKind::Directory => fail(Status::IsDir),
        FileKind::Symlink => fail(Status::Symlink),
        _ => fail(Status::WrongType),
    }
}

/// A COMPOUND in progress. Each operation is a method that reads `args` and writes `out`.
pub(crate) struct Request<'a> {
    pub server: &'a Server,
    pub call: &'a Call,
    pub caller: Caller,
    pub session: Option<SessionId>,
    pub current: Cursor<'a>,
    pub saved: Cursor<'a>,
    pub args: Decoder<'a>,
    /// The result of the running operation.
    pub out: Encoder,
    /// The most bytes that `out` may have.
    pub room: usize,
    /// Whether the running operation is the last.
    pub is_last: bool,
    /// Whether the request returns DELAY instead of waiting for a recall.
    pub must_not_wait: bool,
    /// Whether an operation has run that does more than set a file handle.
    pub has_done_work: bool,
}

impl<'a> Request<'a> {
    pub fn new(server: &'a Server, call: &'a Call, args: Decoder<'a>) -> Request<'a> {
        Request {
            server,
            call,
            caller: server.exports.caller(call),
            session: None,
            current: Cursor::default(),
            saved: Cursor::default(),
            args,
            out: Encoder::new(),
            room: 0,
            is_last: false,
            must_not_wait: false,
            has_done_work: false,
        }
    }

    pub fn state(&self) -> MutexGuard<'a, State<File>> {
        self.server.state()
    }

    /// The user ID before squashing.
    pub fn principal(&self) -> Option<u32> {
        self.call.header.auth.as_ref().map(|auth| auth.uid)
    }

    pub fn client(&self) -> Result<ClientId> {
        Ok(self.session.ok_or(Status::OpNotInSession)?.client)
    }

    /// Reads a stateid, which may refer to the current one.
    pub fn state_id(&mut self) -> Result<StateId> {
        match StateId::decode(&mut self.args)? {
            StateId::CURRENT => Ok(StateId { seqid: 0, ..self.current.state.ok_or(Status::BadStateId)? }),
            id => Ok(id),
        }
    }

    /// Writes a stateid, which becomes the current one.
    pub fn put_state_id(&mut self, id: StateId) {
        self.current.state = Some(id).filter(|id| *id != StateId::INVALID);
        self.out.put(&id);
    }

    /// Writes `change_info4`. It is not atomic, because pods may change the directory at the same time.
    pub async fn put_change(&mut self, volume: &Volume, before: &Attr) {
        // The operation has succeeded, even if the directory has been removed since.
        let after =
            volume.getattr(before.ino).await.map_or(before.change.wrapping_add(1), |attr| attr.change);
        self.out.bool(false).u64(before.change).u64(after);
    }
}
