//! The SMB gateway: stock Samba on mounted volumes, with a generated configuration and its own user accounts.
//!
//! All of Samba's files are in one directory. The machine's Samba configuration and accounts are neither read nor changed.
//!
//! | module | has |
//! |---|---|
//! | `config` | shares, and the generated `smb.conf` |
//! | `options` | the Samba options that users may add |
//! | `encoding` | how a share stores the characters that SMB forbids in names |
//! | `users` | the users file, and the account databases that are generated from it |
//! | `nt_hash` | the password hash of NTLM |
//! | `server` | starts and supervises `smbd`, and reloads the users |

mod config;
mod encoding;
mod nt_hash;
mod options;
mod server;
mod users;

use std::path::PathBuf;

pub use self::config::{Config, Share};
pub use self::options::SambaOption;
pub use self::server::Samba;

/// Why Samba cannot be started, or has stopped.
#[derive(Debug, thiserror::Error)]
pub enum SmbError {
    /// An option or the users file is invalid.
    #[error("{0}")]
    Invalid(String),
    /// A file or directory cannot be used.
    #[error("cannot {verb} {}: {cause}", path.display())]
    File {
        /// What was tried.
        verb: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The system's error.
        cause: std::io::Error,
    },
    /// The address is in use, or is not one of this machine.
    #[error("cannot listen on {0}: {1}; stop the other SMB server, or choose another --listen")]
    Listen(std::net::SocketAddr, std::io::Error),
    /// Samba or nss_wrapper is not installed.
    #[error("cannot run smbd: {0}; install the packages samba, samba-vfs-modules and libnss-wrapper")]
    NotInstalled(String),
    /// `smbd` has ended without being asked to, or does not start to listen.
    #[error("smbd has failed; its messages are above")]
    Failed,
}

/// Whether a name of a share or user means nothing special in any of the generated files.
fn is_plain(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}
