//! Handshakes that failed because of a certificate: their explanations, and a record of the recent ones.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use rustls::pki_types::CertificateDer;
use rustls::{CertificateError, Error};

use crate::peer::name_of;
use crate::validity::date;

/// How long a failure is reported. A peer that keeps failing is logged once in this time.
const KEPT: Duration = Duration::from_secs(60);

/// The most peers in the record. This also limits how much strangers can write to the log.
const PEERS_MAX: usize = 16;

/// The recent failures, by peer.
#[derive(Debug, Default)]
pub(crate) struct Failures(Mutex<BTreeMap<String, (Instant, String)>>);

impl Failures {
    /// Records and logs a failure, unless the record has one of this peer already, or is full.
    pub(crate) fn note(&self, peer: String, text: &str) {
        let mut recent = self.recent();
        if recent.len() < PEERS_MAX && !recent.contains_key(&peer) {
            recent.insert(peer, (Instant::now(), text.to_owned()));
            drop(recent);
            tracing::warn!(why = text, "a TLS handshake failed");
        }
    }

    /// Records the result of verifying a peer's certificate, and passes it on.
    pub(crate) fn verified<T>(
        &self,
        certificate: &CertificateDer<'_>,
        result: Result<T, Error>,
    ) -> Result<T, Error> {
        // The name is only a claim if the certificate is invalid. Parsing has limited it to harmless characters.
        let peer = name_of(certificate)
            .map_or_else(|_| "an unknown peer".to_owned(), |name| format!("{} {}", name.role, name.node));
        match &result {
            Ok(_) => drop(self.recent().remove(&peer)),
            // A wrong name is not recorded: it is normal for a moment when a pod's address is reused.
            Err(Error::InvalidCertificate(error)) => {
                if let Some(text) = explain_invalid(&format!("the certificate of {peer}"), error) {
                    self.note(peer, &text);
                }
            }
            Err(_) => {}
        }
        result
    }

    pub(crate) fn list(&self) -> Vec<String> {
        self.recent().values().map(|(_, text)| text.clone()).collect()
    }

    pub(crate) fn clear(&self) {
        self.recent().clear();
    }

    fn recent(&self) -> MutexGuard<'_, BTreeMap<String, (Instant, String)>> {
        let mut recent = self.0.lock();
        recent.retain(|_, (at, _)| at.elapsed() < KEPT);
        recent
    }
}

/// Says why a peer's certificate, called `subject`, is invalid and what to do. `None` unless its dates or its CA are the cause.
pub fn explain_invalid(subject: &str, error: &CertificateError) -> Option<String> {
    Some(match error {
        CertificateError::ExpiredContext { time, not_after } => format!(
            "{subject} expired on {}; renew it, or correct this machine's clock, which read {}",
            date(not_after.as_secs()),
            date(time.as_secs())
        ),
        CertificateError::NotValidYetContext { time, not_before } => format!(
            "{subject} is not valid until {}, but this machine's clock read {}; check the clocks of this \
             machine and of the one that issued it",
            date(not_before.as_secs()),
            date(time.as_secs())
        ),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => format!(
            "{subject} was signed by another CA than those in this process's ca.crt; issue both \
             certificates from the cluster's CA"
        ),
        _ => return None,
    })
}
