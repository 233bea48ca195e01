//! The supported attributes (RFC 8881, section 5), and bitmaps of them.

mod decode;
mod encode;

use onc_rpc::xdr::{DecodeError, Decoder, Encoder};

pub(crate) use self::decode::Changes;
pub(crate) use self::encode::{KINDS, Subject};
use crate::v4::wire::Wire;

macro_rules! attributes {
    ($($variant:ident = $bit:literal,)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum Attribute {
            $($variant = $bit,)*
        }

        /// In ascending order, which is the order of their values in a message.
        const ALL: &[Attribute] = &[$(Attribute::$variant,)*];
    };
}

attributes! {
    SupportedAttrs = 0,
    Type = 1,
    FhExpireType = 2,
    Change = 3,
    Size = 4,
    LinkSupport = 5,
    SymlinkSupport = 6,
    NamedAttr = 7,
    Fsid = 8,
    UniqueHandles = 9,
    LeaseTime = 10,
    RdattrError = 11,
    AclSupport = 13,
    CanSetTime = 15,
    CaseInsensitive = 16,
    CasePreserving = 17,
    ChownRestricted = 18,
    FileHandle = 19,
    FileId = 20,
    FilesAvail = 21,
    FilesFree = 22,
    FilesTotal = 23,
    Homogeneous = 26,
    MaxFileSize = 27,
    MaxLink = 28,
    MaxName = 29,
    MaxRead = 30,
    MaxWrite = 31,
    Mode = 33,
    NoTrunc = 34,
    NumLinks = 35,
    Owner = 36,
    OwnerGroup = 37,
    RawDev = 41,
    SpaceAvail = 42,
    SpaceFree = 43,
    SpaceTotal = 44,
    SpaceUsed = 45,
    TimeAccess = 47,
    TimeAccessSet = 48,
    TimeCreate = 50,
    TimeDelta = 51,
    TimeMetadata = 52,
    TimeModify = 53,
    TimeModifySet = 54,
    MountedOnFileId = 55,
    FsLayoutTypes = 62,
    SuppAttrExclCreat = 75,
}

const WORDS_MAX: usize = 8;

/// A `bitmap4`. The highest bit stands for all higher ones, which no RFC defines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Bitmap(u128);

impl Bitmap {
    pub const SUPPORTED: Bitmap = Bitmap::of(ALL);
    pub const WRITE_ONLY: Bitmap = Bitmap::of(&[Attribute::TimeAccessSet, Attribute::TimeModifySet]);
    /// What an exclusive create can set. Its verifier takes the place of the times.
    pub const EXCLUSIVE_CREATE: Bitmap =
        Bitmap::of(&[Attribute::Size, Attribute::Mode, Attribute::Owner, Attribute::OwnerGroup]);

    pub const fn of(attributes: &[Attribute]) -> Bitmap {
        match attributes {
            [] => Bitmap(0),
            [first, rest @ ..] => Bitmap::of(rest).with(*first),
        }
    }

    pub const fn with(self, attribute: Attribute) -> Bitmap {
        Bitmap(self.0 | 1 << attribute as u32)
    }

    pub fn has(self, attribute: Attribute) -> bool {
        self.with(attribute) == self
    }

    pub fn intersection(self, other: Bitmap) -> Bitmap {
        Bitmap(self.0 & other.0)
    }

    pub fn overlaps(self, other: Bitmap) -> bool {
        self.0 & other.0 != 0
    }

    pub fn is_within(self, other: Bitmap) -> bool {
        self.intersection(other) == self
    }

    /// The supported attributes in this bitmap.
    fn attributes(self) -> impl Iterator<Item = Attribute> {
        ALL.iter().copied().filter(move |attribute| self.has(*attribute))
    }
}

impl Wire for Bitmap {
    fn decode(input: &mut Decoder<'_>) -> Result<Self, DecodeError> {
        let words = input.array(WORDS_MAX, Decoder::u32)?.into_iter().zip(0..).filter(|(word, _)| *word != 0);
        let placed =
            words.map(|(word, index)| u128::from(word).checked_shl(index * u32::BITS).unwrap_or(1 << 127));
        Ok(Bitmap(placed.fold(0, |all, bits| all | bits)))
    }

    fn encode(&self, out: &mut Encoder) {
        let words = (u128::BITS - self.0.leading_zeros()).div_ceil(u32::BITS);
        out.u32(words);
        for index in 0..words {
            out.u32((self.0 >> (index * u32::BITS)) as u32);
        }
    }
}
