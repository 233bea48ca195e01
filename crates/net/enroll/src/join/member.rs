//! What a member does: it joins once, and then checks in for as long as it runs.

use std::sync::Arc;
use std::time::Duration;

use identity::{Authority, Credentials, Name, PendingEnrollment, Role, bundle};
use status::CertificateReport;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::protocol::call;
use super::{Call, CheckIn, Grant, Join, JoinError, Membership, Token};
use crate::client::LEFT_MIN;

/// The pause between check-ins.
const IDLE_PAUSE: Duration = Duration::from_secs(5);

/// The pause during a rotation and after a failure.
const BUSY_PAUSE: Duration = Duration::from_secs(1);

/// How long check-ins may fail before that is logged. An election is shorter.
const QUIET: Duration = Duration::from_secs(15);

/// A replica that reaches no leader renews its own certificate once it expires within this.
const LAST_RESORT: Duration = Duration::from_secs(24 * 60 * 60);

impl Membership {
    /// Joins with a token, durably. `cluster` is the cluster whose data the directory contains, if any; for
    /// `generation`, see [`Join::generation`]. Repeating an attempt that failed does not count as another use.
    #[border::boxed]
    pub async fn join(
        &self,
        token: &Token,
        role: Role,
        node: &str,
        cluster: Option<Uuid>,
        generation: Option<u32>,
    ) -> Result<(), JoinError> {
        let key = PendingEnrollment::new(String::new())?;
        let join = Join {
            token: token.id.clone(),
            proof: token.secret.clone(),
            role: role.to_string(),
            node: node.to_owned(),
            cluster,
            generation,
            is_member: self.name()?.is_some(),
            secret: self.read_or_create()?.secret,
            public_key: key.public_key().to_vec(),
        };
        let (_, grant) = call(&token.addresses, &token.authorities, None, &Call::Join(join)).await?;
        self.store(&grant, &key, Some(&token.id))?;
        tracing::info!(name = grant.name, "joined the cluster");
        Ok(())
    }

    /// Returns once the certificate is valid. One that has expired, or that a crash left incomplete, is renewed first.
    #[border::boxed]
    pub async fn ready(&self, name: &Name) -> Result<(), JoinError> {
        if self.lasts(Duration::ZERO) || (name.role == Role::Metadata && self.issue_own(name).is_ok()) {
            return Ok(());
        }
        tracing::warn!("the certificate is not valid; waiting for the metadata leader to renew it");
        loop {
            match self.check_in(name, None, &[]).await {
                Err(JoinError::Unreachable(_)) => sleep(BUSY_PAUSE).await,
                done => return done.map(drop),
            }
        }
    }

    /// Checks in periodically, and publishes the addresses of the replicas. `first` is tried before the stored addresses.
    /// Never returns.
    #[border::boxed]
    pub async fn keep(
        self,
        who: Arc<Credentials>,
        mut first: Vec<String>,
        addresses: watch::Sender<Vec<String>>,
    ) {
        let (mut succeeded, mut logged) = (Instant::now(), None);
        loop {
            who.reload();
            let pause = match self.check_in(who.name(), Some(&who), &first).await {
                Ok((leader, grant)) => {
                    (first, succeeded, logged) = (vec![leader], Instant::now(), None);
                    who.reload();
                    who.note_renewal(None);
                    let is_busy = grant.is_rotating || grant.certificate.is_some();
                    if !grant.addresses.is_empty() && *addresses.borrow() != grant.addresses {
                        addresses.send_replace(grant.addresses);
                    }
                    if is_busy { BUSY_PAUSE } else { IDLE_PAUSE }
                }
                Err(mut error) => {
                    if who.name().role == Role::Metadata && !self.lasts(LAST_RESORT) {
                        error = self.issue_own(who.name()).err().unwrap_or(error);
                    }
                    let kind = Some(std::mem::discriminant(&error));
                    let is_lasting =
                        succeeded.elapsed() > QUIET || !matches!(error, JoinError::Unreachable(_));
                    if is_lasting && logged != kind {
                        tracing::warn!(%error, "cannot keep the certificate up to date; retrying");
                        logged = kind;
                    }
                    who.note_renewal(Some(error.to_string()));
                    if is_lasting { IDLE_PAUSE } else { BUSY_PAUSE }
                }
            };
            sleep(pause).await;
        }
    }

    /// Reports the certificate that `who` has loaded, and stores the answer. Returns the leader's address too.
    async fn check_in(
        &self,
        name: &Name,
        who: Option<&Credentials>,
        first: &[String],
    ) -> Result<(String, Grant), JoinError> {
        let (state, key) = (self.read_or_create()?, PendingEnrollment::new(String::new())?);
        let mut certificate =
            CertificateReport { identity: name.to_string(), ..CertificateReport::default() };
        if let Some(health) = who.map(Credentials::health) {
            (certificate.expires, certificate.ca_expires) = (health.expires, health.ca_expires);
            (certificate.signed_by, certificate.trusted) = (health.signed_by, health.trusted);
        }
        let trusted = match who {
            Some(_) => certificate.trusted.clone(),
            None => bundle::fingerprints(&self.bundle()),
        };
        let lacks_keys = name.role == Role::Metadata && Authority::load(self.certs()).is_err();
        let renew = lacks_keys || !self.lasts(LEFT_MIN);
        // The handshake would fail with an invalid certificate. The secret then authenticates this member.
        let who = who.filter(|_| !renew || self.lasts(Duration::ZERO));
        let check_in =
            CheckIn { certificate, secret: state.secret, renew, public_key: key.public_key().to_vec() };
        let (leader, grant) =
            call(&[first, &state.addresses].concat(), &trusted, who, &Call::CheckIn(check_in)).await?;
        // On another thread, because syncing files must not delay the requests that this runtime serves.
        let files = self.clone();
        let stored =
            tokio::task::spawn_blocking(move || files.store(&grant, &key, None).map(|()| grant)).await;
        Ok((leader, stored.map_err(|why| self.unusable(why.into()))??))
    }
}
