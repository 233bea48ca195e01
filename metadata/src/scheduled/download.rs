//! Lists the scheduled backups of this replica, and streams one to a caller.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use anyhow::Context;
use daemon::stream::{Parts, Streamed, streamed};
use status::api::BackupFile;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use types::Nanos;

use super::{ScheduledBackups, leader};
use crate::protection::record::Record;
use crate::{Head, Replica};

const PART: u64 = 1 << 20;

impl ScheduledBackups {
    /// The backups, newest first, with their protection as this replica knows it.
    pub(crate) async fn list(&self, replica: &Replica) -> anyhow::Result<Vec<BackupFile>> {
        let records = leader::records(replica).into_iter().map(|record| (record.taken, record)).collect();
        Ok(self.files(records).await?.into_iter().map(|(file, _)| file).collect())
    }

    /// The content of a backup. The name is compared with the list, and never used as a path.
    pub(crate) async fn open(&self, name: String) -> anyhow::Result<Streamed> {
        let found = self.files(BTreeMap::new()).await?.into_iter().find(|(file, _)| file.name == name);
        let (_, path) = found
            .with_context(|| format!("backup {name} not found; `holdfast metadata backups` lists them"))?;
        let (parts, body) = streamed();
        spawn_blocking(move || {
            if let Err(error) = send(&path, &parts) {
                Handle::current().block_on(parts.fail(error));
            }
        });
        Ok(body)
    }

    /// `records` are those of the protected backups, by [`Head::taken`].
    async fn files(&self, records: BTreeMap<u64, Record>) -> anyhow::Result<Vec<(BackupFile, PathBuf)>> {
        let why = "no backups are scheduled; set --backup-dir, or the chart value cluster.metadata.backup; \
                   `holdfast metadata backups --protected` lists manual ones";
        let directory = self.directory.clone().context(why)?;
        let describe = move |(head, path): (Head, PathBuf)| {
            let (name, bytes) = (path.file_name()?.to_str()?.to_owned(), path.metadata().ok()?.len());
            let record = records.get(&head.taken());
            Some((
                BackupFile {
                    name,
                    created: head.made.secs() as u64,
                    entry: head.position.index,
                    bytes,
                    protection_id: record.map(|record| record.id),
                    fault: record.and_then(|record| record.fault),
                },
                path,
            ))
        };
        spawn_blocking(move || {
            Ok(directory.backups(Nanos(i64::MAX))?.into_iter().filter_map(describe).collect())
        })
        .await?
    }
}

fn send(path: &Path, parts: &Parts) -> io::Result<()> {
    let file = File::open(path)?;
    loop {
        let mut part = Vec::new();
        if (&file).take(PART).read_to_end(&mut part)? == 0 {
            return Ok(());
        }
        Handle::current().block_on(parts.send(part))?;
    }
}
