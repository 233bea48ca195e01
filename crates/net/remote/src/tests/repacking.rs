//! Copying for repacking, by another metadata process.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use checksum::{block_crcs, content_crc};
use device::IoBuf;
use identity::Role;
use namespace::{Candidate, ExtentRow, Survivor};
use placement::{CandidateRead, CarrierWrite, Copier, Written};
use rpc::BoxFuture;
use store::{FragmentStore, Put, Source};
use types::{
    Codec, Epoch, ExtentId, FragmentId, FragmentKind, GroupId, LayoutId, PageSet, SessionId, VolumeId,
};

use super::Cluster;
use super::fetch::Agent;
use crate::{CopyServer, RemoteCopier};

const LEN: u32 = 256 << 10;
const USED: u32 = 64 << 10;

fn fragment(counter: u64, index: u8, needed: u8) -> FragmentId {
    let extent = ExtentId { volume: VolumeId(1), session: SessionId(2), counter };
    FragmentId { group: GroupId(4), extent, layout: LayoutId(0), index, kind: FragmentKind::needing(needed) }
}

fn content(counter: u64) -> Vec<u8> {
    (0..u64::from(LEN)).map(|at| (at % 251 + counter) as u8).collect()
}

fn read_of(disk: &Arc<dyn FragmentStore>, counter: u64) -> CandidateRead {
    let (id, codec) = (fragment(counter, 0, 1), Codec::PLAIN);
    let row = ExtentRow {
        id: id.extent,
        group: id.group,
        layout: id.layout,
        codec,
        plain_len: LEN,
        stored_len: LEN,
        content_crc: content_crc(&block_crcs(&content(counter))),
        blob: None,
        packed: None,
    };
    let (kept, used) = (PageSet::whole(LEN), PageSet::whole(USED));
    let survivors = vec![Survivor { id: row.id, codec, plain_len: LEN, offset: 0, kept, used }];
    let candidate = Candidate { row, needed: USED, fill: 0, survivors };
    CandidateRead { candidate, sources: vec![(Arc::clone(disk), id)] }
}

fn write_of(parts: &[u32], targets: Vec<Source>) -> CarrierWrite {
    CarrierWrite { parts: parts.to_vec(), epoch: Epoch(1), targets }
}

/// A disk with the extents 0 to 3, and a copier that counts the bytes of its requests and answers.
async fn start(cluster: &Cluster) -> (Arc<dyn FragmentStore>, RemoteCopier, Arc<AtomicUsize>) {
    let disk = Agent::start(cluster, 8 << 20).await.seen_by(cluster, Role::Metadata);
    for counter in 0..4 {
        let (id, bytes) = (fragment(counter, 0, 1), content(counter));
        let crcs = block_crcs(&bytes);
        let put =
            Put { id, epoch: Epoch(1), stored_len: LEN, content_crc: content_crc(&crcs), block_crcs: crcs };
        disk.put(put, vec![IoBuf::from_bytes(&bytes)]).await.expect("a put");
    }
    let (server, bytes) =
        (CopyServer::new(cluster.credentials(Role::Metadata, "m")), Arc::<AtomicUsize>::default());
    let counted = Arc::clone(&bytes);
    let ask = move |request: Vec<u8>| -> BoxFuture<Option<Vec<u8>>> {
        let (sent, counted) = (request.len(), Arc::clone(&counted));
        let answer = Arc::clone(&server).answer(1, request);
        Box::pin(async move {
            let answer = answer.await.ok()?;
            counted.fetch_add(sent + answer.len(), Ordering::Relaxed);
            Some(answer)
        })
    };
    (disk, RemoteCopier::new("m".into(), ask), bytes)
}

#[tokio::test(flavor = "multi_thread")]
async fn carriers_are_written_as_copies_or_shards_and_no_data_passes_the_caller() {
    let cluster = Cluster::new();
    let (disk, copier, bytes) = start(&cluster).await;
    let small = Agent::start(&cluster, 16 << 10).await.seen_by(&cluster, Role::Metadata);
    let read = copier.read((0..5).map(|counter| read_of(&disk, counter)).collect()).await.expect("an answer");
    let lens: Vec<_> = read.remains.iter().map(|one| one.as_ref().map(|one| one.len)).collect();
    assert_eq!(lens, [Some(USED), Some(USED), Some(USED), Some(USED), None]);

    let on_disk = |counter: u64, needed: u8| -> Vec<Source> {
        (0..3).map(|index| (Arc::clone(&disk), fragment(counter, index, needed))).collect()
    };
    let writes = vec![
        write_of(&[1, 0], on_disk(10, 2)),
        write_of(&[2], on_disk(11, 1)),
        write_of(&[3], vec![(small, fragment(12, 0, 1))]),
        write_of(&[4], on_disk(13, 1)),
    ];
    let written = read.frames.write(writes).await;
    let used = |counter: u64| content(counter)[..USED as usize].to_vec();
    let (coded, copied) = ([used(1), used(0)].concat(), used(2));
    let stored = |bytes: &[u8]| Written::Stored(content_crc(&block_crcs(bytes)));
    assert_eq!(written, [stored(&coded), stored(&copied), Written::NoSpace, Written::Failed]);
    for (sources, expected) in [(on_disk(10, 2), coded), (on_disk(11, 1), copied)] {
        let found = store::assemble(&sources[1..], expected.len() as u32, None).await;
        assert!(found == Ok(expected), "a carrier differs");
    }
    let bytes = bytes.load(Ordering::Relaxed);
    assert!(bytes < 4096, "{bytes} bytes have passed the caller");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_never_takes_the_frames_of_another_read() {
    let cluster = Cluster::new();
    let (disk, copier, _) = start(&cluster).await;
    let first = copier.read(vec![read_of(&disk, 0)]).await.expect("an answer");
    let second = copier.read(vec![read_of(&disk, 1)]).await.expect("an answer");
    let write = || vec![write_of(&[0], vec![(Arc::clone(&disk), fragment(10, 0, 1))])];
    assert_eq!(first.frames.write(write()).await, [Written::Failed]);
    assert_eq!(disk.have(vec![fragment(10, 0, 1)]).await, Ok(vec![false]));
    let crc = content_crc(&block_crcs(&content(1)[..USED as usize]));
    assert_eq!(second.frames.write(write()).await, [Written::Stored(crc)]);
}
