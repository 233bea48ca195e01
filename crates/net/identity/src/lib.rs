//! Process identities: certificates, the cluster CA and mutual TLS.
//!
//! Each process has a [`Name`] that consists of its cluster, role and node. The name is in the certificate that the
//! cluster's [`Authority`] has [`Issued`], and [`Credentials`] use that certificate for TLS. Both sides of a connection
//! present a certificate and accept only names from their own cluster. Host names and addresses are not checked.
//!
//! [`Credentials::health`] warns before a certificate expires, and explains failed handshakes.
//!
//! | module | has |
//! |---|---|
//! | `name`, `volumes` | the name of a process; the volumes that a client is limited to |
//! | `authority`, `pending` | the CA; the key of a process that enrolls or renews |
//! | `bundle` | trust bundles and the fingerprints of CAs |
//! | `credentials`, `files` | a process's TLS credentials and their rotation; the files that hold them |
//! | `cipher` | the choice of TLS ciphers |
//! | `peer`, `foreign` | verification of peers, and of the replicators of other clusters |
//! | `health`, `failures`, `validity` | warnings about expiry; failed handshakes; a certificate's validity period |

mod authority;
pub mod bundle;
mod cipher;
mod credentials;
mod failures;
mod files;
mod foreign;
mod health;
mod name;
mod peer;
mod pending;
mod validity;
mod volumes;

pub use authority::{Authority, AuthorityError, Issued};
pub use credentials::{Credentials, CredentialsError};
pub use failures::explain_invalid;
pub use files::{FileError, replace as replace_file};
pub use foreign::{BundleError, ForeignTrust};
pub use health::{Health, Warning, WarningKind};
pub use name::{GATEWAY_SUFFIX, Name, NameError, Role, check_node};
pub use peer::{PeerError, name_of};
pub use pending::{PendingEnrollment, client_without_certificate, is_good};
pub use volumes::volumes_of;

#[cfg(test)]
mod tests;
