//! The status codes that NFS 3 (RFC 1813, section 2.6) and NFS 4.1 (RFC 8881, section 15.1) have in common.

use gateway::Errno;

macro_rules! statuses {
    ($($name:ident = $code:literal $(for $errno:ident)?,)*) => {
        #[allow(missing_docs)] // named as in RFC 1813
        impl Status {
            $(pub const $name: Status = Status($code);)*

            /// The name without its prefix, for metrics.
            pub fn name(self) -> &'static str {
                match self.0 {
                    $($code => stringify!($name),)*
                    _ => "UNKNOWN",
                }
            }
        }

        impl From<Errno> for Status {
            fn from(errno: Errno) -> Status {
                match errno {
                    $($(Errno::$errno => Status::$name,)?)*
                    _ => Status::IO,
                }
            }
        }
    };
}

/// The outcome of an operation, as it is sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Status(pub u32);

statuses! {
    OK = 0,
    PERM = 1 for EPERM,
    NOENT = 2 for ENOENT,
    IO = 5,
    NXIO = 6 for ENXIO,
    ACCES = 13 for EACCES,
    EXIST = 17 for EEXIST,
    XDEV = 18 for EXDEV,
    NOTDIR = 20 for ENOTDIR,
    ISDIR = 21 for EISDIR,
    INVAL = 22 for EINVAL,
    FBIG = 27 for EFBIG,
    NOSPC = 28 for ENOSPC,
    ROFS = 30 for EROFS,
    MLINK = 31 for EMLINK,
    NAMETOOLONG = 63 for ENAMETOOLONG,
    NOTEMPTY = 66 for ENOTEMPTY,
    DQUOT = 69 for EDQUOT,
    STALE = 70 for ESTALE,
    BADHANDLE = 10001,
    // Only in version 3.
    NOT_SYNC = 10002,
    NOTSUPP = 10004 for EOPNOTSUPP,
    TOOSMALL = 10005,
    BADTYPE = 10007,
    // The client retries later. Version 4 calls it DELAY.
    JUKEBOX = 10008 for EAGAIN,
}
