//! The limits of volumes that encrypt attribute values.

use alloc::vec::Vec;
use alloc::{format, vec};
use types::{Errno, Feature, Ino, VolumeId, VolumeOptions};

use super::{ROOT, World};
use crate::limits::XATTR_COUNT_MAX;
use crate::two_way::{Attributes, Step, TwoWayChange};
use crate::{Command, PlacementChange, Reply, XattrMode};

const VOLUME: VolumeId = VolumeId(2);

#[test]
fn only_a_volume_that_encrypts_attributes_limits_their_number() {
    for (encrypts_attributes, one_more) in [(true, Reply::Failed(Errno::ENOSPC)), (false, Reply::Done)] {
        let (mut world, level) = (World::new(), Feature::EncryptedAttributes.level());
        world.service(Command::Placement(PlacementChange::RaiseLevel { level }));
        let mut options = VolumeOptions { encrypts_attributes, ..VolumeOptions::default() };
        options.set("encryption", "aes-256-gcm").unwrap();
        world.service(Command::CreateWithOptions {
            options,
            name: b"secret".to_vec(),
            limit: 1 << 36,
            hash_key: [1; 16],
            mode: 0o755,
            cred: ROOT,
        });
        let xattrs = (1..XATTR_COUNT_MAX).map(|number| (format!("user.{number:04}").into(), Vec::new()));
        let attributes = Attributes { mode: 0o755, xattrs: xattrs.collect(), ..Attributes::default() };
        let fill = TwoWayChange::Transaction(vec![Step::SetAttributes(Ino::ROOT, attributes)]);
        assert_eq!(world.service(Command::TwoWay(VOLUME, fill)), Reply::Done);

        let opened = world.service(Command::OpenSession { volume: VOLUME, node: 7, incarnation: 1 });
        let Reply::Session(session) = opened else { panic!("{opened:?}") };
        world.session = session;
        let calls = [("user.last", Reply::Done), ("user.more", one_more), ("user.last", Reply::Done)];
        for (name, expected) in calls {
            let command = Command::SetXattr {
                ino: Ino::ROOT,
                name: name.into(),
                value: Vec::new(),
                mode: XattrMode::Set,
                cred: ROOT,
            };
            assert_eq!(world.run(command), expected, "{name}");
        }
    }
}
