//! Membership outside Kubernetes: a process joins with a [`Token`], and then checks in with the metadata leader.
//!
//! A check-in renews the certificate, follows a rotation of the CA, and updates the addresses of the replicas.
//! docs/FORMATS/join.md specifies the token, the protocol and the files.
//!
//! | module | has |
//! |---|---|
//! | `token` | the text of a token, and random secrets |
//! | `protocol` | the messages, and both ends of a connection |
//! | `membership` | the files of a member; creating a cluster |
//! | `member` | joining and checking in |

mod member;
mod membership;
mod protocol;
#[cfg(test)]
mod tests;
mod token;

pub use membership::{DIRECTORY, Membership};
pub use protocol::{Call, CheckIn, Grant, Join, Refusal, Registrar, serve};
pub use token::Token;

/// Why a process cannot join, or cannot renew its certificate. No message contains a secret.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The text is not a token.
    #[error(
        "the join token is incomplete or mistyped; copy the whole line that `holdfast token create` printed"
    )]
    Token,
    /// No leader answered.
    #[error("cannot reach the metadata leader ({0})")]
    Unreachable(String),
    /// Every server that answered has another CA. No secret was sent.
    #[error(
        "the server at {0} has another CA than expected: it belongs to another cluster, or the CA has been \
         rotated; create a new token, and pass it to --join or to `holdfast cert rejoin`"
    )]
    OtherAuthority(String),
    /// The leader refused.
    #[error("the metadata leader refused: {0}")]
    Refused(String),
    /// A file of the membership cannot be used.
    #[error("cannot use {}: {why}", .path.display())]
    Files {
        /// The file or directory.
        path: std::path::PathBuf,
        /// What is wrong.
        why: std::io::Error,
    },
    /// A file cannot be written.
    #[error(transparent)]
    Write(#[from] identity::FileError),
    /// A key or certificate cannot be created.
    #[error(transparent)]
    Authority(#[from] identity::AuthorityError),
    /// The kernel has no random numbers.
    #[error("cannot generate a secret: {0}")]
    Random(getrandom::Error),
}
