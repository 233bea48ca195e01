//! OPEN, OPEN_DOWNGRADE and CLOSE.

use gateway::{Access, CreateMode, Errno, File, Ino, InodeUse, SetAttr, Volume};
use nfs4_state::{Mode, Name, Share, StateId, Status};
use onc_rpc::xdr::{Decoder, Encoder};

use crate::v4::attrs::{Attribute, Bitmap, Changes};
use crate::v4::failure::{Failure, Result, ensure, fail};
use crate::v4::request::{Cursor, Node, Request, ensure_regular};
use crate::v4::wire::{self, Put};

const UNCHECKED: u32 = 0;
const GUARDED: u32 = 1;
const EXCLUSIVE: u32 = 2;
const EXCLUSIVE_4_1: u32 = 3;

const CLAIM_NULL: u32 = 0;
const CLAIM_PREVIOUS: u32 = 1;
const CLAIM_FH: u32 = 4;

/// The bits of `share_access` that concern delegations, and those of them that name the wish.
const WANT_BITS: u32 = 0x3_ff00;
const WANT_MASK: u32 = 0xff00;
const WANT_NO_DELEG: u32 = 0x0400;
const WANT_CANCEL: u32 = 0x0500;

const DELEGATE_NONE: u32 = 0;
const DELEGATE_NONE_EXT: u32 = 3;
const WND_NOT_WANTED: u32 = 0;
const WND_NOT_SUPP_FTYPE: u32 = 3;
const WND_CANCELLED: u32 = 7;

const RESULT_LOCKTYPE_POSIX: u32 = 4;

/// How to create a file.
#[derive(Clone, Copy)]
struct Creation {
    /// Never contains a size, because an existing file is truncated only after its reservations have been checked.
    mode: CreateMode,
    size: Option<u64>,
    /// The attributes that a new file gets.
    which: Bitmap,
}

/// Which file to open.
#[derive(Clone, Copy)]
enum Claim<'a> {
    Create(&'a [u8], Creation),
    Name(&'a [u8]),
    Handle,
    Reclaim,
}

/// What a claim implies for the open of its file.
#[derive(Default)]
struct Found {
    /// Whether the owner may open the file whatever its mode, because it is new or was open before a restart.
    is_entitled: bool,
    size: Option<u64>,
    attributes_set: Bitmap,
}

impl Request<'_> {
    pub(super) async fn open(&mut self) -> Result {
        let (_seqid, (share, wish)) = (self.args.u32()?, share(&mut self.args)?);
        let (owner, claim) = (wire::owner(&mut self.args)?, claim(&mut self.args)?);
        self.state().check_grace(self.client()?, matches!(claim, Claim::Reclaim))?;
        let parent = match claim {
            Claim::Create(..) => Some(self.current.directory().await?),
            _ => None,
        };
        let found = self.find(claim).await?;
        let id = self.open_current(owner, share, &found).await.map_err(|Failure(status)| {
            match (status, claim) {
                // The file was replaced after the lookup.
                (Status::Stale, Claim::Create(..) | Claim::Name(_)) => Status::Delay,
                (Status::ShareDenied, Claim::Reclaim) => Status::ReclaimConflict,
                _ => status,
            }
        })?;
        self.put_state_id(id);
        if let Some((volume, directory)) = parent {
            self.put_change(volume, &directory).await;
        } else {
            self.out.bool(false).u64(0).u64(0);
        }
        refuse_delegation(self.out.u32(RESULT_LOCKTYPE_POSIX).put(&found.attributes_set), wish);
        Ok(())
    }

    /// The inodes for which the next OPEN may have to wait, if `ino` is the current one.
    pub(crate) fn uses_of_open(&self, ino: Ino) -> Result<Vec<InodeUse>> {
        let mut args = self.args.clone();
        let _before_claim = (args.u32()?, share(&mut args)?, wire::owner(&mut args)?);
        Ok(match claim(&mut args)? {
            Claim::Create(name, _) => vec![InodeUse::change(ino), InodeUse::read(ino).of_entry(name)],
            Claim::Name(name) => vec![InodeUse::read(ino), InodeUse::read(ino).of_entry(name)],
            Claim::Handle => vec![InodeUse::read(ino)],
            Claim::Reclaim => Vec::new(),
        })
    }

    /// Makes the claimed file the current one.
    async fn find(&mut self, claim: Claim<'_>) -> Result<Found> {
        match claim {
            Claim::Create(name, creation) => self.create_file(name, creation).await,
            Claim::Name(name) => self.enter(name).await.map(|()| Found::default()),
            Claim::Handle => Ok(Found::default()),
            Claim::Reclaim => Ok(Found { is_entitled: true, ..Found::default() }),
        }
    }

    async fn create_file(&mut self, name: &[u8], Creation { mode, size, which }: Creation) -> Result<Found> {
        let (volume, directory) = self.current.inode(Status::RoFs)?;
        let (attr, is_new) = match (volume.create(&self.caller, directory, name, mode).await, mode) {
            // The name is not that of a regular file. The client needs to know what it is, to follow a symbolic link.
            (Err(Errno::EEXIST), CreateMode::Unchecked(_)) => {
                (volume.lookup(&self.caller, directory, name).await?, false)
            }
            (outcome, _) => outcome.map(|created| (created.attr, created.is_new))?,
        };
        self.current = Cursor::at(Node::Inode(volume, attr.ino));
        Ok(match size {
            _ if is_new => {
                Found { is_entitled: true, size: size.filter(|size| *size > 0), attributes_set: which }
            }
            Some(0) => Found { is_entitled: false, size, attributes_set: Bitmap::of(&[Attribute::Size]) },
            _ => Found::default(),
        })
    }

    async fn open_current(&self, owner: Name, share: Share, found: &Found) -> Result<StateId> {
        let (client, (volume, file)) = (self.client()?, self.current.file()?);
        let access = if found.size.is_some() { share.access | Mode::WRITE } else { share.access };
        let opened = self.open_inode(volume, file.ino, access, found.is_entitled).await?;
        if let Some(size) = found.size {
            self.state().check_open(client, file, Share { access, ..share })?;
            opened.truncate(size).await?;
        }
        Ok(self.state().open(client, file, owner, share, opened)?)
    }

    async fn open_inode(&self, volume: &Volume, ino: Ino, mode: Mode, is_entitled: bool) -> Result<File> {
        let (granted, attr) = volume.access(&self.caller, ino).await?;
        ensure_regular(&attr)?;
        let access = match mode {
            Mode::READ => Access::READ,
            Mode::WRITE => Access::WRITE,
            _ => Access::READ | Access::WRITE,
        };
        // A client must read a program in order to run it.
        if is_entitled || (mode == Mode::READ && granted.contains(Access::EXECUTE)) {
            return Ok(volume.open_as_owner(&self.caller, ino, access).await?);
        }
        Ok(volume.open(&self.caller, ino, access).await?)
    }

    pub(super) fn downgrade(&mut self) -> Result {
        let (id, _seqid, (share, _wish)) = (self.state_id()?, self.args.u32()?, share(&mut self.args)?);
        let id = self.state().downgrade(self.client()?, self.current.file()?.1, id, share)?;
        self.put_state_id(id);
        Ok(())
    }

    pub(super) async fn close(&mut self) -> Result {
        let (_seqid, id) = (self.args.u32()?, self.state_id()?);
        let rows = self.state().close(self.client()?, self.current.file()?.1, id)?;
        self.server.release(rows).await;
        self.put_state_id(StateId::INVALID);
        Ok(())
    }
}

