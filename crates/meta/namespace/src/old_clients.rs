//! Answers for clients of releases before 0.3, which cannot decode a volume that has an option of feature level 2.
//!
//! A new volume gets `spread` and `node` without anybody asking for them, so old clients must be able to use it. They receive
//! every volume without the new options. That is safe because a client never sends a volume's row back: it sends commands, and the
//! service applies them to its own row.

use alloc::string::String;
use alloc::vec::Vec;
use types::{OtherOptions, VolumeOptions};

use crate::keys::{KeyReader, kind};
use crate::replication::ReplicationAnswer;
use crate::row::snapshot::Snapshot;
use crate::row::volume::Volume;
use crate::snapshots::keys::entry;
use crate::wire::Wire;
use crate::{Answer, SnapshotAnswer, VolumeInfo, row};

/// A volume that an old client would use wrongly.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnsupportedOption {
    /// The volume's name.
    pub volume: String,
    /// The name of the option that the client would ignore.
    pub option: &'static str,
}

/// Removes the options that old clients do not know from all volumes in an answer.
///
/// # Errors
/// The answer is one that precedes the opening of a volume, and the volume has an option that a client must obey. Lists and rows
/// never fail, so that one such volume does not keep a client from the others.
pub fn adapt_for_old_client(answer: &mut Answer) -> Result<(), UnsupportedOption> {
    match answer {
        Answer::Volume(volume) => admit(volume)?,
        Answer::Snapshots(SnapshotAnswer::Replication(ReplicationAnswer::State(_, members))) => {
            members.iter_mut().try_for_each(|member| admit(&mut member.volume))?;
        }
        Answer::Volumes(volumes) => volumes.iter_mut().for_each(|volume| strip(&mut volume.options)),
        Answer::Rows(rows) => rows.iter_mut().for_each(|(key, value)| strip_row(key, value)),
        _ => {}
    }
    Ok(())
}

fn admit(volume: &mut VolumeInfo) -> Result<(), UnsupportedOption> {
    if let Some(option) = first_requirement(&volume.options) {
        return Err(UnsupportedOption { volume: String::from_utf8_lossy(&volume.name).into_owned(), option });
    }
    strip(&mut volume.options);
    Ok(())
}

/// The first new option that is more than a preference. An option that is not listed here counts as a requirement.
fn first_requirement(options: &VolumeOptions) -> Option<&'static str> {
    let is_required = |(name, value): &(&str, String)| match *name {
        // The leader moves cold data, and new data goes to the cold class only if the volume has a class of its own.
        VolumeOptions::SPREAD
        | VolumeOptions::NODE
        | VolumeOptions::COLD_DEVICE_CLASS
        // An old client has no read cache. It ignores limits, which is better than losing a volume that it is using.
        | VolumeOptions::READ_CACHE
        | VolumeOptions::MAX_BYTES_PER_SECOND
        | VolumeOptions::MAX_IOPS
        | VolumeOptions::MAX_METADATA_OPS => false,
        VolumeOptions::ENCRYPTED_ATTRIBUTES => true,
        VolumeOptions::LOCALITY => value != "preferred",
        VolumeOptions::DEVICE_CLASS => value != "any",
        name => !VolumeOptions::NAMES.contains(&name),
    };
    let of_paths = (!options.paths.classes.is_empty()).then_some(VolumeOptions::DEVICE_CLASS);
    options.extensions().into_iter().find(is_required).map(|(name, _)| name).or(of_paths)
}

fn strip(options: &mut VolumeOptions) {
    options.others = OtherOptions::default();
    options.encrypts_attributes = false;
    options.paths.classes.clear();
    options.is_local_chosen = false;
}

