//! Serves volumes over the S3 API. A bucket is a volume, and a key is a path.
//!
//! The crate `s3s` parses requests and checks their signatures. All state is in the volumes, so any number of gateways
//! can serve the same buckets. A request passes through `http`, `api` and `bucket`, in this order.
//!
//! | module | has |
//! |---|---|
//! | `server` | the settings and the start |
//! | `http` | connections, limits and authorization |
//! | `api` | the operations of the S3 API |
//! | `bucket` | objects, listings and uploads in a volume |
//! | `key` | keys as paths |
//! | `record` | what is stored in an extended attribute |
//! | `conditions` | conditional requests |
//! | `checksum` | ETags and checksums |
//! | `transfer` | moving and hashing the bytes of objects |
//! | `access_keys` | the keys file |
//! | `reloaded` | settings that follow their files |
//! | `errors` | S3 errors for the errors of a volume |

mod access_keys;
mod api;
mod bucket;
mod checksum;
mod conditions;
mod errors;
mod http;
mod key;
mod record;
mod reloaded;
mod server;
mod transfer;

pub use http::tls::TlsFiles;
pub use reloaded::FileError;
pub use server::{Config, PORT, Server, StartError};
