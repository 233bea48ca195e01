//! A controller for resources that are many and mostly idle.
//!
//! A resource is reconciled when it changes, and again until it has settled. Instead of requeuing each settled resource, one
//! periodic survey of the metadata service finds those whose status is out of date.
//!
//! kube releases waiting resources in no fixed order, so some starve while all slots are busy. A reconcile must therefore never
//! sleep, and the checks of running jobs are spaced out.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{Stream, StreamExt as _, stream};
use kube::runtime::applier;
use kube::runtime::controller::{Action, Config};
use kube::runtime::reflector::{ObjectRef, Store};
use kube::runtime::watcher::Event;
use parking_lot::Mutex;
use types::Backoff;

use crate::Operator;
use crate::api::ApiError;
use crate::cache::{Cache, Trim};
use crate::metadata_client::{MetadataClient, MetadataError};

/// The number of resources that are reconciled concurrently.
const CONCURRENCY: u16 = 16;

/// The delay after a failed reconcile, and the first delay after a failed survey.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The time between two refreshes that a survey causes, so that a new claim does not queue behind thousands of them.
const PACE: Duration = Duration::from_millis(25);

/// The time between two surveys of the resources that are expected to change.
const CHANGING_INTERVAL: Duration = Duration::from_secs(15);

/// The least time between two checks of the progress of one job, and between those of any two jobs.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const PROGRESS_PACE: Duration = Duration::from_millis(100);

/// Spaces out the reconciles that only follow the progress of a job. It holds the time of the last one that is scheduled.
#[derive(Default)]
pub struct ProgressChecks(Mutex<Option<Instant>>);

impl ProgressChecks {
    /// Schedules a check, and returns the delay until then.
    pub fn schedule(&self, now: Instant) -> Duration {
        let (mut last, earliest) = (self.0.lock(), now + PROGRESS_INTERVAL);
        let at = last.map_or(earliest, |last| earliest.max(last + PROGRESS_PACE));
        *last = Some(at);
        at - now
    }
}

/// A kind of resource that this controller reconciles.
pub trait Resource: Trim {
    /// The time between two surveys.
    const SURVEY_INTERVAL: Duration;

    /// Reconciles the resource. It is requeued only if the action says so.
    async fn reconcile(self: Arc<Self>, operator: Arc<Operator>) -> Result<Action, ApiError>;

    /// Whether the status shows that nothing is left to do for the current spec.
    fn is_settled(&self) -> bool;

    /// Whether the status shows a running job for the current spec. The reconcile that wrote it has scheduled the next one, so
    /// new progress in the status triggers none.
    fn shows_progress(&self) -> bool {
        false
    }

    /// Keeps those of the `settled` resources that the metadata service is expected to change soon. They are surveyed more often.
    fn retain_changing(settled: &mut Vec<Arc<Self>>, _: &Operator) {
        settled.clear();
    }

    /// Those of the `settled` resources whose status is out of date.
    async fn survey(
        settled: Vec<Arc<Self>>,
        service: &MetadataClient,
        operator: &Operator,
    ) -> Result<Vec<Arc<Self>>, MetadataError>;
}

/// Runs the controller and keeps `cache` in sync. Never returns.
pub async fn run<K: Resource>(cache: &Cache<K>, operator: &Arc<Operator>) {
    let (store, events) = cache.follow();
    let changed = events.flat_map(|event| stream::iter(triggered(&event, &store)));
    let all = outdated(&store, operator, K::SURVEY_INTERVAL, |_, _| {});
    let changing = outdated(&store, operator, CHANGING_INTERVAL, K::retain_changing);
    let queue = stream::select(changed, stream::select(all, changing)).map(Ok::<_, Infallible>);
    let on_error = |_, error: &ApiError, operator: Arc<Operator>| {
        operator.metrics.failed();
        tracing::warn!(%error, "cannot reconcile a {}; will retry", K::kind(&()));
        Action::requeue(RETRY_INTERVAL)
    };
    let reconcile = |resource: Arc<K>, operator| Box::pin(resource.reconcile(operator));
    let config = Config::default().concurrency(CONCURRENCY);
    applier(reconcile, on_error, Arc::clone(operator), store.clone(), queue, config)
        .for_each(|_| std::future::ready(()))
        .await;
}

