//! The error codes of the protocol (RFC 8881, section 15.1).

/// The outcome of an operation.
pub type Result<T = ()> = core::result::Result<T, Status>;

macro_rules! statuses {
    ($($variant:ident = $code:literal, $name:literal;)*) => {
        /// An `nfsstat4` other than `NFS4_OK`.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(u32)]
        pub enum Status {
            $(#[doc = concat!("`NFS4ERR_", $name, "`.")] $variant = $code,)*
        }

        impl Status {
            /// The error with this number, if this server uses it.
            pub fn from_code(code: u32) -> Option<Status> {
                match code {
                    $($code => Some(Status::$variant),)*
                    _ => None,
                }
            }

            /// The name in the RFC, without `NFS4ERR_`.
            pub fn name(self) -> &'static str {
                match self {
                    $(Status::$variant => $name,)*
                }
            }
        }
    };
}

statuses! {
    Perm = 1, "PERM";
    NoEnt = 2, "NOENT";
    Io = 5, "IO";
    NxIo = 6, "NXIO";
    Access = 13, "ACCESS";
    Exist = 17, "EXIST";
    XDev = 18, "XDEV";
    NotDir = 20, "NOTDIR";
    IsDir = 21, "ISDIR";
    Inval = 22, "INVAL";
    FBig = 27, "FBIG";
    NoSpc = 28, "NOSPC";
    RoFs = 30, "ROFS";
    MLink = 31, "MLINK";
    NameTooLong = 63, "NAMETOOLONG";
    NotEmpty = 66, "NOTEMPTY";
    DQuot = 69, "DQUOT";
    Stale = 70, "STALE";
    BadHandle = 10001, "BADHANDLE";
    BadCookie = 10003, "BAD_COOKIE";
    NotSupp = 10004, "NOTSUPP";
    TooSmall = 10005, "TOOSMALL";
    BadType = 10007, "BADTYPE";
    Delay = 10008, "DELAY";
    Same = 10009, "SAME";
    Denied = 10010, "DENIED";
    Locked = 10012, "LOCKED";
    Grace = 10013, "GRACE";
    ShareDenied = 10015, "SHARE_DENIED";
    ClidInUse = 10017, "CLID_INUSE";
    NoFileHandle = 10020, "NOFILEHANDLE";
    MinorVersMismatch = 10021, "MINOR_VERS_MISMATCH";
    StaleClientId = 10022, "STALE_CLIENTID";
    OldStateId = 10024, "OLD_STATEID";
    BadStateId = 10025, "BAD_STATEID";
    NotSame = 10027, "NOT_SAME";
    Symlink = 10029, "SYMLINK";
    AttrNotSupp = 10032, "ATTRNOTSUPP";
    NoGrace = 10033, "NO_GRACE";
    ReclaimBad = 10034, "RECLAIM_BAD";
    ReclaimConflict = 10035, "RECLAIM_CONFLICT";
    BadXdr = 10036, "BADXDR";
    LocksHeld = 10037, "LOCKS_HELD";
    OpenMode = 10038, "OPENMODE";
    BadOwner = 10039, "BADOWNER";
    BadName = 10041, "BADNAME";
    BadRange = 10042, "BAD_RANGE";
    OpIllegal = 10044, "OP_ILLEGAL";
    BadIoMode = 10049, "BADIOMODE";
    BadSession = 10052, "BADSESSION";
    BadSlot = 10053, "BADSLOT";
    CompleteAlready = 10054, "COMPLETE_ALREADY";
    ConnNotBoundToSession = 10055, "CONN_NOT_BOUND_TO_SESSION";
    LayoutUnavailable = 10059, "LAYOUTUNAVAILABLE";
    UnknownLayoutType = 10062, "UNKNOWN_LAYOUTTYPE";
    SeqMisordered = 10063, "SEQ_MISORDERED";
    SequencePos = 10064, "SEQUENCE_POS";
    ReqTooBig = 10065, "REQ_TOO_BIG";
    RepTooBig = 10066, "REP_TOO_BIG";
    RepTooBigToCache = 10067, "REP_TOO_BIG_TO_CACHE";
    RetryUncachedRep = 10068, "RETRY_UNCACHED_REP";
    TooManyOps = 10070, "TOO_MANY_OPS";
    OpNotInSession = 10071, "OP_NOT_IN_SESSION";
    ClientIdBusy = 10074, "CLIENTID_BUSY";
    SeqFalseRetry = 10076, "SEQ_FALSE_RETRY";
    EncrAlgUnsupp = 10079, "ENCR_ALG_UNSUPP";
    NotOnlyOp = 10081, "NOT_ONLY_OP";
    WrongType = 10083, "WRONG_TYPE";
}
