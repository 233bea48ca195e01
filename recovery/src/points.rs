//! Chooses the recovery point for a rebuild or a restore.

use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail};
use bucket::{Recovery, RecoveryError, RecoveryPoint};
use codec::RecoveryKey;
use metadata::{Options, Restored};
use object::ObjectStore;
use status::text::{count, escaped, time};
use tokio::runtime::Runtime;

use crate::Terminal;
use crate::unpack::unpack;

/// The recovery points of a prefix.
pub(crate) struct Points {
    pub(crate) store: Arc<dyn ObjectStore>,
    pub(crate) key: RecoveryKey,
    /// The newest first. There is at least one.
    all: Vec<Recovery>,
}

impl Points {
    /// Reads the roots.
    pub(crate) fn find(
        runtime: &Runtime,
        store: Arc<dyn ObjectStore>,
        key: RecoveryKey,
        terminal: &dyn Terminal,
    ) -> anyhow::Result<Points> {
        let found = runtime.block_on(Recovery::find(Arc::clone(&store), &key));
        let (all, unreadable) = found.with_context(|| format!("cannot rebuild from {}", store.location()))?;
        if unreadable > 0 {
            terminal.note(&format!(
                "warning: {} cannot be opened, and may be newer than the one that is used",
                count(unreadable as u64, "recovery point")
            ));
        }
        Ok(Points { store, key, all })
    }

    /// The same for an installation whose disks are intact.
    pub(crate) fn with_disks(self) -> Points {
        Points { all: self.all.into_iter().map(Recovery::with_disks).collect(), ..self }
    }

    /// The root of the newest point.
    pub(crate) fn newest(&self) -> &RecoveryPoint {
        self.all[0].root()
    }

    /// Builds the metadata of the newest point that is intact, in the directory `data`. A point that the store fails to return may
    /// be readable later, so it is passed over only if `allows_older`.
    pub(crate) fn unpack(
        &self,
        runtime: &Runtime,
        data: &Path,
        options: &Options,
        allows_older: bool,
        terminal: &dyn Terminal,
    ) -> anyhow::Result<(&Recovery, Restored)> {
        for point in &self.all {
            let error = match unpack(runtime, point, data, options, terminal) {
                Ok(restored) => {
                    for name in point.fallbacks() {
                        terminal.note(&format!(
                            "warning: object {} cannot be read; the recovery point is complete without it",
                            escaped(&name)
                        ));
                    }
                    return Ok((point, restored));
                }
                Err(error) => error,
            };
            let when = time(point.root().time);
            match error.downcast_ref() {
                Some(RecoveryError::Unavailable(_)) if !allows_older => bail!(
                    "cannot read the recovery point of {when}: {error}; try again, or add --allow-older to give it up"
                ),
                Some(RecoveryError::Damaged(_) | RecoveryError::Unavailable(_)) => {
                    terminal.note(&format!("warning: skipping the recovery point of {when}: {error}"));
                }
                _ => return Err(error.context("cannot read the recovery point")),
            }
        }
        bail!("every recovery point has a missing or damaged object; put those objects back")
    }
}
