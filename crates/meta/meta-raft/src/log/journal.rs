//! The Raft log on disk, stored as journal batches. Opening the log discards a torn tail.

use std::sync::Arc;

use device::{BlockDev, Durability};
use journal::{AppendError, Batch, Log, LogGeometry, Lsn, Recovery, Room, Start};

use super::{LogBackend, LogError, Recovered};
use crate::rows::FormatError;

/// The maximum size of a batch header plus one record header.
const OVERHEAD: usize = 128;

/// A Raft log that is stored in a dedicated journal.
pub struct JournalLog {
    log: Log,
}

impl JournalLog {
    /// Opens the log and returns all its records. A torn tail was never acknowledged, and is discarded permanently.
    /// Any other missing or damaged data is an error.
    pub async fn open(
        dev: Arc<dyn BlockDev>,
        shape: LogGeometry,
    ) -> Result<(JournalLog, Vec<Recovered>), LogError> {
        let (log, recovery) = Log::open(dev, shape, Start::Oldest).await?;
        let records = read_all(recovery).await?;
        // Opening the journal flushed it, so all recovered records are durable.
        log.flushed(log.end());
        Ok((JournalLog { log }, records))
    }

    /// Reads all records of a log without writing to it.
    pub async fn read(dev: Arc<dyn BlockDev>, shape: LogGeometry) -> Result<Vec<Recovered>, LogError> {
        read_all(Recovery::read(dev, shape, Start::Oldest).await?).await
    }

    /// Writes the batches in order, waits until all are durable, and returns the LSN of the first.
    async fn write(&self, batches: Vec<Batch>, room: Room) -> Result<Lsn, LogError> {
        let mut first = None;
        let mut appends = Vec::with_capacity(batches.len());
        for batch in batches {
            let append = self.log.append(batch, Durability::Durable, room)?;
            first.get_or_insert(append.lsn);
            appends.push(append);
        }
        let mut end = Lsn::default();
        for append in appends {
            append.written.await?;
            end = append.end;
        }
        self.log.flushed(end);
        Ok(first.unwrap_or(end))
    }
}

async fn read_all(mut recovery: Recovery) -> Result<Vec<Recovered>, LogError> {
    let mut records = Vec::new();
    while let Some(batch) = recovery.next().await? {
        if batch.records().any(|record| record.flags != 0) {
            let source = FormatError::Reserved { what: "log record header" };
            return Err(LogError::Format { lsn: batch.lsn.0, source });
        }
        records.extend(batch.records().map(|record| Recovered {
            lsn: batch.lsn.0,
            kind: record.kind,
            body: record.body.to_vec(),
        }));
    }
    Ok(records)
}

impl LogBackend for JournalLog {
    async fn append(&mut self, records: Vec<(u16, Vec<u8>)>) -> Result<u64, LogError> {
        let (mut batches, mut batch) = (Vec::new(), self.log.batch());
        // A write without entries may use the journal's reserve, because purge marks are needed to free space.
        let mut room = Room::Reserve;
        for (kind, body) in records {
            if kind == crate::record::ENTRY {
                room = Room::Ordinary;
            }
            if batch.room() < body.len() {
                batches.push(std::mem::replace(&mut batch, self.log.batch()));
            }
            batch.push(kind, 0, &body).map_err(|full| LogError::TooLarge { bytes: full.bytes })?;
        }
        batches.push(batch);
        batches.retain(|batch| !batch.is_empty());
        Ok(self.write(batches, room).await?.0)
    }

    async fn free_before(&mut self, lsn: u64) -> Result<(), LogError> {
        self.log.free_before(Lsn(lsn));
        Ok(())
    }

    async fn stamp(&mut self) -> Result<(), LogError> {
        match self.write(vec![self.log.batch()], Room::Ordinary).await {
            // A full log needs no marker: the purge mark that frees space also proves that earlier records are
            // durable.
            Ok(_) | Err(LogError::Append(AppendError::LogFull { .. })) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn used(&self) -> u64 {
        self.log.usage().used
    }

    fn capacity(&self) -> u64 {
        self.log.usage().capacity
    }

    fn record_max(&self) -> usize {
        self.log.geometry().batch_max() as usize - OVERHEAD
    }
}
