//! The index against a model that knows each byte of each file.

use std::collections::BTreeMap;
use std::ops::Range;

use memory_store::Kind;
use namespace::NewKind;
use random::Random;
use test_support::settings::{by_tier, histories};
use types::{Ino, Nanos};

use super::fixture::{SERIES, Series, TINY, attributes};
use crate::{Changes, ChunkRef, Content, Entry, Error, Index, Key, Keys, PackId, PackKind, Slice};

const INODES: u64 = 8;
const SIZE: u64 = 120;

/// What one byte of a file is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Byte {
    /// The number of a chunk, and a position in it.
    Data(u64, u64),
    Allocated,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Model {
    /// All but ranges.
    entries: BTreeMap<Key, Entry>,
    bytes: BTreeMap<(Ino, u64), Byte>,
}

impl Model {
    /// Adds an entry that was read. Ranges must not overlap.
    fn add(&mut self, entry: Entry) {
        let Entry::Range { ino, offset, len, content } = entry else {
            assert_eq!(self.entries.insert(entry.key(), entry), None);
            return;
        };
        for at in 0..len {
            let byte = match content {
                Content::Data(data) => Byte::Data(data.chunk.pack.random, u64::from(data.start) + at),
                _ => Byte::Allocated,
            };
            assert_eq!(self.bytes.insert((ino, offset + at), byte), None);
        }
    }

    fn punch(&mut self, ino: Ino, range: Range<u64>) {
        self.bytes.retain(|(file, at), _| *file != ino || !range.contains(at));
    }

    fn put(&mut self, changes: &mut Changes, entry: Entry) {
        changes.put(entry.clone());
        match (&entry, self.entries.remove(&entry.key())) {
            (&Entry::Range { ino, offset, len, .. }, _) => self.punch(ino, offset..offset + len),
            (Entry::Inode { ino, attributes: new }, Some(Entry::Inode { attributes: old, .. }))
                if new.size < old.size =>
            {
                self.punch(*ino, new.size..u64::MAX);
            }
            _ => {}
        }
        self.add(entry);
    }

    fn remove(&mut self, keys: &Keys) {
        self.entries.retain(|key, _| !keys.contains(key));
    }

    fn resize(&mut self, changes: &mut Changes, random: &mut Random, ino: Ino) {
        self.put(
            changes,
            Entry::Inode { ino, attributes: attributes(NewKind::File, random.below(2 * SIZE)) },
        );
    }

    /// Makes one random change, in the model and in the batch. Only the files in `resized` may change their size.
    fn step(&mut self, changes: &mut Changes, random: &mut Random, resized: &[Ino]) {
        let (ino, name) = (Ino(1 + random.below(INODES)), vec![b'a'; 1 + random.below(6) as usize]);
        let (offset, longest) = (random.below(SIZE), random.pick(&[3, 12, SIZE]));
        let len = 1 + random.below(longest);
        let pack = PackId { number: 1, random: random.draw(), kind: PackKind::Data };
        let chunk = ChunkRef { pack, offset: 0, len: 1000, plain_len: 1000, hash: [0; 32] };
        let data = Slice { chunk, start: 7, len: len as u32 };
        match random.below(20) {
            0..8 => self.put(changes, Entry::Range { ino, offset, len, content: Content::Data(data) }),
            8 => self.put(changes, Entry::Range { ino, offset, len, content: Content::Allocated }),
            9 => {
                changes.punch(ino, offset..offset + len);
                self.punch(ino, offset..offset + len);
            }
            10 if resized.contains(&ino) => self.resize(changes, random, ino),
            11 => self.put(changes, Entry::Xattr { ino, name, value: vec![1; offset as usize] }),
            12 => self.put(changes, Entry::Quota { dir: ino, bytes: offset, inodes: len }),
            13 => {
                let (time, sequence) = (Nanos(-1), len);
                self.put(changes, Entry::Logged { ino, sequence, offset, time, kill_priv: true, data });
            }
            14 => {
                changes.drop_logged(ino);
                self.remove(&Keys::logged(ino));
            }
            15 if random.percent(50) => {
                changes.remove_inode(ino);
                self.punch(ino, 0..u64::MAX);
                [Keys::inode(ino), Keys::logged(ino), Keys::only(Key::quota(ino))]
                    .iter()
                    .for_each(|keys| self.remove(keys));
            }
            16 => {
                changes.remove(Key::name(ino, &name));
                self.remove(&Keys::only(Key::name(ino, &name)));
            }
            _ => self.put(changes, Entry::Name { dir: ino, name, ino: Ino(offset) }),
        }
    }
}

async fn scan(index: &Index, keys: Vec<Keys>) -> Vec<Entry> {
    let (mut scan, mut entries) = (index.scan(keys), Vec::new());
    while let Some(entry) = scan.next().await.unwrap() {
        entries.push(entry);
    }
    assert!(entries.is_sorted_by(|a, b| a.key() < b.key()));
    entries
}

