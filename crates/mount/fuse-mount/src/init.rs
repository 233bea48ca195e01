//! The FUSE_INIT negotiation, which fixes the capabilities and limits of a connection.
//!
//! The process that mounts answers FUSE_INIT, but another process, possibly of a newer release, may serve the mount.
//! So the result is a plain value that is passed to each engine, and the engine must follow it.
//!
//! | not negotiated | because |
//! |---|---|
//! | AUTO_INVAL_DATA, on exclusive mounts | it drops a file's cached pages after each write |
//! | EXPLICIT_INVAL_DATA | without it, an unexpected file size still drops the cached pages, which costs nothing |
//! | WRITEBACK_CACHE | the kernel would own size and mtime, and accept writes for which no space is reserved |
//! | ATOMIC_O_TRUNC | without it, O_TRUNC arrives as an ordinary truncate request |
//! | NO_OPEN_SUPPORT, NO_OPENDIR_SUPPORT | the engine needs open requests to count open files |
//! | PASSTHROUGH, without a file cache | the mount would count as a stacked filesystem, and release 0.1 could not take it over |
//! | SECURITY_CTX, CREATE_SUPP_GROUP | the engine does not use the data that they add to requests |
//! | SPLICE_*, OVER_IO_URING | see the experiments in docs/design/takeover.md |

use std::io;
use std::os::fd::BorrowedFd;

use rustix::io::Errno;

/// The maximum size of a WRITE or READ request. It equals the extent size, so that each request of a large sequential
/// write fills one extent.
pub const TRANSFER_MAX: u32 = types::EXTENT_MAX as u32;

/// Background requests that the kernel may have in flight: read-ahead, asynchronous direct I/O, write-back of mapped
/// pages. The kernel's own default of 12 starves a deep queue. The engine [raises it](crate::BackgroundControl) while
/// many reads wait.
pub const BACKGROUND_MAX: u16 = 64;

/// The number of background requests at which the kernel considers the mount congested.
pub const CONGESTED_FROM: u16 = BACKGROUND_MAX / 4 * 3;

