//! Which disk operations reads and copies cause, and in which class.

use std::sync::Arc;

use clock::SimClock;
use device::{BlockDev, Durability, Geometry, IoBuf, IoClass, IoFuture, IoVec, SimDisk};
use futures_util::FutureExt;
use parking_lot::Mutex;
use store::{Fetch, FetchError, FragmentStore, OpenOptions, PutError, ReadError, Store};
use tokio::sync::watch;
use types::{ByteOffset, Epoch, GroupId, Nanos};

use crate::bench::{assert_clean, content, formatted, get, id, open, put};

const LEN: usize = 100_000;

/// A disk that records its submissions of reads, and can hold back its background writes.
struct Observed {
    disk: SimDisk,
    /// The priority class of each read submission, and the length in blocks of each of its reads.
    reads: Mutex<Vec<(IoClass, Vec<usize>)>>,
    holds_background: watch::Sender<bool>,
}

impl Observed {
    async fn open(disk: SimDisk) -> (Arc<Observed>, Arc<Store>) {
        let holds_background = watch::Sender::new(false);
        let disk = Arc::new(Observed { disk, reads: Mutex::default(), holds_background });
        let opened = store::open(disk.clone(), Arc::new(SimClock::new(Nanos(0))), OpenOptions::default());
        let (store, driver, _) = opened.await.expect("open");
        tokio::spawn(driver.run());
        (disk, Arc::new(store))
    }

    fn take_reads(&self) -> Vec<(IoClass, Vec<usize>)> {
        std::mem::take(&mut self.reads.lock())
    }
}

impl BlockDev for Observed {
    fn geometry(&self) -> Geometry {
        self.disk.geometry()
    }

    fn read(&self, at: ByteOffset, buf: IoBuf, class: IoClass) -> IoFuture<IoBuf> {
        self.disk.read(at, buf, class)
    }

    fn read_many(&self, reads: Vec<(ByteOffset, IoBuf)>, class: IoClass) -> Vec<IoFuture<IoBuf>> {
        let blocks = reads.iter().map(|(_, buf)| buf.len() / 4096).collect();
        self.reads.lock().push((class, blocks));
        self.disk.read_many(reads, class)
    }

    fn write(&self, at: ByteOffset, bufs: IoVec, sync: Durability, class: IoClass) -> IoFuture<IoVec> {
        if class != IoClass::Background {
            return self.disk.write(at, bufs, sync, class);
        }
        let (disk, mut holds) = (self.disk.clone(), self.holds_background.subscribe());
        Box::pin(async move {
            holds.wait_for(|holds| !holds).await.expect("the disk lives");
            disk.write(at, bufs, sync, class).await
        })
    }

    fn flush(&self) -> IoFuture<()> {
        self.disk.flush()
    }
}

/// A reopened disk with the fragments 1 and 2 of [`LEN`] bytes, and 3 of 100 bytes.
async fn source() -> (Arc<Observed>, Arc<Store>) {
    let disk = formatted(8 << 20).await;
    let first = open(&disk).await;
    for (counter, len) in [(1, LEN), (2, LEN), (3, 100)] {
        put(&first.store, counter, &content(counter, 0, len)).await.expect("stored");
    }
    first.close().await;
    Observed::open(disk).await
}

fn fetch(counter: u64, len: usize) -> Fetch {
    let (id, stored_len) = (id(counter), len as u32);
    Fetch { id, epoch: Epoch(1), from: id, stored_len, content_crc: None, replaces: false }
}

#[tokio::test]
async fn many_ranges_take_one_submission_and_each_fails_alone() {
    let (disk, store) = source().await;
    let rotten = (store.entry(&id(2)).expect("it exists").block + 3) * 4096;
    disk.disk.poke(rotten, b"rot");
    let ranges = [
        (1, 5000..9000),
        (9, 0..1),
        (1, 0..10),
        (3, 7..50),
        (2, 8192..8193),
        (2, 0..4096),
        (3, 0..101),
        (1, 4..4),
    ];
    let results = store.read_many(ranges.iter().map(|(n, range)| (id(*n), range.clone())).collect()).await;
    assert_eq!(disk.take_reads(), [(IoClass::Read, vec![1, 2, 1, 1, 1, 1, 1])], "each header once");
    assert_eq!(results.len(), ranges.len());
    for (at, (result, (n, range))) in results.into_iter().zip(ranges).enumerate() {
        match (at, result) {
            (1, Err(ReadError::NotFound(_))) | (6, Err(ReadError::OutOfRange(_))) => {}
            (4, Err(ReadError::Damaged { block: 3, .. })) => {}
            (0 | 2 | 3 | 5 | 7, Ok(read)) => {
                let all = content(n, 0, if n == 3 { 100 } else { LEN });
                assert_eq!(read.to_vec().as_deref(), Some(&all[range.start as usize..range.end as usize]));
            }
            (at, other) => panic!("range {at}: {other:?}"),
        }
    }
    store.read(id(1), 40_960..45_056).await.expect("read");
    assert_eq!(disk.take_reads(), [(IoClass::Read, vec![1])], "the header is cached");
}

#[tokio::test]
async fn a_copy_is_background_io_and_holds_up_no_put() {
    let ((from_disk, from), (to_disk, to)) = (source().await, Observed::open(formatted(8 << 20).await).await);
    to_disk.holds_background.send_replace(true);
    let mut copy = to.clone().fetch(fetch(1, LEN), from.clone());
    assert_eq!(((&mut copy).now_or_never(), to.used()), (None, 26 * 4096));
    assert_eq!(from_disk.take_reads(), [(IoClass::Background, vec![1, 25])]);
    put(&to, 7, &content(7, 0, LEN)).await.expect("stored while the copy waits");
    assert_eq!(((&mut copy).now_or_never(), to.fragments()), (None, 1));
    to_disk.holds_background.send_replace(false);
    copy.await.expect("copied");
    for replaces in [false, false, true] {
        to.clone().fetch(Fetch { replaces, ..fetch(3, 100) }, from.clone()).await.expect("copied");
    }
    assert_clean(&to).await;
    let after_power_cut = open(&to_disk.disk.after_power_cut(1, device::Keep::Nothing)).await;
    assert_eq!(get(&after_power_cut.store, 1).await, Ok(content(1, 0, LEN)));
    assert_eq!(get(&after_power_cut.store, 3).await, Ok(content(3, 0, 100)));
}

#[tokio::test]
async fn the_blocks_of_a_cancelled_or_fenced_copy_are_freed_after_its_write() {
    let ((_, from), (disk, to)) = (source().await, Observed::open(formatted(8 << 20).await).await);
    disk.holds_background.send_replace(true);
    let mut copies = [1, 2].map(|counter| to.clone().fetch(fetch(counter, LEN), from.clone()));
    let both = 2 * 26 * 4096;
    assert!(copies.iter_mut().all(|copy| copy.now_or_never().is_none()));
    let [cancelled, fenced] = copies;
    drop(cancelled);
    to.fence(GroupId(1), Epoch(2)).await.expect("fenced");
    assert_eq!(to.used(), both, "their writes may still land");
    disk.holds_background.send_replace(false);
    assert!(matches!(fenced.await, Err(FetchError::Put(PutError::StaleEpoch { .. }))));
    to.fence(GroupId(1), Epoch(3)).await.expect("fenced");
    assert_eq!((to.used(), to.fragments()), (0, 0));
}
