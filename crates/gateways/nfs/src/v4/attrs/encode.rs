//! Encodes the attributes of a file.

use gateway::{Attr, FileKind, Ino, Nanos, StatFs};
use onc_rpc::xdr::Encoder;
use types::{BLOCK, FILE_SIZE_MAX};

use super::{Attribute as A, Bitmap};
use crate::Device;
use crate::v4::failure::Result;
use crate::v4::pnfs::FLEX_FILES;
use crate::v4::request::Node;
use crate::v4::server::Options;
use crate::v4::wire::Put;

/// The values of `nfs_ftype4`.
pub(crate) const KINDS: [(FileKind, u32); 7] = [
    (FileKind::File, 1),
    (FileKind::Directory, 2),
    (FileKind::BlockDevice, 3),
    (FileKind::CharDevice, 4),
    (FileKind::Symlink, 5),
    (FileKind::Socket, 6),
    (FileKind::Fifo, 7),
];

const FH4_PERSISTENT: u32 = 0;
const LINKS_MAX: u32 = i32::MAX as u32;

const OF_STATFS: Bitmap =
    Bitmap::of(&[A::FilesAvail, A::FilesFree, A::FilesTotal, A::SpaceAvail, A::SpaceFree, A::SpaceTotal]);

/// A file, with all that is needed to encode the requested attributes.
pub(crate) struct Subject<'a> {
    options: Options,
    node: Node<'a>,
    attr: Attr,
    space: StatFs,
    wanted: Bitmap,
}

impl<'a> Subject<'a> {
    /// `wanted` must not contain write-only attributes. Unsupported ones are left out.
    pub async fn new(options: Options, node: Node<'a>, attr: Attr, wanted: Bitmap) -> Result<Subject<'a>> {
        let space = match node {
            Node::Inode(volume, ino) if wanted.overlaps(OF_STATFS) => volume.statfs(ino).await?,
            _ => StatFs { blocks: 0, free: 0, files: 0, files_free: 0 },
        };
        Ok(Subject { options, node, attr, space, wanted: wanted.intersection(Bitmap::SUPPORTED) })
    }

    /// Writes `fattr4`.
    pub fn encode(&self, out: &mut Encoder) {
        let values = self.values();
        out.put(&self.wanted).length(values.len()).append(values);
    }

    pub fn values(&self) -> Encoder {
        let mut out = Encoder::new();
        self.wanted.attributes().for_each(|attribute| self.value(attribute, &mut out));
        out
    }

    fn value(&self, attribute: A, out: &mut Encoder) {
        let Subject { options, attr, space, .. } = self;
        let device = Device::from_rdev(attr.rdev);
        let filesystem = match self.node {
            Node::Root => 0,
            Node::Inode(volume, _) => u64::from(volume.id().0),
        };
        match attribute {
            A::SupportedAttrs => out.put(&Bitmap::SUPPORTED),
            A::SuppAttrExclCreat => out.put(&Bitmap::EXCLUSIVE_CREATE),
            A::LinkSupport | A::SymlinkSupport | A::UniqueHandles | A::CanSetTime => out.bool(true),
            A::CasePreserving | A::ChownRestricted | A::Homogeneous | A::NoTrunc => out.bool(true),
            A::NamedAttr | A::CaseInsensitive => out.bool(false),
            A::RdattrError | A::AclSupport => out.u32(0),
            A::FhExpireType => out.u32(FH4_PERSISTENT),
            A::LeaseTime => out.u32(options.lease.as_secs() as u32),
            A::FsLayoutTypes => out.u32s(options.pnfs.then_some(FLEX_FILES).as_slice()),
            A::MaxFileSize => out.u64(FILE_SIZE_MAX),
            A::MaxLink => out.u32(LINKS_MAX),
            A::MaxName => out.length(namespace::limits::NAME_MAX),
            A::MaxRead | A::MaxWrite => out.u64(onc_rpc::PAYLOAD_MAX as u64),
            A::TimeDelta => time(out, Nanos(1)),

            A::Fsid => out.u64(filesystem).u64(0),
            A::FilesAvail | A::FilesFree => out.u64(space.files_free),
            A::FilesTotal => out.u64(space.files),
            A::SpaceAvail | A::SpaceFree => out.u64(space.free.saturating_mul(BLOCK)),
            A::SpaceTotal => out.u64(space.blocks.saturating_mul(BLOCK)),

            A::Type => {
                out.u32(KINDS.iter().find(|(kind, _)| *kind == attr.kind).map_or(0, |(_, code)| *code))
            }
            A::FileHandle => self.node.put_handle(out),
            // Each volume has a mount point with a number of its own in the root directory.
            A::MountedOnFileId if attr.ino == Ino::ROOT => out.u64(Ino::ROOT.0 + filesystem),
            A::FileId | A::MountedOnFileId => out.u64(attr.ino.0),
            A::Change => out.u64(attr.change),
            A::Size => out.u64(attr.size),
            A::Mode => out.u32(attr.mode),
            A::NumLinks => out.u32(attr.nlink),
            A::Owner => out.opaque(attr.uid.to_string().as_bytes()),
            A::OwnerGroup => out.opaque(attr.gid.to_string().as_bytes()),
            A::RawDev => out.u32(device.major).u32(device.minor),
            A::SpaceUsed => out.u64(attr.allocated),
            A::TimeAccess => time(out, attr.atime),
            A::TimeCreate => time(out, attr.btime),
            A::TimeMetadata => time(out, attr.ctime),
            A::TimeModify => time(out, attr.mtime),
            A::TimeAccessSet | A::TimeModifySet => out,
        };
    }
}

fn time(out: &mut Encoder, time: Nanos) -> &mut Encoder {
    out.i64(time.secs()).u32(time.subsec_nanos())
}
