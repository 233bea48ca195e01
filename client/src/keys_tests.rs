use std::sync::Arc;

use codec::MasterKeys;
use meta_client::Session;
use meta_client::memory::MemoryService;
use namespace::{Command, Cred, EarlierKey, KeyChange, PlacementChange, Reply};
use types::{Feature, VolumeId, VolumeOptions};

use super::{Rotation, look_up, unwrap};

const VOLUME: VolumeId = VolumeId(1);
const LEVEL: u32 = Feature::EarlierKeys.level();

/// Each key repeats one letter.
fn master(keys: &[(u32, &str)]) -> MasterKeys {
    let lines: Vec<_> =
        keys.iter().map(|(version, letter)| format!("{version}:{}", letter.repeat(32))).collect();
    MasterKeys::parse(&lines.join("\n")).expect("keys")
}

/// A mounted volume, whose first master key is 1, "a".
struct Mounted {
    service: Arc<MemoryService>,
    session: Session,
    rotation: Rotation,
}

impl Mounted {
    async fn at(level: u32) -> Mounted {
        let mut mounted = Mounted::without_key(level).await;
        assert_eq!(mounted.follow(&[(1, "a")]).await, 1);
        mounted
    }

    async fn without_key(level: u32) -> Mounted {
        let (service, mut options) = (Arc::new(MemoryService::new()), VolumeOptions::default());
        options.set("encryption", "aes-256-gcm").expect("an option");
        service.run(Command::Placement(PlacementChange::RaiseLevel { level }));
        let (name, cred) = (b"v".to_vec(), Cred { uid: 0, gid: 0 });
        service.run(Command::CreateWithOptions {
            options,
            name,
            limit: 1 << 30,
            hash_key: [1; 16],
            mode: 0o755,
            cred,
        });
        service.run(Command::RegisterNode { node: 1, incarnation: 1 });
        let session = Session::open(service.clone(), VOLUME, 1, 1).await.expect("a session");
        Mounted { service, session, rotation: Rotation::default() }
    }

    async fn keys(&self) -> (Vec<u8>, Vec<EarlierKey>) {
        look_up(&self.session, namespace::lookup_keys(VOLUME)).await.expect("the keys")
    }

    /// Returns the version that the volume shows afterwards.
    async fn follow(&mut self, keys: &[(u32, &str)]) -> u32 {
        self.rotation.follow(&self.session, &master(keys)).await.expect("followed");
        codec::version_of(&self.keys().await.0).expect("a version")
    }

    async fn opens_with(&self, keys: &[(u32, &str)]) -> bool {
        unwrap(&self.session, &master(keys), None).await.is_ok()
    }

    fn change(&self, change: PlacementChange) {
        assert_eq!(self.service.run(Command::Placement(change)), Reply::Done);
    }
}

#[tokio::test]
async fn a_rotation_waits_until_the_replaced_key_is_kept() {
    let mut volume = Mounted::at(LEVEL - 1).await;
    let (mistyped, right) = ([(1, "a"), (2, "x")], [(1, "a"), (2, "b")]);
    assert!(volume.opens_with(&mistyped).await && volume.opens_with(&right).await);
    assert_eq!(volume.follow(&right).await, 1);
    volume.change(PlacementChange::RaiseLevel { level: LEVEL });
    assert_eq!(volume.follow(&right).await, 2);
    assert!(volume.opens_with(&[(2, "b")]).await && volume.keys().await.1.len() == 1);
}

#[tokio::test]
async fn a_mount_confirms_only_a_key_that_it_can_unwrap() {
    let mut volume = Mounted::at(Feature::KeyExpiry.level()).await;
    // The row with the time of the confirmation.
    let row = || namespace::Query::RowsAt { keys: vec![b"\x01\0\0\0\x01K\x02".to_vec()] };
    let exists = |answer| matches!(answer, Ok(namespace::Answer::Rows(rows)) if !rows.is_empty());
    let keys = [(1, "a"), (2, "b")];
    assert_eq!(volume.follow(&keys).await, 2);
    assert!(exists(volume.session.read(row()).await));

    let (old, new) = (volume.keys().await.0, master(&[(2, "x")]).wrap(&codec::VolumeKey::generate()));
    volume.change(PlacementChange::Keys { volume: VOLUME, change: KeyChange::Store { old, new } });
    volume.rotation.confirmed = None;
    volume.follow(&keys).await;
    assert!(!exists(volume.session.read(row()).await));
}

#[tokio::test]
async fn a_rotation_stops_waiting_if_the_old_master_key_is_removed() {
    let mut volume = Mounted::at(LEVEL - 1).await;
    assert_eq!(volume.follow(&[(1, "a"), (2, "b")]).await, 1);
    assert_eq!(volume.follow(&[(2, "b")]).await, 2);
    assert!(volume.opens_with(&[(2, "b")]).await);
}

