//! The keeper against a real Vault, and mocks of AWS KMS and of several Vault servers, all on loopback.

mod aws;
mod vault;
mod vault_service;

use std::collections::BTreeMap;

use codec::{MasterKeys, VolumeKey};
use parking_lot::Mutex;
use status::keys::{WrappedKey, WrappedKeyAction, WrappedKeyRequest};
use types::KmsWrapped;

use crate::{Keeper, KeeperError, Kms, Records, Settings, SettingsError};

/// A cluster in memory. All its volumes have the same Secret.
#[derive(Default)]
struct Cluster {
    id: &'static str,
    volumes: Mutex<BTreeMap<u32, WrappedKey>>,
    secret: Mutex<Option<MasterKeys>>,
}

#[async_trait::async_trait]
impl Records for Cluster {
    fn cluster(&self) -> String {
        self.id.to_owned()
    }

    async fn ask(&self, request: WrappedKeyRequest) -> Result<Vec<WrappedKey>, KeeperError> {
        let mut volumes = self.volumes.lock();
        match request.action {
            WrappedKeyAction::Get => {}
            WrappedKeyAction::ListAfter => {
                let is_listed =
                    |one: &&WrappedKey| one.kms_key.is_some() || KmsWrapped::is_format_of(&one.wrapped);
                let later = volumes.values().filter(|one| one.volume > request.volume);
                return Ok(later.filter(is_listed).take(2).cloned().collect());
            }
            WrappedKeyAction::Store { old, new } => {
                if let Some(one) = volumes.get_mut(&request.volume).filter(|one| one.wrapped == old) {
                    one.wrapped = new;
                }
            }
        }
        Ok(volumes.get(&request.volume).cloned().into_iter().collect())
    }

    async fn master_keys(&self, _: &WrappedKey) -> Result<MasterKeys, KeeperError> {
        self.secret.lock().clone().ok_or_else(|| KeeperError::Records("no Secret".into()))
    }
}

impl Cluster {
    fn put(&self, volume: u32, kms_key: Option<&str>, wrapped: Vec<u8>) {
        let (name, kms_key) = (Some(format!("v{volume}")), kms_key.map(str::to_owned));
        self.volumes.lock().insert(volume, WrappedKey { volume, name, kms_key, wrapped, is_exported: false });
    }

    fn delete(&self, volume: u32) {
        self.volumes.lock().get_mut(&volume).expect("a volume").name = None;
    }

    fn wrapped(&self, volume: u32) -> Vec<u8> {
        self.volumes.lock()[&volume].wrapped.clone()
    }

    fn version(&self, volume: u32) -> String {
        KmsWrapped::parse(&self.wrapped(volume)).expect("a key in the KMS").version
    }

    /// As for a new mount.
    async fn key(&self, kms: &Kms, volume: u32) -> Result<VolumeKey, KeeperError> {
        let keeper = Keeper { kms, records: self };
        keeper.key(keeper.stored(volume).await?).await
    }

    async fn refusal(&self, kms: &Kms, volume: u32) -> String {
        self.key(kms, volume).await.expect_err("no key").to_string()
    }
}

#[tokio::test]
async fn a_cluster_without_a_kms_knows_which_keys_its_volumes_need() {
    let (cluster, volume) = (Cluster::default(), types::VolumeId(1));
    let wrapped = |key: &str| {
        let wrapped = KmsWrapped { volume, key: key.into(), version: "1".into(), ciphertext: vec![7; 32] };
        wrapped.to_bytes().expect("short names")
    };
    cluster.put(1, None, wrapped("leaving"));
    cluster.put(2, Some("trash"), wrapped("trash"));
    cluster.put(3, Some("unmounted"), Vec::new());
    cluster.put(4, Some("unused"), Vec::new());
    cluster.delete(2);
    cluster.delete(4);
    let sweep = crate::Sweep::without_kms(&cluster).await.expect("a sweep");
    let needed = Vec::from_iter(sweep.needed.iter().map(|(key, is_live)| (key.as_str(), *is_live)));
    assert_eq!(needed, [("leaving", true), ("trash", false), ("unmounted", true)]);
    assert!(sweep.lacks_kms);
}

fn lookup<'a>(variables: &'a [(&'a str, &'a str)]) -> impl Fn(&str) -> Option<String> + 'a {
    move |name: &str| variables.iter().find(|one| one.0 == name).map(|one| one.1.to_owned())
}

