//! Block volumes, whose secondary starts with a file of its own.

use namespace::replication::{Action, Outline};
use namespace::wire::{Reader, Wire};
use namespace::{Attr, LoggedWrite, Reply};
use random::content;
use site_fixture::{Mount, SIZE, names};
use types::block::FILE_NAME;
use types::{Dseq, Ino, Nanos, VolumeOptions};

use super::rounds::send_part;
use super::world::{EAST, WEST, World};
use crate::ErrorKind;

const MIB: usize = 1 << 20;

fn block() -> VolumeOptions {
    let mut options = VolumeOptions::default();
    options.set_block();
    options
}

/// The only file of a site's volume.
fn file(world: &World, site: usize) -> Attr {
    let mut all = names(&world.clusters[site].metadata(), world.volumes[site][0]);
    all.retain(|(.., attr)| attr.ino != Ino::ROOT);
    let [(_, name, attr)] = &all[..] else { panic!("{all:?}") };
    assert_eq!(name, FILE_NAME.as_bytes());
    *attr
}

async fn write(world: &World, site: usize, mebibytes: u64) {
    let (ino, mut mount) = (file(world, site).ino, world.mount(site));
    for at in 0..mebibytes {
        mount.write(ino, (3 * at + 1) << 20, &content(at, MIB), MIB).await;
    }
}

#[tokio::test]
async fn the_first_round_replaces_the_blank_file_of_the_secondary() {
    let mut world = World::new(0, 1, [block(), block()]);
    write(&world, EAST, 1).await;
    world.create().await;
    world.round(EAST).await;
    let copy = file(&world, WEST);
    assert_eq!((copy.size, copy.allocated), (SIZE, MIB as u64));
}

#[tokio::test]
async fn a_promotion_grows_a_secondary_that_is_smaller_than_its_file() {
    let mut world = World::new(0, 1, [block(), block()]);
    let (west, ino) = (world.volumes[WEST][0], file(&world, EAST).ino);
    world.mount(EAST).write(ino, 2 * SIZE - MIB as u64, &content(1, MIB), MIB).await;
    world.create().await;
    world.round(EAST).await;
    assert_eq!(world.clusters[WEST].metadata().volume(west).limit, SIZE);
    world.force(WEST).await;
    let size = world.clusters[WEST].metadata().volume(west).limit;
    assert_eq!((size, file(&world, WEST).size), (2 * SIZE, 2 * SIZE));
}

#[tokio::test]
async fn a_secondary_that_was_written_to_needs_a_resync() {
    for is_logged in [false, true] {
        let world = World::new(0, 1, [block(), block()]);
        if is_logged {
            let write = LoggedWrite {
                dseq: Dseq(1),
                offset: 0,
                time: Nanos(1),
                kill_priv: false,
                data: vec![1; 512],
            };
            let ino = file(&world, WEST).ino;
            assert_eq!(world.mount(WEST).log(ino, vec![write]), Reply::Done);
        } else {
            write(&world, WEST, 1).await;
        }
        world.create().await;
        assert_eq!(world.refusal(EAST).await, ErrorKind::NeedsResync);
    }
}

#[tokio::test]
async fn a_secondary_that_leaves_during_its_first_round_gets_a_blank_file_again() {
    let mut world = World::new(0, 1, [block(), block()]);
    write(&world, EAST, 3).await;
    world.create().await;
    send_part(&mut world, MIB as u64).await;
    world.change(WEST, Action::Delete).await.unwrap();
    world.clusters[WEST].metadata().fsck();
    let blank = file(&world, WEST);
    assert_eq!((blank.size, blank.allocated), (SIZE, 0));
    assert!(Mount::open(&world.clusters[WEST], world.volumes[WEST][0]).is_ok());
}

#[tokio::test]
async fn volumes_of_different_modes_are_refused() {
    for options in [[block(), VolumeOptions::default()], [VolumeOptions::default(), block()]] {
        let world = World::new(0, 1, options);
        world.create().await;
        assert_eq!(world.refusal(EAST).await, ErrorKind::Mismatch);
    }
}

#[test]
fn the_mode_is_the_second_bit_of_an_outlines_last_byte() {
    let outline =
        Outline { name: "a".into(), size: 7, used: 8, next_ino: Ino(9), is_encrypted: true, is_block: true };
    let mut bytes = Vec::new();
    outline.write(&mut bytes);
    assert_eq!((bytes.len(), bytes[29]), (30, 3));
    assert_eq!(Reader::new(&bytes).whole(), Ok(outline));
    bytes[29] = 4;
    assert!(Reader::new(&bytes).whole::<Outline>().is_err());
}
