//! Why a server ended a connection, never took it, or refused a call.

use std::io;
use std::net::SocketAddr;

use identity::{Credentials, explain_invalid};
use rustls::{AlertDescription, CertificateError, Error};

use crate::frame::FrameError;
use crate::message::RefusedCode;
use crate::wire::Broken;

/// The TLS error inside an error of a connection.
pub(crate) fn tls_error(why: &io::Error) -> Option<&Error> {
    why.get_ref()?.downcast_ref()
}

/// What an error of a connection means, and what to do about it.
pub(crate) fn explain(why: &io::Error) -> String {
    let explained = match tls_error(why) {
        Some(Error::InvalidCertificate(CertificateError::Other(why))) => Some(why.to_string()),
        Some(Error::InvalidCertificate(why)) => explain_invalid("the peer's certificate", why),
        Some(Error::AlertReceived(alert)) => Some(format!(
            "the peer rejected this process's certificate ({alert:?}); check that tls.crt belongs to \
             the peer's cluster and has the right role"
        )),
        _ => None,
    };
    explained.unwrap_or_else(|| why.to_string())
}

/// If `peer` rejected the dates or the CA of this process's certificate, reports that to `who` and returns the explanation.
pub(crate) fn note_alert(who: &Credentials, peer: SocketAddr, why: &io::Error) -> Option<String> {
    match tls_error(why)? {
        Error::AlertReceived(alert) => who.rejected_by(peer.ip(), *alert),
        _ => None,
    }
}

/// Why a server refuses or ends a connection, or refuses a call of a member of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Rejection {
    /// The peer showed no certificate.
    NoCertificate,
    /// The peer's certificate was issued by an untrusted CA.
    ForeignAuthority,
    /// The peer's certificate has expired, or a clock is wrong.
    Expired,
    /// The peer's certificate does not name a process of this cluster.
    ForeignName,
    /// The peer rejected this server's certificate: it expects another role or cluster, or trusts other CAs.
    Declined,
    /// The peer uses another protocol version.
    OtherVersion,
    /// The peer sent bytes that violate the protocol.
    Garbage,
    /// The peer sent a message above the maximum size.
    Oversized,
    /// The peer timed out, either silent or in the middle of a frame.
    Silent,
    /// The server has reached its connection limit.
    TooMany,
    /// The peer's role or node is not authorized for the call.
    NotAllowed,
    /// The peer asked an agent for data of a volume that the peer's node does not have open.
    NoSession,
    /// The peer's node was removed from the cluster.
    RemovedNode,
    /// The server does not know this kind of call.
    UnknownKind,
    /// The request cannot be decoded.
    Malformed,
}

impl Rejection {
    /// A word for logs and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Rejection::NoCertificate => "no-certificate",
            Rejection::ForeignAuthority => "foreign-authority",
            Rejection::Expired => "expired",
            Rejection::ForeignName => "foreign-name",
            Rejection::Declined => "declined",
            Rejection::OtherVersion => "other-version",
            Rejection::Garbage => "garbage",
            Rejection::Oversized => "oversized",
            Rejection::Silent => "silent",
            Rejection::TooMany => "too-many",
            Rejection::NotAllowed => "not-allowed",
            Rejection::NoSession => "no-session",
            Rejection::RemovedNode => "removed-node",
            Rejection::UnknownKind => "unknown-kind",
            Rejection::Malformed => "malformed",
        }
    }

    /// Classifies a failed handshake. Returns `None` if the peer simply disconnected.
    pub(crate) fn of_handshake(why: &io::Error) -> Option<Rejection> {
        Some(match tls_error(why)? {
            Error::NoCertificatesPresented => Rejection::NoCertificate,
            Error::InvalidCertificate(why) => match why {
                CertificateError::Expired
                | CertificateError::ExpiredContext { .. }
                | CertificateError::NotValidYet
                | CertificateError::NotValidYetContext { .. } => Rejection::Expired,
                CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                    Rejection::ForeignAuthority
                }
                CertificateError::Other(_) => Rejection::ForeignName,
                _ => Rejection::Garbage,
            },
            Error::AlertReceived(AlertDescription::CloseNotify | AlertDescription::UserCanceled) => {
                return None;
            }
            Error::AlertReceived(_) => Rejection::Declined,
            _ => Rejection::Garbage,
        })
    }

    /// Classifies the end of a connection. Returns `None` if the peer simply disconnected.
    pub(crate) fn of_connection(why: &Broken) -> Option<Rejection> {
        match why {
            Broken::Closed | Broken::Idle | Broken::Elsewhere(_) => None,
            Broken::Io(why) => Rejection::of_handshake(why),
            Broken::Frame(FrameError::TooLarge { .. }) => Some(Rejection::Oversized),
            Broken::Frame(_) | Broken::Unexpected => Some(Rejection::Garbage),
            Broken::OtherVersion(_) => Some(Rejection::OtherVersion),
            Broken::Silent | Broken::Unfinished => Some(Rejection::Silent),
        }
    }

    /// Classifies a refused call. Returns `None` if the call was valid and authorized, but failed for another reason.
    pub(crate) fn of_call(code: RefusedCode) -> Option<Rejection> {
        match code {
            RefusedCode::NotAllowed => Some(Rejection::NotAllowed),
            RefusedCode::UnknownKind => Some(Rejection::UnknownKind),
            RefusedCode::Malformed => Some(Rejection::Malformed),
            RefusedCode::Busy | RefusedCode::Failed | RefusedCode::Elsewhere => None,
        }
    }
}