/// The flags with their names in linux/fuse.h. Bits above 31 are sent in the separate `flags2` field.
const FLAGS: &[(u64, &str)] = &[
    (ASYNC_READ, "ASYNC_READ"),
    (POSIX_LOCKS, "POSIX_LOCKS"),
    (EXPORT_SUPPORT, "EXPORT_SUPPORT"),
    (BIG_WRITES, "BIG_WRITES"),
    (DONT_MASK, "DONT_MASK"),
    (FLOCK_LOCKS, "FLOCK_LOCKS"),
    (AUTO_INVAL_DATA, "AUTO_INVAL_DATA"),
    (DO_READDIRPLUS, "DO_READDIRPLUS"),
    (READDIRPLUS_AUTO, "READDIRPLUS_AUTO"),
    (ASYNC_DIO, "ASYNC_DIO"),
    (PARALLEL_DIROPS, "PARALLEL_DIROPS"),
    (POSIX_ACL, "POSIX_ACL"),
    (ABORT_ERROR, "ABORT_ERROR"),
    (MAX_PAGES, "MAX_PAGES"),
    (CACHE_SYMLINKS, "CACHE_SYMLINKS"),
    (HANDLE_KILLPRIV_V2, "HANDLE_KILLPRIV_V2"),
    (SETXATTR_EXT, "SETXATTR_EXT"),
    (INIT_EXT, "INIT_EXT"),
    (HAS_EXPIRE_ONLY, "HAS_EXPIRE_ONLY"),
    (DIRECT_IO_ALLOW_MMAP, "DIRECT_IO_ALLOW_MMAP"),
    (PASSTHROUGH, "PASSTHROUGH"),
    (HAS_RESEND, "HAS_RESEND"),
    (ALLOW_IDMAP, "ALLOW_IDMAP"),
];
/// Allows several reads of one file in flight.
const ASYNC_READ: u64 = 1 << 0;
const POSIX_LOCKS: u64 = 1 << 1;
/// Allows NFS export. This is safe because inode numbers are never reused: the node ID is the inode number, and the
/// generation is 0.
const EXPORT_SUPPORT: u64 = 1 << 4;
/// Together with MAX_PAGES, allows requests of 1 MiB, the size of an extent.
const BIG_WRITES: u64 = 1 << 5;
/// The kernel does not apply the umask, so that a directory's default ACL can replace it.
const DONT_MASK: u64 = 1 << 6;
const FLOCK_LOCKS: u64 = 1 << 10;
/// Before a cached read, the kernel checks that the file's attributes have not expired, and it drops the cached pages
/// if the mtime has changed. Among the negotiated flags, this also marks a shared mount that may cache pages. An
/// engine of release 0.1 refuses such a mount.
const AUTO_INVAL_DATA: u64 = 1 << 12;
/// Together with READDIRPLUS_AUTO, lets `ls -l` work without a lookup for each name.
const DO_READDIRPLUS: u64 = 1 << 13;
const READDIRPLUS_AUTO: u64 = 1 << 14;
/// Without this flag, io_submit(2) would wait for each write.
const ASYNC_DIO: u64 = 1 << 15;
/// Allows several requests for one directory in flight.
const PARALLEL_DIROPS: u64 = 1 << 18;
/// The kernel checks permissions against the stored POSIX ACLs.
const POSIX_ACL: u64 = 1 << 20;
/// Reading the device returns different errors after an abort and after an unmount.
const ABORT_ERROR: u64 = 1 << 21;
const MAX_PAGES: u64 = 1 << 22;
const CACHE_SYMLINKS: u64 = 1 << 23;
/// The kernel flags the requests that must clear set-ID bits, and does not query `security.capability` before each
/// write. Without it, before Linux 5.11, the kernel clears the bits itself by changing the mode.
const HANDLE_KILLPRIV_V2: u64 = 1 << 28;
/// A request that sets an ACL says whether the caller is in the file's group, which decides whether the set-group-ID
/// bit is cleared.
const SETXATTR_EXT: u64 = 1 << 29;
const INIT_EXT: u64 = 1 << 30;
const HAS_EXPIRE_ONLY: u64 = 1 << 35;
/// Allows mmap(2) of files that are opened with O_DIRECT.
const DIRECT_IO_ALLOW_MMAP: u64 = 1 << 36;
/// The reply to an open may name a local backing file, which the kernel then reads directly.
const PASSTHROUGH: u64 = 1 << 37;
const HAS_RESEND: u64 = 1 << 39;
/// Id-mapped mounts, for pods with user namespaces.
const ALLOW_IDMAP: u64 = 1 << 40;
/// The kernel passes on sync(2) and syncfs(2), if the server has `CAP_SYS_ADMIN`. The flag is sent but not recorded
/// as negotiated: an engine of release 0.3 serves the request, and would refuse a mount with an unknown flag.
const HAS_SYNCFS: u64 = 1 << 44;

/// Not a flag of the kernel: the mount has a sync file. An engine of release 0.4 would not serve that file, which would block
/// every sync(2) of the node. It refuses a mount with this flag.
const SYNC_FILE: u64 = 1 << 63;

/// The flags that are required for correct behavior. A kernel that lacks one of them is refused.
pub const NEEDED: u64 = BIG_WRITES | DONT_MASK | MAX_PAGES | POSIX_ACL;

/// The optional flags, which are enabled if the kernel offers them.
pub const WANTED: u64 = ASYNC_READ
    | ASYNC_DIO
    | PARALLEL_DIROPS
    | DO_READDIRPLUS
    | READDIRPLUS_AUTO
    | CACHE_SYMLINKS
    | EXPORT_SUPPORT
    | HANDLE_KILLPRIV_V2
    | DIRECT_IO_ALLOW_MMAP
    | ABORT_ERROR;

/// More optional flags, which change the format or content of requests.
const WANTED_BY_US: u64 = SETXATTR_EXT | ALLOW_IDMAP;

/// The flags of an exclusive mount.
const EXCLUSIVE: u64 = NEEDED | WANTED | WANTED_BY_US | INIT_EXT;

