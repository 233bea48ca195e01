//! Backups that were taken or restored while no server ran. A file in the data directory lists them, and the next start protects
//! them before it serves a mount. That is in time only if no other replica can have served one meanwhile.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::Path;

use anyhow::Context;
use daemon::data_dir::sync_dir;
use serde::{Deserialize, Serialize};

use super::record::DAY;
use super::{ProtectionError, Protector};
use crate::Head;

const FILE: &str = "backups-to-protect.json";

#[derive(Serialize, Deserialize)]
struct Deferred {
    taken: u64,
    name: String,
    /// In seconds since 1970.
    until: u64,
}

/// Durably asks the next start to protect a backup for `days` from `now`, or with 0 days to end its protection.
///
/// The backup must have the rows as that start will find them, unless `days` is 0.
pub fn add(data: &Path, head: &Head, name: &str, now: types::Nanos, days: u16) -> anyhow::Result<()> {
    let until = if days == 0 { 0 } else { u64::try_from(now.secs()).unwrap_or(0) + u64::from(days) * DAY };
    let (mut all, taken) = (read(data), head.taken());
    all.retain(|earlier| earlier.taken != taken);
    all.push(Deferred { taken, name: name.to_owned(), until });
    let (text, new) = (serde_json::to_vec(&all)?, data.join(format!("{FILE}.new")));
    let written =
        File::create(&new).and_then(|mut file| file.write_all(&text).and_then(|()| file.sync_all()));
    written
        .and_then(|()| fs::rename(&new, data.join(FILE)))
        .with_context(|| format!("cannot write {}", new.display()))?;
    sync_dir(data)
}

/// Durably forgets all of them.
pub(crate) fn clear(data: &Path) -> anyhow::Result<()> {
    match fs::remove_file(data.join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot remove {FILE} from {}", data.display())),
        Ok(()) => sync_dir(data),
    }
}

fn read(data: &Path) -> Vec<Deferred> {
    fs::read(data.join(FILE)).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
}

impl Protector {
    /// Protects the deferred backups of a data directory. There is one attempt, because a later one would come too late.
    pub(crate) async fn adopt_deferred(&self, data: &Path) {
        for deferred in read(data) {
            if let Err(error) = self.adopt(&deferred).await {
                tracing::warn!(name = deferred.name, %error, "cannot change the protection of a metadata backup");
            }
        }
        if let Err(error) = clear(data) {
            tracing::warn!(error = format!("{error:#}"), "cannot clear the list of backups to protect");
        }
    }

    async fn adopt(&self, Deferred { taken, name, until }: &Deferred) -> Result<(), ProtectionError> {
        // A start that was cut off may have protected it.
        let is_known = self.records().await?.iter().any(|record| record.taken == *taken && record.is_kept());
        if *until > self.now() && !is_known {
            self.begin(*taken).await?;
        }
        self.keep(*taken, name, *until).await.map(drop)
    }
}
