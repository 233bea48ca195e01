//! Requests about block volumes.

use namespace::{Command, PlacementChange};
use status::volume::VolumeChange::{self, Create, Resize};
use types::{Consistency, VolumeOptions};
use volume_api::{Answer, ErrorCode, Request};

use super::{Bench, FixedSizes, MIB, create, texts};
use crate::lifecycle::Volumes;

fn raise_level(bench: &Bench, level: u32) {
    bench.service.run(Command::Placement(PlacementChange::RaiseLevel { level }));
}

fn create_block(bytes: Option<u64>, consistency: Option<&str>) -> VolumeChange {
    let (consistency, options) = (consistency.map(str::to_owned), texts(&[("block", "true")]));
    Create { bytes, copies: None, consistency, options, partition: None }
}

fn clone(bytes: Option<u64>, consistency: Option<&str>) -> VolumeChange {
    VolumeChange::Clone {
        source: "vm".into(),
        snapshot: None,
        bytes,
        consistency: consistency.map(str::to_owned),
        read_only: false,
        placement: [].into(),
    }
}

#[tokio::test]
async fn a_block_volume_has_a_fixed_mode_and_a_size_that_only_grows() {
    let tmp = tempfile::tempdir().expect("a directory");
    let sizes = FixedSizes::of(tmp.path());
    let bench = Bench::new(Some(sizes.clone()));
    raise_level(&bench, 2);
    bench.refuses("vm", create_block(None, None), "give it a size").await;
    bench.refuses("vm", create_block(Some(20), None), "from 1MiB to 1PiB").await;
    bench.refuses("vm", create_block(Some(1 << 51), None), "from 1MiB to 1PiB").await;
    bench.refuses("vm", create_block(Some(MIB), Some("strict")), "always cached").await;
    let made = bench.volume("vm", create_block(Some(2 * MIB), None)).await;
    assert_eq!((made.block, made.size_bytes, made.consistency.as_str()), (true, 2 * MIB, "cached"));
    assert_eq!(bench.volume("vm", create_block(Some(2 * MIB), Some("cached"))).await, made);
    bench.refuses("vm", create(Some(2 * MIB), None), "exists as a block volume").await;
    bench.refuses("vm", Resize { bytes: Some(MIB) }, "cannot shrink").await;
    bench.refuses("vm", Resize { bytes: None }, "give it a size").await;
    assert_eq!(bench.volume("vm", Resize { bytes: Some(3 * MIB) }).await.size_bytes, 3 * MIB);

    bench.refuses("copy", clone(None, Some("strict")), "always cached").await;
    bench.refuses("copy", clone(Some(1 << 51), None), "from 1MiB to 1PiB").await;
    let copy = bench.volume("copy", clone(None, None)).await;
    assert_eq!((copy.block, copy.inodes), (true, 2));

    // A crash can lose the record of a fixed size.
    sizes.set(types::VolumeId(made.id), false).expect("removed");
    sizes.follow_disks(&bench.service, "vm", 1).await.expect("left alone");
    assert!(bench.list().await.iter().all(|volume| volume.size_bytes == 3 * MIB));
}

#[tokio::test]
async fn a_block_claim_waits_for_level_2_ignores_its_consistency_and_keeps_its_mode() {
    let bench = Bench::new(None);
    let volumes =
        Volumes { service: &bench.service, node: 1, cluster: String::new(), dir_of: &|_| None, driver: None };
    let send = async |source: Option<u32>, name: &str, is_block: bool| {
        let mut options =
            VolumeOptions { consistency: Some(Consistency::Uncached), ..VolumeOptions::default() };
        options.set(VolumeOptions::BLOCK, &is_block.to_string()).expect("a boolean");
        let (name, bytes, claim, access_modes) = (name.to_owned(), MIB, None, Vec::new());
        let request = match source {
            None => Request::Create { name, bytes, options, claim, access_modes, partition: None },
            Some(source) => {
                Request::Clone { source, snapshot: None, name, bytes, options, claim, access_modes }
            }
        };
        match volumes.handle(&request).await.map_err(|refusal| refusal.kind)? {
            Some(Answer::Volume(volume)) => Ok((volume.is_block, volume.bytes, volume.consistency)),
            other => panic!("{other:?}"),
        }
    };
    raise_level(&bench, 1);
    assert_eq!(send(None, "vm", true).await, Err(ErrorCode::Later));
    raise_level(&bench, 2);
    let device = Ok((true, MIB, Some("cached".to_owned())));
    assert_eq!(send(None, "vm", true).await, device);
    assert_eq!(send(None, "vm", true).await, device);
    assert_eq!(send(None, "vm", false).await, Err(ErrorCode::Exists));
    assert!(send(None, "files", false).await.is_ok());
    assert_eq!(send(Some(1), "copy", false).await, Err(ErrorCode::Invalid));
    assert_eq!(send(Some(2), "copy", true).await, Err(ErrorCode::Invalid));
    assert_eq!(send(Some(1), "copy", true).await, device);
}
