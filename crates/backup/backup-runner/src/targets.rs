//! Opens a target with the present content of its files, so that replacing one needs no restart.
//!
//! The key is read for each task. A store reads its access keys again by itself, and is reused for its connections until one of its
//! other files changes.

use std::collections::VecDeque;
use std::fs;
use std::num::NonZeroU64;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use backup::upkeep::Upkeep;
use backup_format::{Patience, Progress, Repository};
use clock::SystemClock;
use codec::RecoveryKey;
use object::BackupStore;
use one_way::Site;
use parking_lot::Mutex;
use status::problem::{Code, Problem};
use status::volume_backup::{StoreSpec, TargetSpec};

use crate::meter::Meter;
use crate::problems::of_format;
use crate::runner::Context;

/// The most stores that stay open. It exceeds the number of targets.
const OPEN_MAX: usize = 40;

/// A larger file is not a key.
const KEY_FILE_MAX: u64 = 64 << 10;

/// The bucket with these settings. It reads their files, and sends no request.
///
/// # Errors
/// A setting is invalid, or a file cannot be used.
pub fn store(spec: &StoreSpec) -> Result<Arc<dyn BackupStore>, Problem> {
    limited_store(spec, None)
}

fn limited_store(spec: &StoreSpec, bandwidth: Option<u64>) -> Result<Arc<dyn BackupStore>, Problem> {
    let opened = object_s3::open_limited(spec, bandwidth.and_then(NonZeroU64::new));
    opened.map_err(|error| Problem::new(Code::Invalid, error.to_string()))
}

/// Makes the long work of a command wait through outages of the store, which `progress` then shows.
pub fn patient(repository: Repository, progress: &Progress) -> Repository {
    let patience =
        progress.patience.get_or_init(|| Patience::new(Arc::new(SystemClock::new()), Patience::LONG));
    repository.with_patience(Arc::clone(patience))
}

/// The settings of a store, its bandwidth, and the times and sizes of its files.
type Identity = (StoreSpec, Option<u64>, Vec<Option<(SystemTime, u64)>>);

type OpenStore = (Identity, Arc<dyn BackupStore>);

/// The stores that are open, the most recently used one last.
#[derive(Clone, Default)]
pub(crate) struct Stores(Arc<Mutex<VecDeque<OpenStore>>>);

impl Stores {
    /// The store and the key of a target.
    pub(crate) async fn access(
        &self,
        spec: &TargetSpec,
    ) -> Result<(Arc<dyn BackupStore>, RecoveryKey), Problem> {
        let (stores, spec) = (self.clone(), spec.clone());
        // A file may be on a mount that this very process serves.
        let read = tokio::task::spawn_blocking(move || {
            Ok((stores.reuse_or_open(&spec.store, spec.bandwidth_bytes)?, read_key(&spec.key_file)?))
        });
        read.await.map_err(|error| Problem::new(Code::Unavailable, error.to_string()))?
    }

    fn reuse_or_open(
        &self,
        spec: &StoreSpec,
        bandwidth: Option<u64>,
    ) -> Result<Arc<dyn BackupStore>, Problem> {
        let stamp = |path| fs::metadata(path).ok().and_then(|file| Some((file.modified().ok()?, file.len())));
        let identity =
            (spec.clone(), bandwidth, spec.ca.iter().chain(&spec.proxy_credentials).map(stamp).collect());
        let known =
            self.0.lock().iter().find(|(known, _)| *known == identity).map(|(_, store)| Arc::clone(store));
        let opened = known.map_or_else(|| limited_store(spec, bandwidth), Ok)?;
        let mut open = self.0.lock();
        open.retain(|((other, limit, _), _)| (other, *limit) != (spec, bandwidth));
        if open.len() >= OPEN_MAX {
            open.pop_front();
        }
        open.push_back((identity, Arc::clone(&opened)));
        Ok(opened)
    }

    /// Opens a target, and checks that its key fits.
    pub(crate) async fn open(&self, spec: &TargetSpec, site: &Site) -> Result<Target, Problem> {
        Ok(Target::new(spec, site, self.repository(spec).await?))
    }

    async fn repository(&self, spec: &TargetSpec) -> Result<Repository, Problem> {
        let (store, key) = self.access(spec).await?;
        Repository::open(store, key).await.map_err(of_format)
    }
}

impl Context {
    /// Opens a target for long work, which waits through outages once the target has answered.
    pub(crate) async fn open_patiently(&self, spec: &TargetSpec, meter: &Meter) -> Result<Target, Problem> {
        let repository = self.stores.repository(spec).await?.with_patience(Arc::clone(&meter.patience));
        Ok(Target::new(spec, &self.site, repository))
    }
}

impl Target {
    fn new(spec: &TargetSpec, site: &Site, mut repository: Repository) -> Target {
        let lock = spec.lock_seconds.map(Duration::from_secs);
        if let Some(lock) = lock {
            repository = repository.with_lock(2 * lock, Arc::clone(&site.clock));
        }
        let upkeep = Upkeep::new(repository.clone(), lock, Arc::clone(&site.clock));
        Target { name: spec.name.clone(), is_read_only: spec.read_only, repository, upkeep }
    }
}

/// An open target.
pub(crate) struct Target {
    pub(crate) name: String,
    pub(crate) is_read_only: bool,
    pub(crate) repository: Repository,
    pub(crate) upkeep: Upkeep,
}

fn read_key(path: &Path) -> Result<RecoveryKey, Problem> {
    let unusable = |why: &dyn std::fmt::Display| {
        Problem::new(
            Code::Invalid,
            format!("the backup worker cannot use the key in {}: {why}", path.display()),
        )
    };
    // Reading a FIFO or a device might never end.
    let file = fs::metadata(path).map_err(|error| unusable(&error))?;
    if !file.is_file() || file.len() > KEY_FILE_MAX {
        return Err(unusable(&"it is not a small regular file"));
    }
    let text = user_file::read_key(path).map_err(|error| unusable(&error))?;
    RecoveryKey::new(&text).ok_or_else(|| {
        unusable(&"it has fewer than 32 characters; create one with `holdfast backup create-key`")
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use status::volume_backup::{StoreSpec, TargetSpec};

    use super::Stores;

    #[tokio::test]
    async fn a_replaced_file_takes_effect_with_the_next_task() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |name: &str, text: &str| {
            fs::write(dir.path().join(name), text).expect("written");
            dir.path().join(name)
        };
        let store = StoreSpec {
            bucket: "s3://bucket/prefix".into(),
            endpoint: Some("http://127.0.0.1:9".into()),
            credentials: Some(write("keys", "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\n")),
            proxy: Some("http://127.0.0.1:9".into()),
            proxy_credentials: Some(write("proxy", "user:old")),
            ..StoreSpec::default()
        };
        let spec = TargetSpec { store, key_file: write("key", &"a".repeat(32)), ..TargetSpec::default() };
        let stores = Stores::default();
        let (first, old_key) = stores.access(&spec).await.expect("opened");
        write("key", &"b".repeat(32));
        let (second, new_key) = stores.access(&spec).await.expect("opened");
        assert!(Arc::ptr_eq(&first, &second) && old_key != new_key);
        write("proxy", "user:longer");
        assert!(!Arc::ptr_eq(&first, &stores.access(&spec).await.expect("opened").0));
        write("key", "secret");
        assert!(stores.access(&spec).await.is_err_and(|problem| !problem.message.contains("secret")));
    }
}
