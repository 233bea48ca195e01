//! The target of a partition.

use alloc::vec::Vec;
use types::{Epoch, Errno, Feature, Nanos};

use super::grown;
use crate::partitions::target::key;
use crate::{
    Combined, Command, Envelope, PlacementChange, Reply, Rows, RowsError, Target, decode_envelope, describe,
    encode_envelope, target,
};

fn at(serial: u64, addresses: &[&str]) -> Target {
    Target { serial, addresses: addresses.iter().map(|one| (*one).into()).collect() }
}

fn set(target: Target) -> Command {
    Command::Placement(PlacementChange::Target(target))
}

fn raise() -> Command {
    Command::Placement(PlacementChange::RaiseLevel { level: Feature::MetadataServers.level() })
}

#[test]
fn a_late_or_invalid_target_changes_nothing() {
    let (world, first) = (&mut grown()[1], at(7, &["a", "b", "c"]));
    assert_eq!(world.service(set(first.clone())), Reply::Failed(Errno::EOPNOTSUPP));
    assert_eq!(world.service(raise()), Reply::Done);
    for (new, reply) in [
        (first.clone(), Reply::Done),
        (first.clone(), Reply::Done),
        (at(6, &["d", "e", "f"]), Reply::Failed(Errno::ESTALE)),
        (at(8, &["d", "e"]), Reply::Failed(Errno::EINVAL)),
        (at(8, &["d", "e", "e"]), Reply::Failed(Errno::EINVAL)),
        (at(8, &["d", "e", ""]), Reply::Failed(Errno::EINVAL)),
    ] {
        assert_eq!(world.service(set(new.clone())), reply, "{new:?}");
        assert_eq!(target(&world.rows).unwrap(), first);
    }
    assert!(first.excludes("d") && !first.excludes("a"));
    assert_eq!(world.service(set(at(8, &[]))), Reply::Done);
    assert!(!target(&world.rows).unwrap().excludes("d"));
    assert_eq!(world.service(set(first)), Reply::Failed(Errno::ESTALE));
}

#[test]
fn a_target_is_in_no_backup_and_ends_with_a_recovery() {
    let mut worlds = grown();
    for command in [raise(), set(at(7, &["a", "b", "c"]))] {
        assert_eq!(worlds[1].service(command), Reply::Done);
    }
    let value = worlds[1].rows.get(&key()).unwrap().unwrap();
    assert!(describe(&key(), &value).contains("target: "));
    let open = |at: u8| Ok::<_, RowsError>(worlds[usize::from(at)].rows.clone());
    let combined = Combined::open(worlds[0].rows.clone(), open).unwrap();
    assert_eq!(target(&combined).unwrap(), Target::default());

    let restored = Command::Restored { epoch: Epoch(0), sessions: Vec::new(), keep_until: Nanos(0) };
    assert_eq!(worlds[1].service(restored), Reply::Done);
    assert_eq!(target(&worlds[1].rows).unwrap(), Target::default());
}

#[test]
fn the_command_has_its_documented_bytes() {
    let envelope = Envelope { slot: None, command: set(at(7, &["ab"])) };
    let bytes = encode_envelope(&envelope);
    assert!(bytes.ends_with(&[36, 7, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 2, 0, 0, 0, b'a', b'b']), "{bytes:?}");
    assert_eq!(decode_envelope(&bytes), Ok(envelope));
}
