//! How the stored bytes of an extent relate to its plaintext. The crate `codec` does the work, and docs/FORMATS/extents.md has the
//! format.

use crate::pages::PageSet;
use crate::path_policy::Labels;
use crate::placement::DeviceClass;
use crate::redundancy::Redundancy;
use crate::{BLOCK, EXTENT_MAX};

/// The most compressed frames of an extent.
pub const FRAMES_MAX: usize = 32;

/// The parameters, stored in an extent's row, that are needed to decode its stored bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Codec {
    /// The method's number, which also says which of the other fields are used. Unused fields are zero.
    pub id: u32,
    /// With [`Codec::FRAMED`]: the stored size of each frame in units, or 0 if it is not compressed.
    pub frames: [u8; FRAMES_MAX],
    /// With [`Codec::SALTED`]: what the extent's key is derived from.
    pub salt: [u8; 16],
}

impl Codec {
    /// The stored bytes are the plaintext.
    pub const PLAIN: Codec = Codec::numbered(0);

    /// The bit of [`Codec::id`] for compression.
    pub const FRAMED: u32 = 1 << 31;

    /// The bit of [`Codec::id`] for encryption.
    pub const SALTED: u32 = 1 << 30;

    /// The bits of [`Codec::id`] for the redundancy that a path policy asks for.
    const LABEL: u32 = 0xffff << 8;

    /// The bits of [`Codec::id`] for the device class that a path policy asks for.
    const CLASS: u32 = 3 << 24;

    /// The method of a [placeholder](Codec::is_placeholder).
    const PLACEHOLDER: u32 = 3;

    /// Whether the extent stands for data that replication could not copy from another site. No release can decode it, so every
    /// read fails.
    pub fn is_placeholder(&self) -> bool {
        self.method() == Codec::PLACEHOLDER
    }

    /// The codec of a placeholder with the same labels.
    pub fn to_placeholder(self) -> Codec {
        Codec::numbered(Codec::PLACEHOLDER).labeled(self.label()).with_class(self.class())
    }

    /// A codec with this method number and no other parameters.
    pub const fn numbered(id: u32) -> Codec {
        Codec { id, frames: [0; FRAMES_MAX], salt: [0; 16] }
    }

    /// [`Codec::id`] without the labels, which do not affect the stored bytes.
    pub fn method(&self) -> u32 {
        self.id & !(Codec::LABEL | Codec::CLASS)
    }

    /// The redundancy that the extent's file asked for, if that was not the volume's.
    pub fn label(&self) -> Option<Redundancy> {
        Redundancy::from_bits((self.id >> 8) as u16)
    }

    /// The same codec with another [label](Codec::label).
    pub fn labeled(self, label: Option<Redundancy>) -> Codec {
        Codec { id: self.id & !Codec::LABEL | u32::from(Redundancy::to_bits(label)) << 8, ..self }
    }

    /// The device class that the extent's file asked for, if that was not the volume's.
    pub fn class(&self) -> Option<DeviceClass> {
        DeviceClass::from_bits(((self.id & Codec::CLASS) >> 24) as u8)
    }

    /// The same codec with another [class](Codec::class).
    pub fn with_class(self, class: Option<DeviceClass>) -> Codec {
        Codec { id: self.id & !Codec::CLASS | u32::from(DeviceClass::to_bits(class)) << 24, ..self }
    }

    /// The redundancy and the class that the extent's file asked for.
    pub fn labels(&self) -> Labels {
        (self.label(), self.class())
    }

    /// Whether some frames are compressed.
    pub fn is_compressed(&self) -> bool {
        self.id & Codec::FRAMED != 0
    }

    /// Whether the frames are encrypted.
    pub fn is_encrypted(&self) -> bool {
        self.id & Codec::SALTED != 0
    }
}

/// The layout of the frames. A carrier has only the frames with a page that was kept, one after the other.
impl Codec {
    /// The plaintext of a frame of a compressed extent. Other extents have frames of one page.
    pub const COMPRESSED_FRAME: u32 = (EXTENT_MAX / FRAMES_MAX as u64) as u32;

    /// A compressed frame is padded to a multiple of this, so that its size fits into a byte of the row.
    pub const UNIT: u32 = 128;

    /// The authentication tag that follows each encrypted frame.
    pub const TAG: u32 = 16;

    /// The plaintext of each frame but the last.
    pub fn frame_size(&self) -> u32 {
        if self.is_compressed() { Codec::COMPRESSED_FRAME } else { BLOCK as u32 }
    }

    /// The stored bytes of a frame of an extent with `plain_len` bytes.
    pub fn frame_len(&self, plain_len: u32, number: u32) -> u32 {
        let plain = plain_len.saturating_sub(number * self.frame_size()).min(self.frame_size());
        match self.frames.get(number as usize).filter(|_| self.is_compressed()) {
            _ if plain == 0 => 0,
            None | Some(0) => plain + if self.is_encrypted() { Codec::TAG } else { 0 },
            Some(units) => u32::from(*units) * Codec::UNIT,
        }
    }

    /// How many pages of a frame are in a set.
    pub fn pages_in_frame(&self, pages: &PageSet, number: u32) -> u32 {
        match self.is_compressed() {
            // Such a frame has eight pages.
            true => pages.0.get(number as usize).map_or(0, |byte| byte.count_ones()),
            false => pages.contains(number).into(),
        }
    }

    /// The stored bytes of the kept frames before this one.
    pub fn packed_before(&self, plain_len: u32, kept: &PageSet, number: u32) -> u32 {
        let last = plain_len.min(EXTENT_MAX as u32).saturating_sub(1) / self.frame_size();
        let len = |number| self.frame_len(plain_len, number) * self.pages_in_frame(kept, number).min(1);
        let before_last = match self.is_compressed() {
            true => (0..number.min(last)).map(len).sum(),
            false => kept.count_below(number.min(last)) * self.frame_len(plain_len, 0),
        };
        before_last + if number > last { len(last) } else { 0 }
    }

    /// The stored bytes of all kept frames.
    pub fn packed_len(&self, plain_len: u32, kept: &PageSet) -> u32 {
        self.packed_before(plain_len, kept, u32::MAX)
    }

    /// Whether an extent with these lengths has the frames that the codec describes.
    pub fn fits(&self, plain_len: u32, stored_len: u32) -> bool {
        !self.is_placeholder() && self.packed_len(plain_len, &PageSet([u8::MAX; 32])) == stored_len
    }

    /// About how many stored bytes are left if only the `used` ones of the `kept` pages stay. A compressed frame shrinks with its
    /// pages, unless it is encrypted.
    pub fn needed_len(&self, plain_len: u32, kept: &PageSet, used: &PageSet) -> u32 {
        if !self.is_compressed() || self.is_encrypted() {
            return self.packed_len(plain_len, used);
        }
        let needed = |number| {
            let [kept, used] = [kept, used].map(|pages| self.pages_in_frame(pages, number));
            (self.frame_len(plain_len, number) * used).div_ceil(kept.max(1))
        };
        (0..FRAMES_MAX as u32).map(needed).sum()
    }
}
