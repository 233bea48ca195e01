//! Subjects: the filesystems that are compared.

/// Something that does the work of a row.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Subject {
    /// The mount of a volume.
    Mount,
    /// A directory of the disk's own filesystem.
    Plain,
    /// A FUSE filesystem that keeps everything in memory.
    Memory,
    /// A FUSE filesystem that passes each call on to a file of the same disk.
    File,
    /// The disk's flush: one block of a preallocated file, overwritten with O_DSYNC.
    Raw,
    /// A directory of another filesystem that runs already.
    Other,
}

impl Subject {
    /// All, as columns of a table.
    pub const ALL: [Subject; 6] =
        [Subject::Mount, Subject::Plain, Subject::Memory, Subject::File, Subject::Raw, Subject::Other];

    /// Those of one disk that hold files.
    pub(crate) const TREES: &'static [Subject] =
        &[Subject::Mount, Subject::Plain, Subject::Memory, Subject::File];

    /// These and the flush.
    pub(crate) const TREES_AND_RAW: &'static [Subject] =
        &[Subject::Mount, Subject::Plain, Subject::Memory, Subject::File, Subject::Raw];

    /// The subjects that store their files on the disk.
    pub(crate) const ON_DISK: &'static [Subject] = &[Subject::Mount, Subject::Plain, Subject::File];

    /// The complete filesystems. The floors implement too little to run a database server.
    pub(crate) const COMPLETE: &'static [Subject] = &[Subject::Mount, Subject::Plain];

    /// Two filesystems beside each other.
    pub(crate) const TWO: &'static [Subject] = &[Subject::Mount, Subject::Other];

    /// Its name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Subject::Mount => "mount",
            Subject::Plain => "plain",
            Subject::Memory => "memory",
            Subject::File => "file",
            Subject::Raw => "raw",
            Subject::Other => "other",
        }
    }

    /// As a sentence names it.
    pub(crate) fn phrase(self) -> &'static str {
        match self {
            Subject::Mount => "the mount",
            Subject::Plain => "the plain directory",
            Subject::Memory => "the memory floor",
            Subject::File => "the pass-to-file floor",
            Subject::Raw => "the raw flush",
            Subject::Other => "the other filesystem",
        }
    }
}