/// Two kinds of row contain options: that of a volume, and that of a snapshot, which has a copy of it.
fn strip_row(key: &[u8], value: &mut Vec<u8>) {
    let Some((_, kind, mut rest)) = KeyReader::open(key) else { return };
    match (kind, rest.byte()) {
        (kind::VOLUME, _) => rewrite::<Volume>(value, |volume| volume),
        (kind::CATALOG, Some(entry::SNAPSHOT)) => rewrite::<Snapshot>(value, |snapshot| &mut snapshot.volume),
        _ => {}
    }
}

/// A corrupt row stays as it is, and the client reports it.
fn rewrite<T: Wire>(value: &mut Vec<u8>, volume_of: fn(&mut T) -> &mut Volume) {
    let Ok(mut body) = row::body::<T>(value) else { return };
    let options = &mut volume_of(&mut body).options.0;
    options.iter_mut().for_each(strip);
    options.take_if(|options| options.is_default());
    let born = row::born(value);
    *value = row::value(&body);
    row::set_born(value, born);
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use alloc::vec::Vec;
    use types::{VolumeId, VolumeOptions};

    use super::adapt_for_old_client;
    use crate::tests::World;
    use crate::{Answer, Command, Cred, PlacementChange, Query, Reply, SnapshotChange, keys};

    /// The answers that describe a volume with a snapshot, whose options are words such as `spread=wide`.
    fn answers(words: &str) -> [Answer; 3] {
        let (mut world, mut options) = (World::new(), VolumeOptions::default());
        for (name, value) in words.split(' ').filter_map(|word| word.split_once('=')) {
            options.set(name, value).expect("a valid option");
        }
        world.service(Command::Placement(PlacementChange::RaiseLevel { level: 2 }));
        let (name, cred) = (b"db".to_vec(), Cred { uid: 0, gid: 0 });
        let create = Command::CreateWithOptions {
            options,
            name,
            limit: 1 << 30,
            hash_key: [1; 16],
            mode: 0o755,
            cred,
        };
        let Reply::Volume(volume) = world.service(create) else { panic!("{words}: no volume") };
        let snapshot = SnapshotChange::Create { name: b"s".to_vec(), volumes: vec![(volume, true)] };
        let taken = world.service(Command::Snapshot(snapshot));
        assert!(!matches!(taken, Reply::Failed(_)), "{taken:?}");
        let (from, to) = (keys::prefix(volume, 0), keys::prefix(volume, u8::MAX));
        [
            Query::Volume { volume },
            Query::VolumesAfter { after: VolumeId(0), max: 9 },
            Query::Rows { from, to, max: 99 },
        ]
        .map(|query| world.ask(query))
    }

    #[test]
    fn a_volume_with_preferences_looks_like_one_without() {
        let preferences = "spread=narrow node=a locality=preferred deviceClass=any coldDeviceClass=hdd \
                           readCache=false maxBytesPerSecond=1Mi maxIops=10 maxMetadataOps=10";
        for known in ["", "redundancy=replica:2", "redundancy=replica:2 compression=lz4"] {
            for (mut answer, expected) in
                answers(&[known, preferences].join(" ")).into_iter().zip(answers(known))
            {
                assert_ne!(answer, expected);
                assert_eq!(adapt_for_old_client(&mut answer), Ok(()));
                assert_eq!(answer, expected, "{known}");
            }
        }
    }

    #[test]
    fn a_volume_with_a_requirement_is_listed_but_cannot_be_opened() {
        let refused = |mut answer: Answer| adapt_for_old_client(&mut answer).err().map(|why| why.option);
        for (words, option) in [
            ("deviceClass=ssd spread=narrow", "deviceClass"),
            ("locality=strict node=a redundancy=replica:1", "locality"),
            ("block=true consistency=cached", "block"),
        ] {
            assert_eq!(
                answers(words).into_iter().map(refused).collect::<Vec<_>>(),
                [Some(option), None, None]
            );
        }
        let [Answer::Volume(mut volume), ..] = answers("") else { panic!("no volume") };
        volume.options.set("pathPolicies", "1 ssd").expect("a summary");
        assert_eq!(refused(Answer::Volume(volume)), Some("deviceClass"));
    }
}
