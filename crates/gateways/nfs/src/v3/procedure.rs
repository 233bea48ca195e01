//! The procedures of NFS 3, and what the server must know about each before it decodes the arguments.

use crate::v3::reply_cache::Retention;

macro_rules! procedures {
    ($($variant:ident = $number:literal, $name:literal;)*) => {
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub(crate) enum Procedure {
            $($variant = $number,)*
        }

        impl Procedure {
            pub fn from_number(number: u32) -> Option<Procedure> {
                match number {
                    $($number => Some(Procedure::$variant),)*
                    _ => None,
                }
            }

            pub fn name(self) -> &'static str {
                match self {
                    $(Procedure::$variant => $name,)*
                }
            }
        }
    };
}

procedures! {
    GetAttr = 1, "GETATTR";
    SetAttr = 2, "SETATTR";
    Lookup = 3, "LOOKUP";
    Access = 4, "ACCESS";
    ReadLink = 5, "READLINK";
    Read = 6, "READ";
    Write = 7, "WRITE";
    Create = 8, "CREATE";
    Mkdir = 9, "MKDIR";
    Symlink = 10, "SYMLINK";
    Mknod = 11, "MKNOD";
    Remove = 12, "REMOVE";
    Rmdir = 13, "RMDIR";
    Rename = 14, "RENAME";
    Link = 15, "LINK";
    ReadDir = 16, "READDIR";
    ReadDirPlus = 17, "READDIRPLUS";
    FsStat = 18, "FSSTAT";
    FsInfo = 19, "FSINFO";
    PathConf = 20, "PATHCONF";
    Commit = 21, "COMMIT";
}

impl Procedure {
    /// How long a retransmission must not run; `None` if running it is harmless.
    pub fn retention(self) -> Option<Retention> {
        match self {
            Self::Write => Some(Retention::WhileRunning),
            Self::SetAttr | Self::Rename | Self::Link => Some(Retention::UntilExpiry),
            _ => self.adds_or_removes_file().then_some(Retention::UntilExpiry),
        }
    }

    /// How many optional sets of attributes follow the status of a failed call. `wcc_data` counts as two.
    pub fn attributes_after_failure(self) -> usize {
        match self {
            Self::GetAttr => 0,
            Self::Rename => 4,
            Self::Link => 3,
            Self::SetAttr | Self::Write | Self::Commit => 2,
            _ if self.adds_or_removes_file() => 2,
            _ => 1,
        }
    }

    fn adds_or_removes_file(self) -> bool {
        matches!(self, Self::Create | Self::Mkdir | Self::Symlink | Self::Mknod | Self::Remove | Self::Rmdir)
    }
}
