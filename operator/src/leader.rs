//! Leader election with a Lease. The holder is the leader, and another candidate takes over when renewals stop.
//!
//! Clocks are never compared: a candidate measures how long it has seen the same renewal. Two operators can still lead
//! briefly when a frozen leader resumes. That is harmless because all of their requests are idempotent.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use k8s_openapi::jiff::Timestamp;
use kube::api::PostParams;
use kube::{Api, Client};
use tokio::time::{Instant, sleep, timeout_at};

use crate::api::with_timeout;

/// The name of the Lease.
const NAME: &str = "holdfast-operator";

/// The Lease expires when it has not been renewed for this long.
const DURATION: Duration = Duration::from_secs(10);

/// The renewal deadline. A leader that misses it steps down before another candidate can take over.
const RENEWED_WITHIN: Duration = Duration::from_secs(7);

/// The interval at which the leader renews it, and other candidates read it.
const PERIOD: Duration = Duration::from_secs(2);

/// A participant in the election.
pub struct Candidate {
    api: Api<Lease>,
    /// Its identity in the Lease.
    name: String,
}

/// The Lease of the leader.
struct Held {
    lease: Lease,
    /// The start of the request that renewed it.
    renewed: Instant,
}

/// The last renewal that a candidate has observed, and since when.
#[derive(Default)]
struct Observed(Option<(LeaseSpec, Instant)>);

impl Observed {
    /// Whether the candidate `name` may take a Lease that it read at `now`.
    fn is_free(&mut self, spec: LeaseSpec, name: &str, now: Instant) -> bool {
        let holder = spec.holder_identity.as_deref().unwrap_or_default();
        if holder.is_empty() || holder == name {
            return true;
        }
        match &self.0 {
            Some((before, since)) if *before == spec => now.duration_since(*since) >= DURATION,
            _ => {
                self.0 = Some((spec, now));
                false
            }
        }
    }
}

impl Candidate {
    /// A candidate for the Lease in `namespace`.
    pub fn new(client: Client, namespace: &str, name: String) -> Candidate {
        Candidate { api: Api::namespaced(client, namespace), name }
    }

    /// Runs `lead` while this operator is the leader and `wait` otherwise, cancelling the other one on each change.
    /// Never returns.
    pub async fn run(&self, lead: impl AsyncFn(), wait: impl AsyncFn()) {
        loop {
            let held = tokio::select! {
                held = self.acquire() => held,
                () = wait() => continue,
            };
            tracing::info!(name = self.name, "became the leader");
            tokio::select! {
                () = self.keep(held) => tracing::warn!("lost leadership: could not renew the Lease"),
                () = lead() => {}
            }
        }
    }

    /// Releases the Lease so that another operator can take over immediately. If this one leads, it first runs `last`, briefly.
    pub async fn release(&self, last: impl Future<Output = ()>) {
        let Ok(Some(mut lease)) = with_timeout(self.api.get_opt(NAME)).await else { return };
        if let Some(spec) =
            lease.spec.as_mut().filter(|spec| spec.holder_identity.as_ref() == Some(&self.name))
        {
            let _ = tokio::time::timeout(PERIOD, last).await;
            spec.holder_identity = Some(String::new());
            // If that fails, it expires.
            let _ = with_timeout(self.api.replace(NAME, &PostParams::default(), &lease)).await;
        }
    }

    async fn acquire(&self) -> Held {
        let (mut observed, mut is_logged) = (Observed::default(), false);
        loop {
            match self.try_acquire(&mut observed).await {
                Ok(Some(held)) => return held,
                Ok(None) => is_logged = false,
                Err(error) if !is_logged => {
                    tracing::warn!(%error, "cannot read or acquire the leader Lease; will retry");
                    is_logged = true;
                }
                Err(_) => {}
            }
            sleep(PERIOD).await;
        }
    }

