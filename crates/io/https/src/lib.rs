//! TLS to servers outside the cluster, with the certificates that a user has named.
//!
//! The clients of the AWS SDK and of kube refuse the usual self-signed certificate, and accept no other verifier.
//!
//! | module | has |
//! |---|---|
//! | `trust` | the verifier of a server's certificate |
//! | `connector` | connections for hyper, with any TLS settings |

mod connector;
mod trust;

pub use connector::{Connecting, Connector, Stream};
pub use trust::NamedTrust;
