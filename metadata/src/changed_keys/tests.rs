use std::collections::BTreeSet;
use std::fs;

use namespace::{
    BucketChange, Command, Entry, Envelope, MemoryRows, NAMESPACE_TABLE, PlacementChange, Write,
};
use tempfile::TempDir;
use types::Nanos;

use super::{ChangedKeys, FILES_MAX, FOLDER};

/// A replica whose entries are cuts, or change one row that is named by a letter.
struct Replica {
    dir: TempDir,
    rows: MemoryRows,
    next: u64,
    journal: ChangedKeys,
}

impl Replica {
    fn new() -> Replica {
        let (dir, rows) = (TempDir::new().unwrap(), MemoryRows::default());
        let journal = ChangedKeys::open(dir.path(), &rows, 0);
        let mut replica = Replica { dir, rows, next: 0, journal };
        replica.run(PlacementChange::RaiseLevel { level: 1 });
        replica
    }

    fn run(&mut self, change: PlacementChange) {
        let commands = vec![Envelope { slot: None, command: Command::Placement(change) }];
        let (batch, _) = namespace::apply(&self.rows, &Entry { time: Nanos(1), commands }).unwrap();
        self.journal.record(self.next, &batch);
        self.rows.commit(&batch);
        self.next += 1;
    }

    /// `|` is a cut.
    fn apply(&mut self, entries: &str) {
        for letter in entries.bytes() {
            if letter == b'|' {
                self.run(PlacementChange::Bucket(BucketChange::Cut));
            } else {
                self.journal.record(self.next, &vec![(vec![NAMESPACE_TABLE, letter], Write::Delete)]);
                self.next += 1;
            }
        }
    }

    /// Starts again with rows that lack the last `unsynced` entries, none of which is a cut.
    fn restart(&mut self, unsynced: u64) {
        self.journal.sync();
        self.next -= unsynced;
        self.journal = ChangedKeys::open(self.dir.path(), &self.rows, self.next);
    }

    fn cut_short(&self, name: &str) {
        let file = fs::File::options().write(true).open(self.dir.path().join(FOLDER).join(name)).unwrap();
        file.set_len(file.metadata().unwrap().len() - 1).unwrap();
    }

    fn since(&self, cut: u64) -> Option<String> {
        let mut letters = BTreeSet::new();
        let is_complete = self.journal.since(cut)?.visit(&mut |keys| {
            letters.extend(keys.iter().filter(|key| key.len() == 2).map(|key| char::from(key[1])));
            true
        });
        is_complete.then(|| letters.into_iter().collect())
    }
}

#[test]
fn it_has_the_keys_since_each_cut_and_none_without_a_bucket() {
    let mut replica = Replica::new();
    replica.apply("a");
    assert!(!replica.dir.path().join(FOLDER).exists());
    replica.apply("|bc|cd");
    assert_eq!(
        [0, 1, 2, 3].map(|cut| replica.since(cut)),
        [None, Some("bcd".into()), Some("cd".into()), None]
    );
}

#[test]
fn the_log_replays_what_a_crash_has_torn() {
    let mut replica = Replica::new();
    replica.apply("|abc");
    replica.restart(2);
    replica.cut_short("0-1");
    replica.apply("bcd");
    assert_eq!(replica.since(1).as_deref(), Some("abcd"));
}

#[test]
fn a_missing_entry_is_noticed() {
    let gaps: [fn(&mut Replica); 3] = [
        // A snapshot, a run of a release without the journal, and a power cut.
        |replica| replica.next += 1,
        |replica| {
            replica.next += 1;
            replica.restart(0);
        },
        |replica| {
            replica.restart(0);
            replica.cut_short("0-1");
        },
    ];
    for gap in gaps {
        let mut replica = Replica::new();
        replica.apply("|ab");
        gap(&mut replica);
        replica.apply("c||d");
        assert_eq!((replica.since(1), replica.since(3).as_deref()), (None, Some("d")));
    }
}

#[test]
fn old_cuts_are_forgotten() {
    let mut replica = Replica::new();
    replica.apply(&"|a".repeat(FILES_MAX + 1));
    assert_eq!((replica.since(1), replica.since(2).as_deref()), (None, Some("a")));
    assert_eq!(fs::read_dir(replica.dir.path().join(FOLDER)).unwrap().count(), FILES_MAX);
}
