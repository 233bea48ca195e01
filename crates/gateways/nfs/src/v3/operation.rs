//! Executes a request on a volume, and encodes its results (RFC 1813, section 3.3).

use gateway::{Access, Attr, Caller, FileKind, Ino, SetAttr, Stability, Volume};
use namespace::limits::NAME_MAX;
use onc_rpc::PAYLOAD_MAX;
use onc_rpc::xdr::Encoder;
use types::{BLOCK, FILE_SIZE_MAX};

use crate::v3::attributes::{EncodeAttributes, Time};
use crate::v3::listing::PAGE_MAX;
use crate::v3::request::{Destination, FILE_SYNC, Request, UNSTABLE};
use crate::{Exports, Status};

const ACCESS_READ: u32 = 0x01;
const ACCESS_LOOKUP: u32 = 0x02;
const ACCESS_MODIFY: u32 = 0x04;
const ACCESS_EXTEND: u32 = 0x08;
const ACCESS_DELETE: u32 = 0x10;
const ACCESS_EXECUTE: u32 = 0x20;

const FSF_LINK: u32 = 0x01;
const FSF_SYMLINK: u32 = 0x02;
const FSF_HOMOGENEOUS: u32 = 0x08;
const FSF_CANSETTIME: u32 = 0x10;

/// The largest link count that clients with a signed type can report.
const LINK_MAX: u32 = i32::MAX as u32;

/// The caller of a request, and the inode in its first file handle.
pub(crate) struct Operation<'a> {
    pub exports: &'a Exports,
    pub caller: Caller,
    pub volume: &'a Volume,
    pub ino: Ino,
}

impl Operation<'_> {
    /// Appends the results of a successful request to `out`. After an error, `out` must be discarded.
    pub async fn run(&self, request: Request<'_>, out: &mut Encoder) -> Result<(), Status> {
        let (caller, volume, ino) = (&self.caller, self.volume, self.ino);
        match request {
            Request::GetAttr => {
                out.fattr(volume, &volume.getattr(ino).await?);
            }
            Request::SetAttr { set, expected_ctime } => self.setattr(set, expected_ctime, out).await?,
            Request::Lookup { name } => {
                let attr = volume.lookup(caller, ino, name).await?;
                out.opaque(&crate::handle(volume, attr.ino))
                    .post_op(volume, Some(&attr))
                    .post_op(volume, None);
            }
            Request::Access { wanted } => {
                let (granted, attr) = volume.access(caller, ino).await?;
                out.post_op(volume, Some(&attr)).u32(wanted & access_bits(granted, attr.kind));
            }
            Request::ReadLink => {
                let attr = volume.getattr(ino).await?;
                out.post_op(volume, Some(&attr)).opaque(&volume.readlink(ino).await?);
            }
            Request::Read { offset, count } => {
                let data = volume.read(caller, ino, offset, count).await?;
                out.post_op(volume, Some(&data.attr))
                    .length(data.bytes.len())
                    .bool(data.eof)
                    .attach(data.bytes);
            }
            Request::Write { offset, data, stability } => self.write(offset, data, stability, out).await?,
            Request::Commit => {
                let attr = volume.commit(ino).await?;
                out.wcc(volume, Some(&attr)).fixed(&volume.write_verifier());
            }
            Request::Create { name, how } => {
                self.created(volume.create(caller, ino, name, how).await?.attr, out).await
            }
            Request::Make { name, set, kind } => {
                self.created(volume.make(caller, ino, name, kind, set).await?, out).await
            }
            Request::Remove { name } => {
                volume.unlink(caller, ino, name).await?;
                self.directory_wcc(ino, out).await;
            }
            Request::Rmdir { name } => {
                volume.rmdir(caller, ino, name).await?;
                self.directory_wcc(ino, out).await;
            }
            Request::Rename { name, to } => self.rename(name, to, out).await?,
            Request::Link { to } => self.link(to, out).await?,
            Request::List(page) => self.list(page, out).await?,
            Request::FsStat => self.fsstat(out).await?,
            Request::FsInfo => fsinfo(out.post_op(volume, Some(&volume.getattr(ino).await?))),
            Request::PathConf => pathconf(out.post_op(volume, Some(&volume.getattr(ino).await?))),
            Request::Invalid(status) => return Err(status),
        }
        Ok(())
    }

    async fn setattr(
        &self,
        set: SetAttr,
        expected_ctime: Option<Time>,
        out: &mut Encoder,
    ) -> Result<(), Status> {
        if let Some(expected) = expected_ctime
            && expected != Time::clamped(self.volume.getattr(self.ino).await?.ctime)
        {
            return Err(Status::NOT_SYNC);
        }
        out.wcc(self.volume, Some(&self.volume.setattr(&self.caller, self.ino, set).await?));
        Ok(())
    }

    async fn write(
        &self,
        offset: u64,
        data: &[u8],
        stability: Stability,
        out: &mut Encoder,
    ) -> Result<(), Status> {
        // Read first: if the write is lost right away, COMMIT must return a different verifier.
        let verifier = self.volume.write_verifier();
        let attr = self.volume.write(&self.caller, self.ino, offset, data.to_vec(), stability).await?;
        let committed = if stability == Stability::Durable { FILE_SYNC } else { UNSTABLE };
        out.wcc(self.volume, Some(&attr)).length(data.len()).u32(committed).fixed(&verifier);
        Ok(())
    }

    async fn created(&self, attr: Attr, out: &mut Encoder) {
        out.bool(true).opaque(&crate::handle(self.volume, attr.ino)).post_op(self.volume, Some(&attr));
        self.directory_wcc(self.ino, out).await;
    }

    async fn rename(&self, name: &[u8], to: Destination<'_>, out: &mut Encoder) -> Result<(), Status> {
        let directory = self.directory_of(&to)?;
        self.volume.rename(&self.caller, (self.ino, name), (directory, to.name)).await?;
        self.directory_wcc(self.ino, out).await;
        self.directory_wcc(directory, out).await;
        Ok(())
    }

    async fn link(&self, to: Destination<'_>, out: &mut Encoder) -> Result<(), Status> {
        let directory = self.directory_of(&to)?;
        let attr = self.volume.link(&self.caller, self.ino, directory, to.name).await?;
        self.directory_wcc(directory, out.post_op(self.volume, Some(&attr))).await;
        Ok(())
    }

    async fn fsstat(&self, out: &mut Encoder) -> Result<(), Status> {
        let attr = self.volume.getattr(self.ino).await?;
        let stat = self.volume.statfs(self.ino).await?;
        let (total, free, seconds_valid) =
            (stat.blocks.saturating_mul(BLOCK), stat.free.saturating_mul(BLOCK), 0);
        out.post_op(self.volume, Some(&attr)).u64(total).u64(free).u64(free);
        out.u64(stat.files).u64(stat.files_free).u64(stat.files_free).u32(seconds_valid);
        Ok(())
    }

    fn directory_of(&self, destination: &Destination<'_>) -> Result<Ino, Status> {
        let (volume, ino) = self.exports.resolve(destination.directory)?;
        if volume.id() == self.volume.id() { Ok(ino) } else { Err(Status::XDEV) }
    }

    /// The change has happened, so a failure to read the attributes must not fail the request.
    async fn directory_wcc(&self, directory: Ino, out: &mut Encoder) {
        out.wcc(self.volume, self.volume.getattr(directory).await.ok().as_ref());
    }
}