/// Makes the kernel forward file locks to the engine, which cannot be changed after FUSE_INIT. Shared mounts need
/// this, because the kernel's own locks are local to one mount. Exclusive mounts use the kernel's locks, which are
/// correct there and survive an engine restart.
const LOCKS: u64 = POSIX_LOCKS | FLOCK_LOCKS;

/// The flags of a shared mount. Shared mounts created by release 0.1 lack AUTO_INVAL_DATA, shared mappings and
/// READDIRPLUS.
const SHARED: u64 = EXCLUSIVE | LOCKS | AUTO_INVAL_DATA;

/// All flags that can be negotiated.
const KNOWN: u64 = EXCLUSIVE | SHARED | PASSTHROUGH | SYNC_FILE;

/// Formats flags as names separated by `|`. Unknown flags are shown as a hexadecimal number.
pub fn names_of(flags: u64) -> String {
    let mut names: Vec<String> =
        FLAGS.iter().filter(|(flag, _)| flags & flag != 0).map(|(_, name)| (*name).to_string()).collect();
    let unnamed = FLAGS.iter().fold(flags, |rest, (flag, _)| rest & !flag);
    if unnamed != 0 {
        names.push(format!("{unnamed:#x}"));
    }
    names.join(" | ")
}

/// The supported version of the FUSE protocol, see fuse(4).
const MAJOR: u32 = 7;
const MINOR: u32 = 40;
/// The minor version of Linux 5.10. Older kernels lack system calls that a failover needs, such as close_range(2).
const MINOR_MIN: u32 = 32;
/// The minor version of Linux 6.18.
const MINOR_6_18: u32 = 45;
/// The inode number of the initial user namespace, which is the same on every Linux system.
const INITIAL_USER_NAMESPACE: u64 = 0xEFFF_FFFD;
const OPCODE_INIT: u32 = 26;
const IN_HEADER: usize = 40;
#[cfg(test)]
const INIT_IN: usize = 64;
const OUT_HEADER: usize = 16;
const INIT_OUT: usize = 64;
const PAGE: u32 = 4096;

/// The mount options that affect the negotiation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Features {
    /// Whether other mounts may change the volume too.
    pub is_shared: bool,
    /// Whether to enable passthrough if the kernel supports it.
    pub passthrough: bool,
}

/// The result of the FUSE_INIT negotiation, valid for the lifetime of the mount.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NegotiatedInit {
    /// The kernel's minor version of protocol 7.
    pub minor: u32,
    /// The maximum read-ahead of the kernel in bytes.
    pub max_readahead: u32,
    /// The flags that the kernel offered.
    pub offered: u64,
    /// The flags that were negotiated.
    pub flags: u64,
    /// The maximum size of a WRITE request in bytes.
    pub max_write: u32,
}

/// Why the negotiation failed.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The device could not be read or written.
    #[error("the FUSE device could not be {0}")]
    Device(&'static str, #[source] io::Error),
    /// The first request is not FUSE_INIT.
    #[error("the kernel's first request is not FUSE_INIT")]
    NotInit,
    /// The major version of the protocol is not 7.
    #[error("unsupported FUSE protocol version {0}.{1} in the kernel (version 7 is required)")]
    Version(u32, u32),
    /// The kernel is too old: it lacks flags that are needed.
    #[error("the kernel's FUSE lacks {}; use Linux 5.10 or later", names_of(*.0))]
    Lacks(u64),
    /// The kernel has the needed flags, but its minor version is too low.
    #[error("the kernel is too old (FUSE protocol 7.{0}); use Linux 5.10 or later")]
    TooOld(u32),
}

/// Reads the kernel's FUSE_INIT from the device of a new mount, and answers it.
///
/// Blocks until the request arrives, which is immediate on a new mount. The device is then ready to be served.
pub fn shake_hands(device: BorrowedFd<'_>) -> Result<NegotiatedInit, InitError> {
    shake_hands_as(device, Features::default())
}

/// As [`shake_hands`], with these features.
pub fn shake_hands_as(device: BorrowedFd<'_>, features: Features) -> Result<NegotiatedInit, InitError> {
    negotiate(device, |offer| offer.agree(features))
}

