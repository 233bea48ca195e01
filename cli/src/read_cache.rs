//! The read cache of `up` and of a gateway: where it lies, and its memory.
//!
//! Nothing here touches the cache's own disk, which may hang. `extent-cache` does that in the background.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};

use budget::MemoryPlan;
use client::Memory;
use extent_cache::{Config, ExtentCache};
use uuid::Uuid;

use crate::args::ReadCacheArgs;

/// The cache's subdirectory. That of a gateway also has the gateway's name.
pub(crate) const NAME: &str = "read-cache";

/// The file in a data directory that has the path of a cache which lies elsewhere.
const LAST: &str = "read-cache.last";

/// With this ratio, the index has room for a cache full of the smallest files that have extents.
const BYTES_PER_INDEX_BYTE: u64 = 32;

/// What a process needs to open its cache.
pub(crate) struct Setup<'a> {
    pub args: &'a ReadCacheArgs,
    /// The data directory, if the process has one of its own.
    pub data: Option<&'a Path>,
    /// The name of the cache's subdirectory.
    pub name: &'a str,
    pub cluster: Uuid,
    /// The disks are in this process, so only data from the bucket is worth caching.
    pub is_bucket_only: bool,
}

impl Setup<'_> {
    /// Opens the cache if there is one, and divides the rest of the memory among the volumes. Frees the space of a cache that is
    /// no longer used.
    pub(crate) fn open(&self) -> (Option<ExtentCache>, Memory) {
        let plan = budget::sizing().plan;
        let (dir, unused) = self.directories();
        unused.into_iter().for_each(|unused| extent_cache::remove(unused, dir.clone()));
        let Some(config) = dir.map(|dir| self.config(dir, plan)) else { return (None, Memory::new(plan)) };
        let reserved = config.index_bytes + config.queue_bytes;
        match ExtentCache::open(config) {
            Ok(cache) => (Some(cache), Memory::new(plan.reserving(reserved))),
            Err(error) => {
                tracing::warn!(%error, "cannot start the read cache; continuing without it");
                (None, Memory::new(plan))
            }
        }
    }

    fn config(&self, dir: PathBuf, plan: MemoryPlan) -> Config {
        let size = self.args.bytes();
        Config {
            index_bytes: (size / BYTES_PER_INDEX_BYTE).min(plan.cache_index()),
            queue_bytes: plan.cache_queue().min(size),
            is_bucket_only: self.is_bucket_only,
            ..Config::new(dir, size, self.cluster.into_bytes())
        }
    }

    /// The cache's directory, and those that earlier runs may have used instead.
    fn directories(&self) -> (Option<PathBuf>, Vec<PathBuf>) {
        let within = |parent: &Path| std::path::absolute(parent.join(self.name)).ok();
        let (given, default) =
            (self.args.read_cache_dir.as_deref().and_then(within), self.data.and_then(within));
        let dir = given.clone().or_else(|| default.clone()).filter(|_| self.args.bytes() > 0);
        let elsewhere = dir.as_deref().filter(|dir| Some(*dir) != default.as_deref());
        let last = self.data.and_then(|data| replace_last(data, elsewhere));
        let mut unused: Vec<PathBuf> = [default, given, last].into_iter().flatten().collect();
        unused.retain(|other| Some(other) != dir.as_ref());
        unused.sort_unstable();
        unused.dedup();
        (dir, unused)
    }
}

/// Records where the cache lies if that is outside the data directory, and returns the previous record.
fn replace_last(data: &Path, dir: Option<&Path>) -> Option<PathBuf> {
    let file = data.join(LAST);
    let last = std::fs::read(&file).ok().map(|bytes| PathBuf::from(OsString::from_vec(bytes)));
    let recorded = match dir {
        _ if dir == last.as_deref() => Ok(()),
        Some(dir) => std::fs::write(&file, dir.as_os_str().as_bytes()),
        None => std::fs::remove_file(&file),
    };
    if let Err(error) = recorded {
        tracing::warn!(%error, ?file, "cannot record where the read cache is; if you move it, delete the old one");
    }
    // A torn record must not name another directory.
    last.filter(|last| last.file_name().is_some_and(|name| name.as_bytes().starts_with(NAME.as_bytes())))
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use types::ByteSize;

    use super::{LAST, NAME, ReadCacheArgs, Setup, Uuid};

    #[test]
    fn a_cache_that_moves_or_is_turned_off_is_deleted() {
        let data = tempfile::tempdir().expect("a directory");
        let start = |size: u64, dir: Option<&str>| {
            let args =
                ReadCacheArgs { read_cache: Some(ByteSize(size)), read_cache_dir: dir.map(Into::into) };
            let (data, cluster) = (Some(data.path()), Uuid::nil());
            Setup { args: &args, data, name: NAME, cluster, is_bucket_only: false }.directories()
        };
        let [own, a, b] = [data.path().join(NAME), "/~a/read-cache".into(), "/~b/read-cache".into()];
        let all = |dirs: &[&PathBuf]| dirs.iter().copied().cloned().collect::<Vec<_>>();
        assert_eq!(start(1, None), (Some(own.clone()), vec![]));
        assert_eq!(start(1, Some("/~a")), (Some(a.clone()), all(&[&own])));
        assert_eq!(start(1, Some("/~a/")), (Some(a.clone()), all(&[&own])));
        assert_eq!(start(1, Some("/~b")), (Some(b.clone()), all(&[&own, &a])));
        assert_eq!(start(0, None), (None, all(&[&own, &b])));
        assert_eq!(start(0, Some("/~a")), (None, all(&[&own, &a])));
        std::fs::write(data.path().join(LAST), "/~a").expect("a torn record");
        assert_eq!(start(0, None), (None, all(&[&own])));
    }
}
