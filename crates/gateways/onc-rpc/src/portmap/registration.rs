//! Registers a server with the machine's `rpcbind`, which accepts changes only on its Unix socket.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::PROGRAM;
use super::table::{SET, Table, Transport, UNSET, universal_address};
use crate::limits::SMALL;
use crate::message::{self, Header, Rejection};
use crate::record::{self, Mark};
use crate::xdr::{DecodeError, Decoder};

/// Where `rpcbind` listens on Linux.
pub const RPCBIND_SOCKET: &str = "/run/rpcbind.sock";

const VERSION: u32 = 3;

/// How long all calls of one change may take.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Why `rpcbind` has not changed its table.
#[derive(Debug, thiserror::Error)]
pub enum RegistrationError {
    /// It does not run, or does not respond.
    #[error("cannot reach rpcbind: {0}")]
    Io(#[from] io::Error),
    /// Its reply is malformed.
    #[error("cannot decode the reply of rpcbind: {0}")]
    Decode(#[from] DecodeError),
    /// It did not execute a call.
    #[error("rpcbind rejected the call: {0}")]
    Rejected(#[from] Rejection),
}

/// The entries of a server in the table of `rpcbind`. Those of other servers are never replaced or removed.
#[derive(Clone, Debug)]
pub struct Registration {
    /// The socket of `rpcbind`.
    pub socket: PathBuf,
    /// What is registered.
    pub table: Table,
}

impl Registration {
    /// Adds the missing entries. Returns the numbers of the programs that another server has registered.
    pub async fn add(&self) -> Result<Vec<u32>, RegistrationError> {
        timeout(TIMEOUT, self.change(SET)).await.map_err(io::Error::from)?
    }

    /// Removes this server's entries.
    pub async fn remove(&self) -> Result<(), RegistrationError> {
        timeout(TIMEOUT, self.change(UNSET)).await.map_err(io::Error::from)?.map(drop)
    }

    async fn change(&self, procedure: u32) -> Result<Vec<u32>, RegistrationError> {
        let (mut stream, mut taken) = (UnixStream::connect(&self.socket).await?, Vec::new());
        let hosts = match self.table.server.ip() {
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => {
                vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()]
            }
            host => vec![host],
        };
        for &id in &self.table.programs {
            for &host in &hosts {
                // UNSET ignores the address. SET succeeds only if the entry is missing or has this address.
                if !self.call(&mut stream, SET, id, host).await? {
                    taken.push(id.0);
                } else if procedure == UNSET {
                    self.call(&mut stream, UNSET, id, host).await?;
                }
            }
        }
        taken.dedup();
        Ok(taken)
    }

    async fn call(
        &self,
        stream: &mut UnixStream,
        procedure: u32,
        (program, version): (u32, u32),
        host: IpAddr,
    ) -> Result<bool, RegistrationError> {
        let mut call = Header { xid: 1, program: PROGRAM, version: VERSION, procedure, auth: None }.encode();
        call.u32(program).u32(version).opaque(Transport::Tcp.network_id(host).as_bytes());
        // `rpcbind` takes the owner from the socket.
        call.opaque(universal_address(host, self.table.server.port()).as_bytes()).opaque(b"");
        stream.write_all(&record::frame(call).to_vec()).await?;

        let mark = Mark(stream.read_u32().await?);
        if !mark.is_last() || mark.len() > SMALL {
            return Err(DecodeError::TooLong.into());
        }
        let mut reply = vec![0; mark.len()];
        stream.read_exact(&mut reply).await?;
        let mut input = Decoder::new(&reply);
        match message::decode_reply(&mut input)? {
            (_, None) => Ok(input.bool()?),
            (_, Some(rejection)) => Err(rejection.into()),
        }
    }
}
