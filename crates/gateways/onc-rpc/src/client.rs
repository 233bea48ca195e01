//! A blocking client for heartbeats and tests. It can send what a kernel would not, such as a chosen xid or a forged user.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::limits::RECORD_MAX;
use crate::message::{self, AuthSys, Header, Rejection};
use crate::record::{self, Mark};
use crate::xdr::{DecodeError, Decoder, Encoder};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Why a call has no results.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The connection failed.
    #[error("the RPC connection failed: {0}")]
    Io(#[from] io::Error),
    /// The reply is malformed.
    #[error("cannot decode the reply: {0}")]
    Decode(#[from] DecodeError),
    /// The server did not execute the call.
    #[error("the server rejected the call: {0}")]
    Rejected(#[from] Rejection),
}

/// A connection from an unprivileged port.
pub struct Client {
    /// The header of the next call. Each call increments the xid.
    pub header: Header,
    stream: TcpStream,
}

impl Client {
    /// Connects to one version of a program, as root.
    pub fn connect(server: SocketAddr, program: u32, version: u32) -> io::Result<Client> {
        Client::connect_within(server, program, version, TIMEOUT)
    }

    /// Like [`Client::connect`], with a timeout for connecting and for each read and write.
    pub fn connect_within(
        server: SocketAddr,
        program: u32,
        version: u32,
        timeout: Duration,
    ) -> io::Result<Client> {
        let stream = TcpStream::connect_timeout(&server, timeout)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        // Calls of different clients must not look like retransmissions.
        let xid = u32::from(stream.local_addr()?.port()) << 16;
        Ok(Client {
            header: Header { xid, program, version, procedure: 0, auth: Some(AuthSys::default()) },
            stream,
        })
    }

    /// Calls a procedure, and returns its encoded results.
    pub fn call(&mut self, procedure: u32, args: &Encoder) -> Result<Vec<u8>, ClientError> {
        self.send(procedure, args)?;
        self.receive().map(|(_, results)| results)
    }

    /// Sends a call without waiting for its reply. Returns its xid.
    pub fn send(&mut self, procedure: u32, args: &Encoder) -> io::Result<u32> {
        let header = Header { procedure, ..self.header.clone() };
        self.header.xid = header.xid.wrapping_add(1);
        let mut message = header.encode();
        message.append(args.clone());
        self.send_raw(&record::frame(message).to_vec())?;
        Ok(header.xid)
    }

    /// Sends bytes as they are, without a record mark.
    pub fn send_raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Waits for the next reply, which must have one fragment. Returns its xid and its encoded results.
    pub fn receive(&mut self) -> Result<(u32, Vec<u8>), ClientError> {
        let mut mark = [0; crate::xdr::UNIT];
        self.stream.read_exact(&mut mark)?;
        let mark = Mark(u32::from_be_bytes(mark));
        if !mark.is_last() || mark.len() > RECORD_MAX {
            return Err(DecodeError::TooLong.into());
        }
        let mut record = vec![0; mark.len()];
        self.stream.read_exact(&mut record)?;
        let mut input = Decoder::new(&record);
        match message::decode_reply(&mut input)? {
            (xid, None) => Ok((xid, input.rest().to_vec())),
            (_, Some(rejection)) => Err(rejection.into()),
        }
    }
}