fn model_of(entries: impl IntoIterator<Item = Entry>) -> Model {
    let mut model = Model::default();
    entries.into_iter().for_each(|entry| model.add(entry));
    model
}

#[tokio::test]
async fn random_batches_equal_the_model_and_change_no_older_index() {
    for seed in histories(0..by_tier(8, 30)) {
        let (mut random, mut series) = (Random::new(seed), Series::new(Kind::Plain, TINY).await);
        let (mut model, mut history) = (Model::default(), Vec::new());
        series.changes = Changes::default();
        for _ in 0..12 {
            let resized: Vec<Ino> = (1..=INODES).map(Ino).filter(|_| random.percent(25)).collect();
            resized.iter().for_each(|ino| model.resize(&mut series.changes, &mut random, *ino));
            for _ in 0..random.pick(&[0, 1, 5, 30, 100]) {
                model.step(&mut series.changes, &mut random, &resized);
            }
            series.commit().await;
            let index = series.index();
            let all = scan(&index, vec![Keys::all()]).await;
            assert_eq!(model_of(all.clone()), model);

            let (ino, start) = (Ino(1 + random.below(INODES)), random.below(SIZE));
            let keys = vec![Keys::names(ino), Keys::ranges_from(ino, start)];
            let mut expected = all.clone();
            expected.retain(|entry| keys.iter().any(|keys| keys.contains(&entry.key())));
            assert_eq!(scan(&index, keys).await, expected);

            let wanted = [(ino, start..start + 20), (Ino(1), 0..start), (ino, 0..u64::MAX)];
            for ((ino, range), found) in wanted.iter().zip(index.ranges(&wanted).await.unwrap()) {
                let mut bytes = model.bytes.clone();
                bytes.retain(|(file, at), _| file == ino && range.contains(at));
                assert_eq!(model_of(found).bytes, bytes);
            }

            let keys: Vec<Key> = (0..=INODES + 1).rev().map(|ino| Key::name(Ino(ino), b"aa")).collect();
            let expected: Vec<_> = keys.iter().map(|key| model.entries.get(key).cloned()).collect();
            assert_eq!(index.get_all(&keys).await.unwrap(), expected);
            history.push((index.root(), all));
        }
        for (root, all) in history {
            assert_eq!(scan(&series.repository.reader(SERIES).index(root), vec![Keys::all()]).await, all);
        }
    }
}

#[tokio::test]
async fn removing_a_large_file_reads_few_nodes_and_an_idle_batch_writes_none() {
    let mut series = Series::new(Kind::Plain, TINY).await;
    for block in 0..2000 {
        series.changes.put(Entry::Range {
            ino: Ino(2),
            offset: 2 * block,
            len: 1,
            content: Content::Allocated,
        });
    }
    series.commit().await;
    let (index, mut changes) = (series.index(), Changes::default());
    changes.remove_inode(Ino(3));
    changes.put(Entry::Inode { ino: Ino::ROOT, attributes: attributes(NewKind::Directory, 0) });
    assert_eq!(index.apply(changes, &mut series.writer).await.unwrap().root(), index.root());
    assert_eq!(series.writer.uploaded(), 0);

    let mut changes = Changes::default();
    changes.remove_inode(Ino(2));
    series.store.take_counts();
    let small = series.index().apply(changes, &mut series.writer).await.unwrap();
    assert!(series.store.counts().bytes_read < 10_000, "{:?}", series.store.counts());
    assert_eq!(scan(&small, vec![Keys::all()]).await.len(), 1);

    let mut changes = Changes::default();
    changes.remove_inode(Ino::ROOT);
    assert_eq!(small.apply(changes, &mut series.writer).await.unwrap().root(), None);
}

#[tokio::test]
async fn an_entry_that_readers_would_refuse_is_never_written() {
    let mut series = Series::new(Kind::Plain, TINY).await;
    let data = series.slice(b"four").await;
    let names = [&b""[..], b".", b"..", b"a/b", b"a\0", &[b'a'; 256]];
    let names = names.map(|name| Entry::Name { dir: Ino::ROOT, name: name.to_vec(), ino: Ino(2) });
    let ranges = [(0, 0, Content::Allocated), (u64::MAX, 2, Content::Allocated), (0, 5, Content::Data(data))];
    let ranges = ranges.map(|(offset, len, content)| Entry::Range { ino: Ino(2), offset, len, content });
    for entry in names.into_iter().chain(ranges) {
        let mut changes = Changes::default();
        changes.put(entry.clone());
        let result = series.index().apply(changes, &mut series.writer).await;
        assert!(matches!(result, Err(Error::Invalid(_))), "{entry:?}");
    }
}