/// As [`shake_hands`], for the connection of a sync file. Its requests must not wait for each other.
pub(crate) fn shake_hands_for_sync_file(device: BorrowedFd<'_>) -> Result<NegotiatedInit, InitError> {
    negotiate(device, |offer| {
        let flags = offer.flags & (ASYNC_READ | ASYNC_DIO | BIG_WRITES);
        Ok(NegotiatedInit { flags, max_write: crate::SYNC_WRITE_MAX, ..offer.agree(Features::default())? })
    })
}

fn negotiate(
    device: BorrowedFd<'_>,
    agree: impl FnOnce(Offer) -> Result<NegotiatedInit, InitError>,
) -> Result<NegotiatedInit, InitError> {
    // The kernel refuses reads into a smaller buffer.
    let mut buffer = vec![0; 8192];
    let length = loop {
        match rustix::io::read(device, &mut buffer) {
            Ok(length) => break length,
            Err(Errno::INTR | Errno::AGAIN | Errno::NOENT) => {}
            Err(error) => return Err(InitError::Device("read", error.into())),
        }
    };
    let (unique, offer) = Offer::read(&buffer[..length])?;
    let agreed = agree(offer)?;
    rustix::io::write(device, &agreed.answer(unique))
        .map_err(|error| InitError::Device("written", error.into()))?;
    Ok(agreed)
}

/// The fields of a FUSE_INIT request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Offer {
    minor: u32,
    max_readahead: u32,
    flags: u64,
}

impl Offer {
    /// Parses a FUSE_INIT request, and returns its request ID (`unique`) and the kernel's offer.
    fn read(request: &[u8]) -> Result<(u64, Offer), InitError> {
        let word = |at: usize| {
            request.get(at..at + 4).and_then(|w| w.try_into().ok()).map(u32::from_ne_bytes).unwrap_or(0)
        };
        if request.len() < IN_HEADER + 16 || word(4) != OPCODE_INIT {
            return Err(InitError::NotInit);
        }
        let unique = u64::from_ne_bytes(request[8..16].try_into().map_err(|_| InitError::NotInit)?);
        let (major, minor) = (word(IN_HEADER), word(IN_HEADER + 4));
        if major != MAJOR {
            return Err(InitError::Version(major, minor));
        }
        let mut flags = u64::from(word(IN_HEADER + 12));
        if flags & INIT_EXT != 0 {
            flags |= u64::from(word(IN_HEADER + 16)) << 32;
        }
        Ok((unique, Offer { minor, max_readahead: word(IN_HEADER + 8), flags }))
    }

    fn agree(self, Features { is_shared, passthrough }: Features) -> Result<NegotiatedInit, InitError> {
        let (needed, wanted) = if is_shared { (NEEDED | LOCKS, SHARED) } else { (NEEDED, EXCLUSIVE) };
        let wanted = if passthrough { wanted | PASSTHROUGH } else { wanted };
        let lacking = needed & !self.flags;
        if lacking != 0 {
            return Err(InitError::Lacks(lacking));
        }
        // A distribution may have backported newer flags without raising the version.
        if self.minor < MINOR_MIN && self.flags & HANDLE_KILLPRIV_V2 == 0 {
            return Err(InitError::TooOld(self.minor));
        }
        Ok(NegotiatedInit {
            minor: self.minor,
            max_readahead: self.max_readahead,
            offered: self.flags,
            flags: wanted & self.flags,
            max_write: TRANSFER_MAX,
        })
    }
}

impl NegotiatedInit {
    /// Whether this release can serve the mount: it supports all negotiated flags, and they include all required
    /// flags. Another release may have negotiated them.
    pub fn is_known(&self) -> bool {
        self.flags & NEEDED == NEEDED && self.flags & !KNOWN == 0
    }

    /// Whether the mount is shared: other mounts change the volume too.
    pub fn is_shared(&self) -> bool {
        self.flags & LOCKS == LOCKS
    }

    /// Whether a shared mount may cache pages under leases. A mount created by release 0.1 may not.
    pub fn leases_pages(&self) -> bool {
        self.flags & AUTO_INVAL_DATA != 0
    }

