//! The client of the control protocol: the CSI driver sends requests to the engine on its node.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use request_id::{RequestId, SLOW, warn_limited};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, socket_with};

use crate::packet::{receive, send};
use crate::request::{Answer, Refusal, Request, Traced};

/// The interval between attempts to connect while no engine listens.
const LOOK: Duration = Duration::from_millis(50);

/// A client of the engine that serves now. Another engine on the same socket takes its place unnoticed.
#[derive(Clone, Debug)]
pub struct Client {
    socket: PathBuf,
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// The engine refused the request.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// No engine answered in time. The request may have been carried out.
    #[error("no response from the engine at {}: {why}", .socket.display())]
    Silent {
        /// The socket that was tried.
        socket: PathBuf,
        /// The last error.
        why: io::Error,
    },
}

impl Client {
    /// A client of the engine that listens at `socket`, now or later.
    pub fn new(socket: &Path) -> Client {
        Client { socket: socket.to_path_buf() }
    }

    /// Sends a request and waits for its answer; blocks. While no engine listens, or when one dies meanwhile, the
    /// request is sent again until `patience` is over. Once an engine has taken the request its answer is waited for.
    pub fn ask(&self, request: &Request, patience: Duration) -> Result<Answer, AskError> {
        self.ask_until(request, Instant::now() + patience, None)
    }

    /// As [`Client::ask`], but also gives up after `limit` on an engine that has taken the request and does not answer.
    pub fn ask_within(&self, request: &Request, limit: Duration) -> Result<Answer, AskError> {
        let until = Instant::now() + limit;
        self.ask_until(request, until, Some(until))
    }

    fn ask_until(
        &self,
        request: &Request,
        until: Instant,
        deadline: Option<Instant>,
    ) -> Result<Answer, AskError> {
        loop {
            let why = match self.ask_once(request, &[], deadline) {
                Ok(answer) => return answer,
                Err(why) if why.kind() == io::ErrorKind::WouldBlock => io::ErrorKind::TimedOut.into(),
                Err(why) => why,
            };
            // The kernel's timeouts are coarser than this clock, and may expire a little early.
            if Instant::now() >= until || why.kind() == io::ErrorKind::TimedOut {
                return Err(AskError::Silent { socket: self.socket.clone(), why });
            }
            std::thread::sleep(LOOK);
        }
    }

    /// Sends a request with a mount's `devices` beside it; blocks. Never retried: an engine that dies may have read
    /// from the device, so after an error the mount is taken away and made anew.
    pub fn attach(&self, request: &Request, devices: &[BorrowedFd<'_>]) -> Result<Answer, AskError> {
        let asked = self.ask_once(request, devices, None);
        asked.unwrap_or_else(|why| Err(AskError::Silent { socket: self.socket.clone(), why }))
    }

    fn ask_once(
        &self,
        request: &Request,
        beside: &[BorrowedFd<'_>],
        deadline: Option<Instant>,
    ) -> io::Result<Result<Answer, AskError>> {
        let socket = self.connect(deadline)?;
        let (request_id, began) = (RequestId::current_or_new(), Instant::now());
        send(socket.as_fd(), &Traced { request_id: Some(request_id.0), request }, beside)?;
        let (received, took) = (receive(&socket), began.elapsed());
        if let Err(error) = &received {
            warn_limited!(%request_id, ?request, ?took, %error, "a volume request was not answered");
        }
        match received? {
            Some((Answer::Refused(refusal), _)) => {
                warn_limited!(%request_id, ?request, ?took, error = %refusal, "a volume request was refused");
                Ok(Err(refusal.into()))
            }
            Some((answer, _)) => {
                match took > SLOW {
                    true => warn_limited!(%request_id, ?request, ?took, "a volume request was slow"),
                    false => tracing::debug!(%request_id, ?request, ?took, "a volume request ended"),
                }
                Ok(Ok(answer))
            }
            None => Err(io::ErrorKind::ConnectionReset.into()),
        }
    }

    pub(crate) fn connect(&self, deadline: Option<Instant>) -> io::Result<OwnedFd> {
        let address = SocketAddrUnix::new(&self.socket)?;
        let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        if let Some(deadline) = deadline {
            let left = deadline.saturating_duration_since(Instant::now()).max(LOOK);
            // The send timeout also applies to connect(2), which waits while the engine's backlog is full.
            set_socket_timeout(&socket, Timeout::Send, Some(left))?;
            set_socket_timeout(&socket, Timeout::Recv, Some(left))?;
        }
        rustix::net::connect(&socket, &address)?;
        Ok(socket)
    }
}
