use std::path::Path;
use std::sync::Arc;

use checksum::crc32c;
use meta_raft::{Group, LsmRows, PeerFuture, Peers, Position, RowStore, Unreachable};

use super::{Folder, Header, OpenError, Options};
use crate::recover::recover;
use crate::replica::Replica;

fn header() -> Header {
    Header {
        uuid: *b"0123456789abcdef",
        segment_bytes: 4 << 20,
        log_bytes: 128 << 20,
        id: meta_raft::ONLY,
        level: 0,
    }
}

#[test]
fn the_header_has_its_documented_bytes() {
    let block = header().encode();
    let hex = hex::encode(&block[..48]);
    assert_eq!(
        hex,
        "4846524c4f47303101000000366e5cdf30313233343536373839616263646566000040000000000000000008 00000000"
            .replace(' ', "")
    );
    assert!(block[48..].iter().all(|byte| *byte == 0));
    assert_eq!(Header::decode(&block), Some(Ok(header())));
    // One of several has a number, and another version.
    let numbered = Header { id: 0x0102, ..header() };
    let block = numbered.encode();
    assert_eq!((block[8], &block[48..56]), (2, &[2, 1, 0, 0, 0, 0, 0, 0][..]));
    assert_eq!(Header::decode(&block), Some(Ok(numbered)));
    // A feature level needs a version that release 0.1 refuses.
    let raised = Header { level: 1, ..header() };
    let block = raised.encode();
    assert_eq!((block[8], &block[48..60]), (3, &[1, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0][..]));
    assert_eq!(Header::decode(&block), Some(Ok(raised)));
}

#[test]
fn damaged_reserved_and_newer_headers_are_told_apart() {
    let block = header().encode();
    for at in [0, 8, 12, 16, 36, 48, 4095] {
        let mut damaged = block;
        damaged[at] ^= 1;
        assert_eq!(Header::decode(&damaged), None, "byte {at}");
    }
    let sealed = |change: &dyn Fn(&mut [u8])| {
        let mut changed = block;
        change(&mut changed);
        changed[12..16].fill(0);
        let crc = crc32c(&changed);
        changed[12..16].copy_from_slice(&crc.to_le_bytes());
        Header::decode(&changed)
    };
    assert_eq!(sealed(&|block| block[60] = 1), None);
    assert_eq!(sealed(&|block| block[8] = 9), Some(Err(9)));
    assert_eq!(sealed(&|_| ()), Some(Ok(header())));
}

#[test]
fn a_damaged_copy_of_the_header_is_written_anew() {
    use std::os::unix::fs::FileExt;
    let data = tempfile::tempdir().expect("a folder");
    let options =
        Options { log_bytes: 1 << 20, segment_bytes: 1 << 14, reserve_bytes: 4096, ..Options::default() };
    Folder::create(data.path(), &options, false).expect("created");
    let folder = Folder::of(data.path());
    let right = std::fs::read(folder.log()).expect("read");
    for at in [20, right.len() - 4096 + 20] {
        let file = std::fs::File::options().write(true).open(folder.log()).expect("opened");
        file.write_all_at(&[right[at] ^ 4], at as u64).expect("damaged");
        let (disk, ..) = folder.open_log(options.backend).expect("one copy suffices");
        folder.mend_log(&disk).expect("mended");
        drop(disk);
        assert!(std::fs::read(folder.log()).expect("read") == right, "byte {at}");
    }
}

#[test]
fn a_folder_at_a_higher_feature_level_is_refused() {
    let (data, options) = with_snapshot();
    let folder = Folder::of(data.path());
    let (disk, ..) = folder.open_log(options.backend).expect("a log");
    let header = Header::read(&disk, &folder.log()).expect("a header");
    Header { level: namespace::FEATURE_LEVEL + 1, ..header }.write(&disk).expect("written");
    drop(disk);
    assert!(matches!(open(data.path(), options).map(drop), Err(OpenError::Level { .. })));
    let offline = crate::Offline::open(data.path()).map(drop).expect_err("refused").to_string();
    assert!(offline.contains("is at feature level"), "{offline}");
}

/// The last entry of a snapshot.
const SENT: Position = Position { term: 3, index: 9 };

/// A replica whose rows came with a snapshot just before it ended: its log has no entry.
fn with_snapshot() -> (tempfile::TempDir, Options) {
    let data = tempfile::tempdir().expect("a folder");
    let options =
        Options { log_bytes: 1 << 20, segment_bytes: 1 << 14, reserve_bytes: 4096, ..Options::default() };
    Folder::create(data.path(), &options, true).expect("created");
    let folder = Folder::of(data.path());
    let (_disk, shape, id) = folder.open_log(options.backend).expect("a log");
    let rows = LsmRows::open(&folder.rows(), shape.uuid).expect("rows");
    let staged = rows.stage().expect("room for a snapshot");
    rows.install(staged, meta_raft::seeded(SENT, id)).expect("installed");
    (data, Options { used: true, ..options })
}

fn open(data: &Path, options: Options) -> Result<Replica, OpenError> {
    let group = Group { peers: Arc::new(NoPeers), address: "a".into(), others: Vec::new(), may_begin: true };
    Replica::open(data, options, group)
}

#[test]
fn a_replica_that_has_lost_its_votes_does_not_start() {
    let (data, options) = with_snapshot();
    let folder = Folder::of(data.path());
    let (disk, ..) = folder.open_log(options.backend).expect("a log");
    let header = Header::read(&disk, &folder.log()).expect("a header");
    drop(disk);
    std::fs::remove_file(folder.log()).expect("removed");
    header.format(&folder.log(), options.backend).expect("an empty log");
    assert!(matches!(open(data.path(), options).map(drop), Err(OpenError::Empty { .. })));
}

#[tokio::test]
async fn a_replica_that_has_just_got_a_snapshot_can_go_on_alone() {
    let (data, options) = with_snapshot();
    assert_eq!(recover(data.path()).expect("the only one"), SENT);
    let alone = open(data.path(), options).expect("it starts");
    alone.leads().await.expect("it leads");
    assert!(alone.stats().partition.applied > Some(SENT));
}

#[tokio::test]
async fn a_recovery_abandons_the_restore_that_superseded_a_replica() {
    let (data, options) = with_snapshot();
    let marker = Folder::of(data.path()).superseded();
    std::fs::write(&marker, "restored:7000").expect("written");
    let by_clock = namespace::epoch_by_clock(options.clock.now()).expect("the clock is set");
    recover(data.path()).expect("the only one");
    assert!(!marker.exists());
    let alone = open(data.path(), options).expect("it starts");
    alone.leads().await.expect("it leads");
    assert!(alone.generation().expect("a generation") > by_clock);
}

struct NoPeers;

impl Peers for NoPeers {
    fn call(&self, _: &str, _: Vec<u8>) -> PeerFuture {
        Box::pin(std::future::ready(Err(Unreachable("no replica is there".into()))))
    }
}
