//! Checkpoints: the objects `checkpoints/SERIES/NUMBER-RANDOM`, which hold a draft or a sealed manifest. The plan's row names the
//! current one. They are not locked, and no reader needs them.

use backup_format::{BackupId, Repository, SeriesId};
use object::{Depth, ObjectError};

use crate::Error;

fn prefix(series: SeriesId) -> String {
    format!("checkpoints/{series}/")
}

/// Uploads a checkpoint of the backup `id`, and returns its name.
pub(super) async fn save(repository: &Repository, id: BackupId, content: &[u8]) -> Result<String, Error> {
    let name = format!("{}{}-{:016x}", prefix(id.series), id.number, one_way::draw());
    repository.store().put(&name, repository.key().seal(&name, content)).await?;
    Ok(name)
}

/// The content of a checkpoint; `None` if it is missing or damaged.
pub(super) async fn load(repository: &Repository, name: &str) -> Result<Option<Vec<u8>>, Error> {
    match repository.store().get(name, None).await {
        Ok(stored) => Ok(repository.key().open(name, stored)),
        Err(ObjectError::NotFound | ObjectError::Unreadable(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Deletes a checkpoint that the row no longer names. If that fails, [`remove_all`] does it.
pub(super) async fn remove(repository: &Repository, name: &str) {
    if let Err(error) = repository.store().purge(name).await {
        tracing::debug!(%error, name, "cannot delete a checkpoint");
    }
}

/// Deletes the checkpoints of a finished backup and of its predecessors. If that fails, the next backup does it.
pub(super) async fn remove_all(repository: &Repository, id: BackupId) {
    let (store, prefix) = (repository.store(), prefix(id.series));
    let number = |name: &str| name.strip_prefix(&prefix)?.split_once('-')?.0.parse::<u64>().ok();
    let removed = async {
        for version in store.list(&prefix, Depth::All).await?.versions {
            if number(&version.name).is_some_and(|number| number <= id.number) {
                store.remove(&version).await?;
            }
        }
        Ok::<(), ObjectError>(())
    };
    if let Err(error) = removed.await {
        tracing::debug!(%error, "cannot delete the checkpoints of a finished backup");
    }
}