#[tokio::test]
async fn a_rotation_without_room_is_reported_and_continues_after_a_deletion() {
    let (mut volume, mut version) = (Mounted::at(LEVEL).await, 1);
    loop {
        let (current, earlier) = volume.keys().await;
        let is_rotated = volume.follow(&[(version, "a"), (version + 1, "a")]).await > version;
        assert_eq!(is_rotated, namespace::has_room_for_key(current, earlier), "from version {version}");
        if !is_rotated {
            break;
        }
        version += 1;
    }
    let too_early = master(&[(version + 1, "a")]);
    assert!(volume.rotation.follow(&volume.session, &too_early).await.is_err());
    volume.change(PlacementChange::Keys { volume: VOLUME, change: KeyChange::Delete(vec![1]) });
    assert_eq!(volume.follow(&[(version, "a"), (version + 1, "a")]).await, version + 1);
}

#[tokio::test]
async fn a_key_with_a_comment_opens_its_volumes_and_protects_no_other() {
    let (mut volume, commented) = (Mounted::without_key(LEVEL).await, "a # b");
    assert!(!volume.opens_with(&[(1, commented)]).await && volume.keys().await.0.is_empty());

    // As release 0.4 has stored it.
    let new = master(&[(1, commented)]).wrap(&codec::VolumeKey::generate());
    let stored = volume.session.change_policy(namespace::PolicyChange::SetKey { old: Vec::new(), new }).await;
    assert_eq!(stored.expect("a reply"), Reply::Done);
    assert!(volume.opens_with(&[(1, commented)]).await);
    assert_eq!(volume.follow(&[(1, commented), (2, "c # d")]).await, 1);
    assert_eq!(volume.follow(&[(1, commented), (2, "c")]).await, 2);
}

#[test]
fn master_keys_may_be_saved_in_any_way() {
    let (dir, key) = (tempfile::tempdir().expect("a directory"), "k".repeat(32));
    let volume_key = codec::VolumeKey::generate();
    let wrapped = MasterKeys::new([("1", key.as_str())]).expect("a key").wrap(&volume_key);
    // A mounted Secret, and a key file.
    let file = dir.path().join("1");
    for (text, path) in [(format!("{key}\n"), dir.path()), (format!("# keys\n1:{key}\n"), file.as_path())] {
        for (way, bytes) in test_support::saved::ways(&text) {
            std::fs::write(&file, bytes).expect("write");
            assert_eq!(
                super::read_key_file(path).expect(way).unwrap(&wrapped).as_ref(),
                Ok(&volume_key),
                "{way}"
            );
        }
    }
}

#[tokio::test]
async fn master_keys_leave_a_volume_alone_that_moves_to_a_kms() {
    let mut volume = Mounted::at(LEVEL).await;
    let changes = vec![(VolumeOptions::KMS_KEY.into(), "k".into())];
    volume.change(PlacementChange::SetOptions { volume: VOLUME, changes });
    assert_eq!(volume.follow(&[(1, "a"), (2, "b")]).await, 1);
    assert!(volume.opens_with(&[(1, "a"), (2, "b")]).await);

    let wrapped =
        types::KmsWrapped { volume: VOLUME, key: "k".into(), version: "1".into(), ciphertext: vec![1] };
    let (old, new) = (volume.keys().await.0, wrapped.to_bytes().expect("short names"));
    volume
        .change(PlacementChange::Keys { volume: VOLUME, change: KeyChange::Store { old, new: new.clone() } });
    volume.rotation.follow(&volume.session, &master(&[(3, "c")])).await.expect("nothing to do");
    assert_eq!(volume.keys().await.0, new);
    for master in [Some(master(&[(1, "a")])), None] {
        let keys = super::Keys { master, operator: None, memory: tempfile::tempfile().expect("a file") };
        let unlocked = keys.unlock(&volume.session, &VolumeOptions::default()).await;
        assert!(matches!(unlocked, Err(super::UnlockError::InKms)) && keys.kept().is_none());
    }
}

#[tokio::test]
async fn a_mount_that_has_its_key_needs_no_other_to_resume() {
    let (volume, options) = (Mounted::at(LEVEL).await, VolumeOptions::default());
    let mut keys = super::Keys::without_holder(Some(master(&[(1, "a")])), None).expect("memory");
    keys.unlock(&volume.session, &options).await.expect("the key");
    keys.master = Some(master(&[(2, "b")]));
    keys.unlock(&volume.session, &options).await.expect("the kept key");
}

#[tokio::test]
async fn a_key_is_refused_for_a_volume_that_is_not_encrypted() {
    let Mounted { service, .. } = Mounted::at(LEVEL).await;
    service.run(Command::CreateWithOptions {
        options: VolumeOptions::default(),
        name: b"plain".to_vec(),
        limit: 1 << 30,
        hash_key: [2; 16],
        mode: 0o755,
        cred: Cred { uid: 0, gid: 0 },
    });
    let refused = super::require_encrypted(service.as_ref(), "plain").await;
    assert!(matches!(refused, Err(crate::StartError::NotEncrypted(_))), "{refused:?}");
    for name in ["v", "missing"] {
        super::require_encrypted(service.as_ref(), name).await.expect(name);
    }
}