fn access_bits(granted: Access, kind: FileKind) -> u32 {
    let if_granted = |needed, bits| if granted.contains(needed) { bits } else { 0 };
    let (read, change) = (if_granted(Access::READ, ACCESS_READ), ACCESS_MODIFY | ACCESS_EXTEND);
    if kind == FileKind::Directory {
        read | if_granted(Access::EXECUTE, ACCESS_LOOKUP)
            | if_granted(Access::WRITE | Access::EXECUTE, change | ACCESS_DELETE)
    } else {
        read | if_granted(Access::EXECUTE, ACCESS_EXECUTE) | if_granted(Access::WRITE, change)
    }
}

fn fsinfo(out: &mut Encoder) {
    // The largest size, the preferred size and its multiple: for READ, then for WRITE.
    out.length(PAYLOAD_MAX).length(PAYLOAD_MAX).u32(BLOCK as u32);
    out.length(PAYLOAD_MAX).length(PAYLOAD_MAX).u32(BLOCK as u32);
    out.length(PAGE_MAX).u64(FILE_SIZE_MAX);
    // Times have a resolution of one nanosecond.
    out.u32(0).u32(1);
    out.u32(FSF_LINK | FSF_SYMLINK | FSF_HOMOGENEOUS | FSF_CANSETTIME);
}

fn pathconf(out: &mut Encoder) {
    let (no_trunc, chown_restricted, case_insensitive, case_preserving) = (true, true, false, true);
    out.u32(LINK_MAX).length(NAME_MAX);
    out.bool(no_trunc).bool(chown_restricted).bool(case_insensitive).bool(case_preserving);
}