    /// Whether opens may be answered with backing files (FUSE_PASSTHROUGH, Linux 6.9).
    pub fn passes_through(&self) -> bool {
        self.flags & PASSTHROUGH != 0
    }

    /// Whether a file that is opened with `FOPEN_DIRECT_IO` can both be mapped and be written in parallel (Linux 6.9).
    /// From 6.6 to 6.8, allowing mappings turns parallel writes off, and earlier kernels refuse shared mappings.
    pub fn writes_in_parallel(&self) -> bool {
        self.minor >= 40 && self.flags & DIRECT_IO_ALLOW_MMAP != 0
    }

    /// Whether the kernel can resend requests that a dead process had read (FUSE_NOTIFY_RESEND, Linux 6.9).
    pub fn resends(&self) -> bool {
        self.offered & HAS_RESEND != 0
    }

    /// Whether the kernel can resend requests safely. Unfixed kernels have a use-after-free when they resend a
    /// request whose caller has received a signal.
    pub fn resends_soundly(&self) -> bool {
        let release = std::fs::read_to_string("/proc/sys/kernel/osrelease");
        self.resends() && release.is_ok_and(|release| resends_soundly(&release))
    }

    /// Whether the kernel can expire a dentry without unmounting what is mounted below it (FUSE_EXPIRE_ONLY, Linux 6.5).
    pub fn expires(&self) -> bool {
        self.offered & HAS_EXPIRE_ONLY != 0
    }

    /// Whether the kernel can drop the unused dentries of an inode by its number (FUSE_NOTIFY_PRUNE, Linux 6.18).
    pub fn prunes(&self) -> bool {
        self.minor >= MINOR_6_18
    }

    /// Whether SETXATTR of an access control list says if the caller is in the file's group (FUSE_SETXATTR_EXT, Linux 5.13).
    pub fn tells_groups(&self) -> bool {
        self.flags & SETXATTR_EXT != 0
    }

    /// Whether the kernel sends FUSE_SYNCFS for a mount that root has made: with FUSE_HAS_SYNCFS unless that was in a user namespace,
    /// and from Linux 6.18 on if the mount `has_block_device`.
    pub fn passes_sync(&self, has_block_device: bool) -> bool {
        let is_trusted = || {
            rustix::fs::stat("/proc/self/ns/user")
                .map_or(true, |found| found.st_ino == INITIAL_USER_NAMESPACE)
        };
        has_block_device && self.minor >= MINOR_6_18 || self.offered & HAS_SYNCFS != 0 && is_trusted()
    }

    /// Records whether the mount has a sync file.
    #[must_use]
    pub fn with_sync_file(self, has_one: bool) -> NegotiatedInit {
        NegotiatedInit { flags: if has_one { self.flags | SYNC_FILE } else { self.flags }, ..self }
    }

    /// Whether the mount has a sync file.
    pub fn has_sync_file(&self) -> bool {
        self.flags & SYNC_FILE != 0
    }

    /// Encodes the reply to FUSE_INIT: a `fuse_out_header` and a `fuse_init_out`.
    fn answer(&self, unique: u64) -> Vec<u8> {
        let mut reply = Vec::with_capacity(OUT_HEADER + INIT_OUT);
        push(&mut reply, &[(OUT_HEADER + INIT_OUT) as u32, 0]);
        reply.extend_from_slice(&unique.to_ne_bytes());

        push(&mut reply, &[MAJOR, MINOR, self.max_readahead, self.flags as u32]);
        reply.extend_from_slice(&BACKGROUND_MAX.to_ne_bytes());
        reply.extend_from_slice(&CONGESTED_FROM.to_ne_bytes());
        push(&mut reply, &[self.max_write, 1]); // The timestamp granularity is 1 ns.
        let pages = self.max_write.max(self.max_readahead).div_ceil(PAGE) as u16;
        reply.extend_from_slice(&pages.to_ne_bytes());
        reply.extend_from_slice(&[0; 2]);
        let flags = self.flags | (self.offered & HAS_SYNCFS);
        // A stack depth of 1 allows backing files on ordinary filesystems, and one overlay on top of the mount.
        push(&mut reply, &[(flags >> 32) as u32, self.passes_through().into()]);
        reply.resize(OUT_HEADER + INIT_OUT, 0);
        reply
    }
}

