//! How the stored bytes of an extent relate to its plaintext. The crate `codec` does the work, and docs/FORMATS/extents.md has the
//! format.

use crate::path_policy::Labels;
use crate::placement::DeviceClass;
use crate::redundancy::Redundancy;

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