    async fn try_acquire(&self, observed: &mut Observed) -> kube::Result<Option<Held>> {
        let found = with_timeout(self.api.get_opt(NAME)).await?;
        let (is_new, mut lease) = match found {
            Some(lease) => (false, lease),
            None => (
                true,
                Lease {
                    metadata: ObjectMeta { name: Some(NAME.to_owned()), ..ObjectMeta::default() },
                    spec: None,
                },
            ),
        };
        let spec = lease.spec.take().unwrap_or_default();
        if !observed.is_free(spec.clone(), &self.name, Instant::now()) {
            return Ok(None);
        }
        let is_other = spec.holder_identity.as_ref() != Some(&self.name);
        let now = MicroTime(Timestamp::now());
        lease.spec = Some(LeaseSpec {
            holder_identity: Some(self.name.clone()),
            lease_duration_seconds: Some(DURATION.as_secs() as i32),
            acquire_time: if is_other { Some(now.clone()) } else { spec.acquire_time },
            renew_time: Some(now),
            lease_transitions: Some(spec.lease_transitions.unwrap_or(0) + i32::from(is_other && !is_new)),
            ..LeaseSpec::default()
        });
        let (renewed, params) = (Instant::now(), PostParams::default());
        let taken = match is_new {
            true => with_timeout(self.api.create(&params, &lease)).await,
            // Optimistic locking, by the resourceVersion that was read.
            false => with_timeout(self.api.replace(NAME, &params, &lease)).await,
        };
        match taken {
            Ok(lease) => Ok(Some(Held { lease, renewed })),
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Renews the Lease until another candidate has it, or renewing fails for too long.
    async fn keep(&self, mut held: Held) {
        while let Ok(Some(next)) = timeout_at(held.renewed + RENEWED_WITHIN, self.renew(&held.lease)).await {
            held = next;
        }
    }

    /// Renews it once, with retries. `None` if another candidate has it.
    async fn renew(&self, lease: &Lease) -> Option<Held> {
        let mut lease = lease.clone();
        loop {
            sleep(PERIOD).await;
            let renewed = Instant::now();
            lease.spec.get_or_insert_default().renew_time = Some(MicroTime(Timestamp::now()));
            match with_timeout(self.api.replace(NAME, &PostParams::default(), &lease)).await {
                Ok(lease) => return Some(Held { lease, renewed }),
                // Changed by another candidate; or by this one, if the reply to its last renewal was lost.
                Err(kube::Error::Api(status)) if status.code == 409 => {
                    if let Ok(there) = with_timeout(self.api.get(NAME)).await {
                        let holder = there.spec.as_ref().and_then(|spec| spec.holder_identity.as_ref());
                        if holder != Some(&self.name) {
                            return None;
                        }
                        lease = there;
                    }
                }
                // Deleted.
                Err(kube::Error::Api(status)) if status.code == 404 => return None,
                Err(error) => tracing::debug!(%error, "cannot renew the leader Lease; will retry"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{DURATION, Observed, PERIOD, RENEWED_WITHIN};
    use k8s_openapi::api::coordination::v1::LeaseSpec;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
    use k8s_openapi::jiff::Timestamp;
    use tokio::time::Instant;

    fn held_by(name: &str, second: i64) -> LeaseSpec {
        let renewed = Timestamp::from_second(second).expect("a time");
        LeaseSpec {
            holder_identity: Some(name.to_owned()),
            renew_time: Some(MicroTime(renewed)),
            ..LeaseSpec::default()
        }
    }

    #[test]
    fn a_lease_is_taken_by_the_age_of_its_renewal_and_not_by_its_time() {
        let (mut observed, began) = (Observed::default(), Instant::now());
        // Renewed long ago, by the holder's clock.
        assert!(!observed.is_free(held_by("a", 0), "b", began));
        assert!(!observed.is_free(held_by("a", 0), "b", began + DURATION - PERIOD));
        assert!(!observed.is_free(held_by("a", 2), "b", began + DURATION), "it was renewed");
        assert!(!observed.is_free(held_by("a", 2), "b", began + DURATION * 2 - PERIOD));
        assert!(observed.is_free(held_by("a", 2), "b", began + DURATION * 2));
    }

    #[test]
    fn a_free_lease_and_its_own_are_taken_at_once() {
        let now = Instant::now();
        assert!(Observed::default().is_free(LeaseSpec::default(), "b", now));
        assert!(Observed::default().is_free(held_by("", 1), "b", now));
        assert!(Observed::default().is_free(held_by("b", 1), "b", now), "the container was restarted");
    }

    #[test]
    fn a_leader_resigns_before_another_one_takes_over() {
        assert!(RENEWED_WITHIN + PERIOD < DURATION);
    }
}