/// The resources to reconcile after an event. A new list leaves the settled ones to the survey.
fn triggered<K: Resource>(event: &Event<K>, store: &Store<K>) -> Vec<ObjectRef<K>> {
    match event {
        Event::Apply(resource) if resource.shows_progress() => Vec::new(),
        Event::Apply(resource) => vec![ObjectRef::from_obj(resource)],
        Event::InitDone => references(&store.state_filter(|one| !one.is_settled())).collect(),
        Event::Init | Event::InitApply(_) | Event::Delete(_) => Vec::new(),
    }
}

fn references<K: Resource>(all: &[Arc<K>]) -> impl Iterator<Item = ObjectRef<K>> {
    all.iter().map(|one| ObjectRef::from_obj(one.as_ref()))
}

/// Selects the settled resources that a survey covers.
type Retain<K> = fn(&mut Vec<Arc<K>>, &Operator);

/// Yields the resources that the surveys find. The first survey begins as soon as the store is filled.
fn outdated<K: Resource>(
    store: &Store<K>,
    operator: &Operator,
    interval: Duration,
    retain: Retain<K>,
) -> impl Stream<Item = ObjectRef<K>> {
    stream::unfold((VecDeque::new(), Duration::ZERO), move |(mut found, mut delay)| async move {
        store.wait_until_ready().await.ok()?;
        let mut backoff = Backoff::new(RETRY_INTERVAL, interval);
        while found.is_empty() {
            tokio::time::sleep(delay).await;
            match survey(store, operator, retain).await {
                Ok(all) => {
                    found.extend(references(&all));
                    delay = interval;
                    backoff.reset();
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot refresh the status of {}; will retry", K::plural(&()));
                    delay = backoff.next_pause();
                }
            }
        }
        tokio::time::sleep(PACE).await;
        Some((found.pop_front()?, (found, delay)))
    })
}

async fn survey<K: Resource>(
    store: &Store<K>,
    operator: &Operator,
    retain: Retain<K>,
) -> Result<Vec<Arc<K>>, MetadataError> {
    let mut settled = store.state_filter(K::is_settled);
    retain(&mut settled, operator);
    if settled.is_empty() {
        return Ok(settled);
    }
    let service = operator.issuer.metadata_client();
    let service = service.ok_or_else(|| MetadataError::unavailable("the CA is not loaded yet"))?;
    K::survey(settled, &service, operator).await
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use k8s_api::{Volume, VolumeStatus};
    use kube::runtime::reflector;
    use kube::runtime::watcher::Event;

    use super::{ProgressChecks, triggered};
    use crate::redundancy::{Outcome, record};

    #[test]
    fn an_edit_triggers_a_reconcile_but_progress_does_not() {
        let (store, _writer) = reflector::store::<Volume>();
        let mut volume = Volume::default();
        (volume.metadata.name, volume.metadata.generation) = (Some("v".into()), Some(2));
        volume.spec.fields.set("redundancy", Some("replica:3"));
        volume.status = Some(VolumeStatus { volume_id: Some(7), ..VolumeStatus::default() });
        let triggers = |volume: &Volume| triggered(&Event::Apply(volume.clone()), &store).len();
        assert_eq!(triggers(&volume), 1);
        let mut status = VolumeStatus { observed_generation: Some(2), ..VolumeStatus::default() };
        record(&mut status, &volume, &Outcome::Changing("1%".into()));
        volume.status = Some(status);
        assert_eq!(triggers(&volume), 0);
        volume.metadata.generation = Some(3);
        assert_eq!(triggers(&volume), 1);
    }

    #[test]
    fn many_jobs_are_checked_no_faster_than_ten_a_second() {
        let (checks, now) = (ProgressChecks::default(), Instant::now());
        let delays: Vec<Duration> = (0..=200).map(|_| checks.schedule(now)).collect();
        assert_eq!((delays[0], delays[200]), (Duration::from_secs(2), Duration::from_secs(22)));
        assert_eq!(checks.schedule(now + Duration::from_secs(60)), Duration::from_secs(2));
    }
}