/// Reads `share_access` and `share_deny`: the reservation, and the wish for a delegation.
fn share(args: &mut Decoder<'_>) -> Result<(Share, u32)> {
    let (bits, deny) = (args.u32()?, Mode::from_bits(args.u32()?).ok_or(Status::Inval)?);
    let access =
        Mode::from_bits(bits & !WANT_BITS).filter(|mode| *mode != Mode::NONE).ok_or(Status::Inval)?;
    Ok((Share { access, deny }, bits & WANT_MASK))
}

/// Reads `openflag4` and `open_claim4`.
fn claim<'a>(args: &mut Decoder<'a>) -> Result<Claim<'a>> {
    let creation = args.bool()?.then(|| creation(args)).transpose()?;
    match (args.u32()?, creation) {
        (CLAIM_NULL, Some(creation)) => Ok(Claim::Create(wire::component(args)?, creation)),
        (CLAIM_NULL, None) => Ok(Claim::Name(wire::component(args)?)),
        (CLAIM_PREVIOUS, None) => Ok(args.u32().map(|_delegation| Claim::Reclaim)?),
        (CLAIM_FH, None) => Ok(Claim::Handle),
        (_, Some(_)) => fail(Status::Inval),
        (_, None) => fail(Status::NotSupp),
    }
}

/// Reads `createhow4`.
fn creation(args: &mut Decoder<'_>) -> Result<Creation> {
    let how = args.u32()?;
    let (verifier, Changes { mut which, set }) = match how {
        UNCHECKED | GUARDED => (None, Changes::decode(args)?),
        EXCLUSIVE => (Some(args.fixed()?), Changes::default()),
        EXCLUSIVE_4_1 => (Some(args.fixed()?), Changes::decode(args)?),
        _ => return fail(Status::BadXdr),
    };
    let (size, set) = (set.size, SetAttr { size: None, ..set });
    let mode = match verifier {
        Some(verifier) => {
            ensure(which.is_within(Bitmap::EXCLUSIVE_CREATE), Status::Inval)?;
            // This tells the client where the verifier is stored, so that it sets the real times next.
            which = which.with(Attribute::TimeAccess).with(Attribute::TimeModify);
            CreateMode::Exclusive(verifier, set)
        }
        None if how == GUARDED => CreateMode::Guarded(set),
        None => CreateMode::Unchecked(set),
    };
    Ok(Creation { mode, size, which })
}

fn refuse_delegation(out: &mut Encoder, wish: u32) {
    match wish {
        0 => out.u32(DELEGATE_NONE),
        WANT_NO_DELEG => out.u32(DELEGATE_NONE_EXT).u32(WND_NOT_WANTED),
        WANT_CANCEL => out.u32(DELEGATE_NONE_EXT).u32(WND_CANCELLED),
        _ => out.u32(DELEGATE_NONE_EXT).u32(WND_NOT_SUPP_FTYPE),
    };
}
