//! Every command, one feature level too low. The samples come from the decoder, so a new command is tested too.

use meta_client::{CallError, MetaService};
use meta_raft::RowStore;
use namespace::wire::Reader;
use namespace::{
    Command, DecodeError, Envelope, Expected, Journaled, LeafCommand, PartitionChange, PlacementChange, Reply,
};
use types::{Errno, FEATURE_LEVEL, Nanos, VolumeId};

use super::{Options, Service, create, free, mount, small};

/// The bytes that precede the tag of a command, and those of the changes within commands.
const FAMILIES: [&[u8]; 10] = [
    &[],
    &[24],
    &[24, 17],
    &[24, 18],
    &[24, 32],
    &[27],
    &[27, 11, 0, 0, 0, 0, 0, 0, 0, 0],
    &[27, 20, 0, 0, 0, 0, 0, 0, 0, 0],
    &[28, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
    &[86, 0, 0, 0, 0],
];

/// The level of the first release that decodes these tags.
fn released_level(tags: &[u8]) -> u32 {
    match tags {
        // The leader sends the raise itself only when all replicas support it.
        [1..=23 | 32..=52 | 60 | 70..=72] | [24, 1] => 0,
        [25 | 26 | 53 | 54 | 73..=75] | [24, 2..=16] | [24, 17, 1..=12] | [24, 18, 1..=4] => 1,
        [27, 1..=10] | [27, 11, .., 1..=14] | [28, .., 1..=3] | [86, .., 1..=4] => 1,
        [29..=31 | 55 | 56 | 76] | [24, 33 | 40] | [24, 17, 20] | [24, 32, 1..=4] => 2,
        [27, 11, .., 20] | [27, 20, .., 1..=8] | [28, .., 4] => 2,
        [77] | [24, 34..=36] | [24, 18, 5] => 3,
        _ => FEATURE_LEVEL,
    }
}

/// Appends small numbers to `bytes` until they are a command.
fn complete(bytes: &[u8]) -> Option<Command> {
    match Reader::new(bytes).whole() {
        Err(DecodeError::Short) => (0..4).find_map(|next| complete(&[bytes, &[next]].concat())),
        result => result.ok(),
    }
}

fn every_command() -> Vec<Command> {
    let mut all = Vec::new();
    for tags in FAMILIES.iter().flat_map(|&family| (0..=u8::MAX).map(move |tag| [family, &[tag]].concat())) {
        let is_unknown = matches!(Reader::new(&tags).whole::<Command>(), Err(DecodeError::Tag { .. }));
        if !is_unknown && !FAMILIES.iter().any(|family| family.starts_with(&tags)) {
            let command = complete(&tags).unwrap_or_else(|| panic!("no sample for the tags {tags:?}"));
            assert_eq!(command.level(), released_level(&tags), "{command:?}");
            all.push(command);
        }
    }
    assert!(all.len() > 130, "only {} commands", all.len());
    all
}

fn start() -> (tempfile::TempDir, Service) {
    let (data, options) = (tempfile::tempdir().unwrap(), Options { reclaim: false, ..small() });
    Service::create(data.path(), &options).unwrap();
    let service = Service::open(data.path(), options).unwrap();
    (data, service)
}

async fn change(service: &Service, change: PlacementChange) {
    assert_eq!(service.call(free(Command::Placement(change))).await, Ok(Reply::Done));
}

#[tokio::test]
async fn no_command_is_logged_below_its_level() {
    let ((_data, service), commands) = (start(), every_command());
    let slot = create(&mount(&service).await, 0, 1, "a").slot;
    let position = || service.running.rows.applied().position;
    for level in 1..=FEATURE_LEVEL {
        let (new, before) = (commands.iter().filter(|command| command.level() == level), position());
        for command in new.clone() {
            let refused = Ok(Reply::Failed(Errno::EOPNOTSUPP));
            assert_eq!(service.call(free(command.clone())).await, refused, "{command:?}");
            let item = Journaled { time: Nanos(1), expected: Expected::Reply, command: command.clone() };
            let request = Command::ForRequest { request: 1, command: LeafCommand(Box::new(command.clone())) };
            for command in [command.clone(), Command::Journal { commands: vec![item] }, request] {
                let reply = service.call_promised(Envelope { slot, command }).await;
                assert!(matches!(reply, Err(CallError::Refused(_))), "{reply:?}");
            }
            assert_eq!(position(), before, "{command:?}");
        }
        change(&service, PlacementChange::RaiseLevel { level }).await;
        // With a sequence number that skips one, a command is logged but does not run.
        let slot = slot.map(|slot| namespace::SlotRef { seq: 2, ..slot });
        for command in new.cloned() {
            assert_eq!(service.call(Envelope { slot, command }).await, Ok(Reply::SlotMisuse));
        }
    }
}

#[tokio::test]
async fn a_mount_that_learns_a_level_before_its_partition_only_retries() {
    let (_data, service) = start();
    change(&service, PlacementChange::RaiseLevel { level: 1 }).await;
    change(&service, PlacementChange::Partitions(PartitionChange::Begin { own: 1, first: VolumeId(16) }))
        .await;
    let info = mount(&service).await;
    let resume = Command::ResumeFrom { fenced: types::SessionId(99), locks: Vec::new() };
    let early = [
        Envelope { command: resume, ..create(&info, 0, 1, "a") },
        free(Command::FenceSession { volume: info.volume, session: info.session }),
    ];
    for envelope in early.clone() {
        assert!(matches!(service.call(envelope).await, Err(CallError::Lost(_))));
    }
    change(&service, PlacementChange::RaiseLevel { level: 2 }).await;
    for envelope in early {
        assert_eq!(service.call(envelope).await, Ok(Reply::Done));
    }
}