/// Whether the kernel with this release string has the fix for the use-after-free on resend. A backport under an
/// older version number is not recognized.
fn resends_soundly(release: &str) -> bool {
    let mut numbers =
        release.split(|c: char| !c.is_ascii_digit()).map_while(|number| number.parse::<u32>().ok());
    let mut next = || numbers.next().unwrap_or(0);
    match (next(), next(), next()) {
        (6, 12, patch) => patch >= 96,
        (6, 18, patch) => patch >= 39,
        (7, 1, patch) => patch >= 4,
        (major, minor, _) => (major, minor) >= (7, 2),
    }
}

fn push(bytes: &mut Vec<u8>, words: &[u32]) {
    bytes.extend(words.iter().flat_map(|word| word.to_ne_bytes()));
}

#[cfg(test)]
mod tests {
    use super::{
        AUTO_INVAL_DATA, EXCLUSIVE, Features, IN_HEADER, INIT_EXT, INIT_IN, InitError, KNOWN, LOCKS, MAJOR,
        NEEDED, NegotiatedInit, OPCODE_INIT, Offer, PASSTHROUGH, SHARED, WANTED, names_of, push,
        resends_soundly,
    };

    const FULL: NegotiatedInit = NegotiatedInit {
        minor: 45,
        max_readahead: 128 << 10,
        offered: u64::MAX,
        flags: EXCLUSIVE,
        max_write: 1 << 20,
    };

    /// Builds a FUSE_INIT request that offers exactly the parameters in `agreed`.
    fn request(agreed: &NegotiatedInit) -> Vec<u8> {
        let mut request = Vec::new();
        push(&mut request, &[(IN_HEADER + INIT_IN) as u32, OPCODE_INIT, 1, 0]);
        request.resize(IN_HEADER, 0);
        let (low, high) = (agreed.flags as u32, (agreed.flags >> 32) as u32);
        push(&mut request, &[MAJOR, agreed.minor, agreed.max_readahead, low, high]);
        request.resize(IN_HEADER + INIT_IN, 0);
        request
    }

    #[test]
    fn what_the_kernel_offers_and_we_know_is_agreed() {
        let (unique, offer) = Offer::read(&request(&FULL)).expect("a FUSE_INIT");
        assert_eq!(unique, 1);
        let again = offer.agree(Features::default()).expect("the same");
        assert_eq!(again, NegotiatedInit { offered: FULL.flags, ..FULL });
        assert!(again.is_known() && again.tells_groups());
        let all = Offer { flags: u64::MAX, ..offer };
        let more = all.agree(Features::default()).expect("the same");
        assert_eq!((more.flags, more.is_shared()), (EXCLUSIVE, false));
        let shared = all.agree(Features { is_shared: true, passthrough: false }).expect("the same");
        assert_eq!((shared.flags, shared.is_shared(), shared.is_known()), (SHARED, true, true));
        let without = Offer { flags: !LOCKS, ..offer }
            .agree(Features { is_shared: true, passthrough: false })
            .expect_err("no locks")
            .to_string();
        assert!(without.contains("lacks POSIX_LOCKS | FLOCK_LOCKS;"), "{without}");
        let older = NegotiatedInit { flags: NEEDED | WANTED | INIT_EXT, ..FULL };
        assert!(older.is_known() && !older.tells_groups(), "a mount that an older program began");
        assert!(!NegotiatedInit { flags: KNOWN | 1 << 60, ..FULL }.is_known());
    }

    #[test]
    fn passthrough_is_agreed_only_if_both_sides_want_it() {
        let agreed = |flags, passthrough| {
            let offer = Offer { minor: 40, max_readahead: 0, flags };
            let agreed = offer.agree(Features { is_shared: false, passthrough }).expect("it is optional");
            assert!(agreed.is_known());
            (agreed.passes_through(), agreed.answer(1)[52..56] == 1_u32.to_ne_bytes())
        };
        assert_eq!(agreed(u64::MAX, true), (true, true));
        assert_eq!(agreed(u64::MAX, false), (false, false));
        assert_eq!(agreed(!PASSTHROUGH, true), (false, false));
    }

