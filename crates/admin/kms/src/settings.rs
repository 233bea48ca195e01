//! Which KMS to use, and how to authenticate to it.

use std::collections::BTreeMap;
use std::path::PathBuf;

/// The settings of a KMS.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    /// Its kind.
    pub provider: Provider,
    /// The URL of its server. AWS has a default.
    pub address: Option<String>,
    /// A mounted Secret: `token` for Vault or access keys for AWS, unless there is a workload identity, and optionally `ca.crt`.
    pub secret: Option<PathBuf>,
    /// The key to use in place of each retired one.
    pub replaced_keys: BTreeMap<String, String>,
}

/// A kind of KMS, with its own settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Provider {
    /// The Transit engine of Vault or OpenBao.
    Vault {
        /// Where the engine is mounted.
        transit_path: String,
        /// The namespace in Vault.
        namespace: Option<String>,
        /// Where the Kubernetes or JWT auth method is mounted.
        auth_path: String,
        /// The role to log in as, and the file with the token for that. `None` uses the Secret's token.
        login: Option<(String, PathBuf)>,
    },
    /// AWS KMS.
    Aws {
        /// The region.
        region: String,
        /// The URL of STS, if it is not the region's.
        sts_endpoint: Option<String>,
    },
}

/// Why the settings are invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SettingsError {
    /// The provider is unknown.
    #[error("invalid HOLDFAST_KMS_PROVIDER {0:?}; use vault or aws")]
    Provider(String),
    /// The provider needs this variable.
    #[error("{0} is not set; see the chart's values under kms")]
    Missing(&'static str),
    /// The replacement of a key is malformed, or is replaced itself.
    #[error("invalid entry {0:?} in kms.replacedKeys; map each old key to one that is not replaced itself")]
    Replacement(String),
}

/// Reads `OLD=NEW` pairs, separated by commas.
fn replacements(text: &str) -> Result<BTreeMap<String, String>, SettingsError> {
    let mut all = BTreeMap::new();
    for pair in text.split(',').filter(|pair| !pair.is_empty()) {
        let (old, new) = pair.split_once('=').ok_or_else(|| SettingsError::Replacement(pair.to_owned()))?;
        all.insert(old.to_owned(), new.to_owned());
    }
    if let Some((old, new)) = all.iter().find(|(_, new)| all.contains_key(*new)) {
        return Err(SettingsError::Replacement(format!("{old}={new}")));
    }
    Ok(all)
}

impl Settings {
    /// Reads the variables that the chart sets. `None` if there is no KMS.
    pub fn from_variables(get: &dyn Fn(&str) -> Option<String>) -> Result<Option<Settings>, SettingsError> {
        let needed = |name: &'static str| get(name).ok_or(SettingsError::Missing(name));
        let path =
            |name: &str, default: &str| get(name).as_deref().unwrap_or(default).trim_matches('/').to_owned();
        let provider = match get("HOLDFAST_KMS_PROVIDER").as_deref() {
            None => return Ok(None),
            Some("vault") => {
                needed("HOLDFAST_KMS_ADDRESS")?;
                let login = match get("HOLDFAST_KMS_VAULT_ROLE") {
                    Some(role) => Some((role, PathBuf::from(needed("HOLDFAST_KMS_VAULT_JWT")?))),
                    None => needed("HOLDFAST_KMS_SECRET").map(|_| None)?,
                };
                Provider::Vault {
                    transit_path: path("HOLDFAST_KMS_VAULT_TRANSIT_PATH", "transit"),
                    namespace: get("HOLDFAST_KMS_VAULT_NAMESPACE"),
                    auth_path: path("HOLDFAST_KMS_VAULT_AUTH_PATH", "kubernetes"),
                    login,
                }
            }
            Some("aws") => Provider::Aws {
                region: needed("HOLDFAST_KMS_AWS_REGION")?,
                sts_endpoint: get("HOLDFAST_KMS_AWS_STS_ENDPOINT"),
            },
            Some(other) => return Err(SettingsError::Provider(other.to_owned())),
        };
        let (address, secret) = (get("HOLDFAST_KMS_ADDRESS"), get("HOLDFAST_KMS_SECRET").map(PathBuf::from));
        let replaced_keys = replacements(&get("HOLDFAST_KMS_REPLACED_KEYS").unwrap_or_default())?;
        Ok(Some(Settings { provider, address, secret, replaced_keys }))
    }

    /// The file of an entry of the Secret, if it has that.
    pub(crate) fn entry(&self, name: &str) -> Option<PathBuf> {
        self.secret.as_ref().map(|dir| dir.join(name)).filter(|file| file.exists())
    }
}
