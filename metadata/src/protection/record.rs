//! The record of a protected backup. Times are seconds since 1970.

use serde::{Deserialize, Serialize};
use status::admin::FileFault;
use status::backup::ProtectedBackup;

pub(crate) const DAY: u64 = 86_400;

/// How long a backup may take from its beginning until its rows are frozen. Until then, all rewritten data is held.
pub(super) const BEGUN_FOR: u64 = 600;

/// How long a scheduled backup stays protected after its replica has last reported it, at most. The replica may be lost, or the
/// file may have been moved elsewhere.
pub(super) const SCHEDULED_FOR: u64 = 7 * DAY;

/// The longest name that is stored, in characters.
const NAME_MAX: usize = 256;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Record {
    /// Also its number in the partitions.
    pub(crate) id: u64,
    /// See [`Head::taken`](crate::Head::taken).
    pub(crate) taken: u64,
    pub(super) name: String,
    /// How many partitions it was opened in. Later ones have no data that it names.
    pub(super) partitions: usize,
    /// When it expires unless it is kept.
    pub(super) begun_until: u64,
    /// It is kept by a replica's schedule.
    pub(super) scheduled_until: Option<u64>,
    /// It is kept for a file that an administrator has stored.
    pub(super) manual_until: Option<u64>,
    /// Why some of its kept data cannot be read. It is in the record so that every replica can list it.
    #[serde(default)]
    pub(crate) fault: Option<FileFault>,
}

impl Record {
    pub(super) fn begun(id: u64, taken: u64, partitions: usize, now: u64) -> Record {
        let (name, begun_until) = (String::new(), now + BEGUN_FOR);
        Record {
            id,
            taken,
            name,
            partitions,
            begun_until,
            scheduled_until: None,
            manual_until: None,
            fault: None,
        }
    }

    pub(super) fn key(&self) -> Vec<u8> {
        format!("{}{}", namespace::BACKUP_RECORDS, self.id).into_bytes()
    }

    /// Whether its rows have been read, and someone wants them.
    pub(super) fn is_kept(&self) -> bool {
        self.scheduled_until.or(self.manual_until).is_some()
    }

    pub(super) fn until(&self) -> u64 {
        self.scheduled_until.max(self.manual_until).unwrap_or(self.begun_until)
    }

    pub(super) fn rename(&mut self, name: &str) {
        self.name = name.chars().take(NAME_MAX).collect();
    }

    /// Notes that a replica has the file. Returns whether the record has changed, which it does once a day.
    pub(super) fn renew(&mut self, name: &str, now: u64) -> bool {
        let is_due = self.scheduled_until.is_none_or(|until| until + DAY <= now + SCHEDULED_FOR);
        if is_due {
            self.scheduled_until = Some(now + SCHEDULED_FOR);
            self.rename(name);
        }
        is_due
    }

    pub(super) fn report(&self) -> ProtectedBackup {
        ProtectedBackup {
            id: self.id,
            name: self.name.clone(),
            created: self.taken / 1_000_000,
            scheduled: self.scheduled_until.is_some(),
            until: self.until(),
            fault: self.fault,
        }
    }
}

/// The records with these values, oldest first.
pub(crate) fn parse_all(values: &[Vec<u8>]) -> Vec<Record> {
    let mut records: Vec<Record> =
        values.iter().filter_map(|value| serde_json::from_slice(value).ok()).collect();
    records.sort_by_key(|record| record.id);
    records
}
