//! How a volume uses the cluster's bucket, and where an extent lies in it.

use core::fmt;

use crate::spelling::is_one_of;

/// Which data of a volume goes to the bucket. The text forms are stored in volume rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Tier {
    /// No data goes to the bucket.
    #[default]
    Local,
    /// Cold data, which then leaves the disks.
    Tier,
    /// All data, which also stays on the disks.
    Mirror,
    /// All data, which leaves the disks once it is uploaded.
    S3Only,
}

impl Tier {
    /// Why only [`Tier::Local`] is accepted.
    pub const NO_BUCKET: &str = "its tier needs a bucket, and the cluster has none; configure one with --bucket or the Cluster's spec.objectStore";

    /// The text form.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Tier => "tier",
            Self::Mirror => "mirror",
            Self::S3Only => "s3-only",
        }
    }

    /// Ignores case and surrounding blanks.
    pub fn parse(text: &str) -> Option<Tier> {
        [Self::Local, Self::Tier, Self::Mirror, Self::S3Only]
            .into_iter()
            .find(|one| is_one_of(text, &[one.as_str()]))
    }

    /// Whether every extent is uploaded.
    pub fn uploads_all(self) -> bool {
        matches!(self, Self::Mirror | Self::S3Only)
    }

    /// Whether data leaves the disks, so that the volume may be larger than they are.
    pub fn offloads(self) -> bool {
        matches!(self, Self::Tier | Self::S3Only)
    }
}

impl fmt::Display for Tier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// Identifies an object in the bucket: the cluster's generation in the upper 32 bits, and a never-reused number in the
/// lower.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ObjectId(pub u64);

impl ObjectId {
    /// Creates an ID from a generation and a number.
    pub fn new(generation: u32, number: u32) -> ObjectId {
        ObjectId(u64::from(generation) << 32 | u64::from(number))
    }

    /// The generation, which rises with each restore and rebuild.
    pub fn generation(self) -> u32 {
        (self.0 >> 32) as u32
    }

    /// The number within the generation.
    pub fn number(self) -> u32 {
        self.0 as u32
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.generation(), self.number())
    }
}

/// The place of an extent in the bucket.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct BlobRef {
    /// The blob that holds it.
    pub object: ObjectId,
    /// Where its entry begins.
    pub offset: u32,
}

/// A key that encrypts the extents in blobs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct BlobKey(pub [u8; 32]);

impl fmt::Debug for BlobKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BlobKey(..)")
    }
}
