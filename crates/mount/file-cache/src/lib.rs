//! Local copies of the large files of read-only volumes, which the kernel reads without the engine (FUSE passthrough).
//!
//! A [`CachedMount`] wraps the filesystem of a mount. When an application has read most of a file, the file is copied to the node's
//! disk, and later opens are answered with that copy. One [`FileCache`] bounds the copies of all mounts of an engine.
//!
//! A copy is a file without a name, to which only the mount's connection refers. It therefore survives a failover, and disappears
//! with the mount.
//!
//! | module | has |
//! |---|---|
//! | `mount` | the wrapper of a filesystem |
//! | `files` | the open files and the copies of a mount, and which kind of open the kernel accepts next |
//! | `table` | the same in memory that outlives the engine |
//! | `fill` | making and verifying a copy |
//! | `space` | the size limit, the free space of the disk, and eviction |
//! | `kernel` | the registration of copies with the kernel |

mod files;
mod fill;
mod kernel;
mod mount;
mod space;
mod table;
#[cfg(test)]
mod tests;

pub use files::FileCacheStats;
pub use kernel::Kernel;
pub use mount::CachedMount;
pub use space::FileCache;