/// The variables are the whole environment, so nothing of this machine's has an effect.
fn open(variables: &[(&str, &str)]) -> Kms {
    let get = lookup(variables);
    let settings = Settings::from_variables(&get).expect("valid").expect("a KMS");
    assert!(settings.address.as_ref().is_some_and(|address| address.starts_with("http://127.0.0.1:")));
    Kms::open(&settings, &get).expect("a client")
}

/// What holds for every KMS that has the key `volumes`. Leaves the volumes 1 and 2 in it, and returns their keys.
async fn create_move_and_swap(kms: &Kms, cluster: &Cluster) -> [VolumeKey; 2] {
    let keeper = Keeper { kms, records: cluster };
    cluster.put(1, Some("volumes"), Vec::new());
    let (first, second) = tokio::join!(cluster.key(kms, 1), cluster.key(kms, 1));
    let created = first.expect("a new key");
    assert_eq!(second.as_ref(), Ok(&created));

    let master = MasterKeys::parse(&format!("1:{}", "k".repeat(32))).expect("a master key");
    let moved = VolumeKey::generate();
    cluster.put(2, None, master.wrap(&moved));
    *cluster.secret.lock() = Some(master.clone());
    assert_eq!(cluster.key(kms, 2).await, Err(KeeperError::NotInKms));
    *cluster.secret.lock() = None;
    cluster.put(2, Some("volumes"), cluster.wrapped(2));
    assert_eq!(Vec::from_iter(keeper.sweep().await.expect("a sweep").stuck.into_keys()), [2]);
    *cluster.secret.lock() = Some(master.clone());
    for kms_key in [Some("volumes"), None, Some("volumes")] {
        cluster.put(2, kms_key, cluster.wrapped(2));
        assert!(keeper.sweep().await.expect("a sweep").stuck.is_empty());
        assert_eq!(master.unwrap(&cluster.wrapped(2)).ok(), kms_key.is_none().then(|| moved.clone()));
    }
    *cluster.secret.lock() = None;
    assert_eq!(cluster.key(kms, 2).await.as_ref(), Ok(&moved));

    // The metadata service stores only keys that name their volume, and a clone inherits that of its source.
    let mut renamed = KmsWrapped::parse(&cluster.wrapped(1)).expect("a key in the KMS");
    renamed.volume = types::VolumeId(3);
    cluster.put(3, Some("volumes"), renamed.to_bytes().expect("short names"));
    assert!(matches!(cluster.key(kms, 3).await, Err(KeeperError::Kms(_))));
    cluster.put(3, Some("volumes"), cluster.wrapped(1));
    assert_eq!(cluster.key(kms, 3).await.as_ref(), Ok(&created));
    let other = Cluster { id: "other", ..Cluster::default() };
    other.put(1, Some("volumes"), cluster.wrapped(1));
    assert!(matches!(other.key(kms, 1).await, Err(KeeperError::Kms(_))));

    // A mistyped name changes nothing.
    let before = cluster.wrapped(1);
    cluster.put(1, Some("mistyped"), before.clone());
    let sweep = keeper.sweep().await.expect("a sweep");
    assert!(sweep.keys["mistyped"].is_err() && sweep.keys["volumes"].is_ok(), "{sweep:?}");
    assert_eq!(cluster.key(kms, 1).await.as_ref(), Ok(&created));
    assert_eq!(cluster.wrapped(1), before);
    cluster.put(1, Some("volumes"), before);
    [created, moved]
}

#[test]
fn incomplete_settings_are_refused() {
    let read = |variables: &[(&str, &str)]| Settings::from_variables(&lookup(variables));
    let provider = |name| ("HOLDFAST_KMS_PROVIDER", name);
    assert_eq!(read(&[]), Ok(None));
    assert_eq!(read(&[provider("gcp")]), Err(SettingsError::Provider("gcp".into())));
    assert_eq!(read(&[provider("aws")]), Err(SettingsError::Missing("HOLDFAST_KMS_AWS_REGION")));
    assert_eq!(read(&[provider("vault")]), Err(SettingsError::Missing("HOLDFAST_KMS_ADDRESS")));
    let chained =
        [provider("aws"), ("HOLDFAST_KMS_AWS_REGION", "r"), ("HOLDFAST_KMS_REPLACED_KEYS", "a=b,b=c")];
    assert_eq!(read(&chained), Err(SettingsError::Replacement("a=b".into())));
    let without_token = [provider("vault"), ("HOLDFAST_KMS_ADDRESS", "http://127.0.0.1:1")];
    assert_eq!(read(&without_token), Err(SettingsError::Missing("HOLDFAST_KMS_SECRET")));
}
