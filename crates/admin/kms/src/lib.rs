//! Keeps the keys of volumes wrapped by a key management service (KMS). Only the operator uses it.
//!
//! docs/design/kms.md has the design.
//!
//! | module | has |
//! |---|---|
//! | `settings` | which KMS, and how to authenticate |
//! | `client` | wrapping and unwrapping, which bind a key to its cluster and volume |
//! | `vault`, `aws` | the protocols of Vault or OpenBao Transit, and of AWS KMS |
//! | `keeper` | creating a volume's key, moving it to the KMS and back, and rotating it |

mod aws;
mod client;
mod keeper;
mod settings;
#[cfg(test)]
mod tests;
mod vault;

pub use client::{Kms, KmsError};
pub use codec::MasterKeys;
pub use keeper::{Keeper, KeeperError, Records, Sweep};
pub use settings::{Provider, Settings, SettingsError};