    #[test]
    fn syncfs_is_requested_where_it_is_offered_and_older_engines_can_take_over() {
        for is_shared in [false, true] {
            let [with, without] = [u64::MAX, !(1 << 44)].map(|flags| {
                let offer = Offer { minor: 47, max_readahead: 0, flags };
                offer.agree(Features { is_shared, passthrough: false }).expect("it is optional")
            });
            let high = |agreed: NegotiatedInit| {
                u32::from_ne_bytes(agreed.answer(1)[48..52].try_into().expect("four bytes"))
            };
            assert_eq!(high(with), high(without) + (1 << 12));
            assert_eq!(with.flags, without.flags);
        }
    }

    #[test]
    fn only_a_shared_mount_drops_pages_when_the_mtime_changes() {
        let drops = |flags| {
            let reply = NegotiatedInit { flags, ..FULL }.answer(1);
            let sent = u32::from_ne_bytes(reply[28..32].try_into().expect("four bytes"));
            u64::from(sent) & AUTO_INVAL_DATA != 0
        };
        assert_eq!((drops(SHARED), drops(EXCLUSIVE)), (true, false));
    }

    #[test]
    fn an_old_or_strange_kernel_is_refused_in_words() {
        let offer = Offer { minor: 31, max_readahead: 0, flags: !(1 << 20) };
        let refusal = offer.agree(Features::default()).expect_err("no ACLs").to_string();
        assert!(refusal.contains("lacks POSIX_ACL;"), "{refusal}");
        let mut bytes = request(&FULL);
        bytes[40] = 8;
        assert!(matches!(Offer::read(&bytes), Err(InitError::Version(8, 45))));
        bytes[4] = OPCODE_INIT as u8 + 1;
        assert!(matches!(Offer::read(&bytes), Err(InitError::NotInit)));
        for length in 0..56 {
            assert!(matches!(Offer::read(&request(&FULL)[..length]), Err(InitError::NotInit)), "{length}");
        }
    }

    #[test]
    fn linux_5_10_is_the_oldest_kernel() {
        // Both kernels offer the flags up to FUSE_EXPLICIT_INVAL_DATA.
        let offer = |minor| Offer { minor, max_readahead: 128 << 10, flags: (1 << 26) - 1 };
        for is_shared in [false, true] {
            let features = Features { is_shared, passthrough: true };
            let agreed = offer(32).agree(features).expect("Linux 5.10");
            assert!(agreed.is_known() && !agreed.passes_through());
            assert_eq!(agreed.is_shared(), is_shared);
            assert!(matches!(offer(31).agree(features), Err(InitError::TooOld(31))), "Linux 5.4");
            assert!(Offer { flags: u64::MAX, ..offer(31) }.agree(features).is_ok(), "backported flags");
        }
    }

    #[test]
    fn high_flags_count_only_where_they_are_sent() {
        let old = NegotiatedInit { flags: FULL.flags & !INIT_EXT, ..FULL };
        let (_, offer) = Offer::read(&request(&old)).expect("a FUSE_INIT");
        assert_eq!(offer.flags >> 32, 0);
    }

    #[test]
    fn kernels_that_resend_soundly_are_known_by_their_release() {
        for sound in ["6.12.96+deb13-amd64", "6.18.39", "6.18.44-fc", "7.1.4-arch1-1", "7.2.0-rc1", "8.0"] {
            assert!(resends_soundly(sound), "{sound}");
        }
        for unsound in
            ["6.9.1", "6.12.95", "6.14.0-37-generic", "6.18.38", "6.19.11", "7.0.9", "7.1.3", "odd", ""]
        {
            assert!(!resends_soundly(unsound), "{unsound}");
        }
    }

    #[test]
    fn flags_have_names() {
        assert_eq!(names_of(1 << 5 | 1 << 39 | 1 << 60), "BIG_WRITES | HAS_RESEND | 0x1000000000000000");
    }
}
