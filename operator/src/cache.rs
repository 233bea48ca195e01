//! Watch caches of the objects whose number grows with the Kubernetes cluster.
//!
//! A cache answers only between a complete list and the next failure of its watch. At any other time [`Cache::all`] reads
//! from the API server, so no caller sees a partial or abandoned cache. A watch can still lag, by up to a minute if its
//! connection goes silent. Whoever destroys or fences something must therefore confirm the reason with a direct read,
//! or use a [`barrier`].

pub mod barrier;
pub mod list;
#[cfg(test)]
mod tests;
mod trim;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt as _};
use k8s_api::{Cluster, Snapshot, Volume};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{Namespace, Node, PersistentVolume, Pod, ResourceQuota};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::ListParams;
use kube::runtime::WatchStreamExt as _;
use kube::runtime::reflector::{self, ObjectRef, Store, store::Writer};
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client, ResourceExt};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::broadcast;
use types::Backoff;

pub use self::trim::Trim;
use crate::api::{ApiError, Object, with_timeout};
use crate::cluster::GUARDS;
use crate::diagnosis::OURS;
use crate::node_access::Consumer;
use crate::{Operator, connection};

/// The namespace of the Leases that kubelets renew.
const NODE_LEASES: &str = "kube-node-lease";

/// The delay before a failed watch starts again. It doubles up to the maximum while the watch keeps failing.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(16);

/// A watch that lasted this long has worked, so its failure resets the delay.
const STABLE: Duration = Duration::from_secs(60);

/// All caches. Each is filled by the loop that needs it most, and only while that loop runs.
pub struct Caches {
    /// All Nodes; on the leader.
    pub nodes: Cache<Node>,
    /// The Leases of all Nodes, if pod failover is enabled.
    pub leases: Cache<Lease>,
    /// All Namespaces; on the leader, once backups are used.
    pub namespaces: Cache<Namespace>,
    /// Holdfast's PersistentVolumes.
    pub persistent_volumes: Cache<PersistentVolume>,
    /// The Volume resources; on the leader.
    pub volumes: Cache<Volume>,
    /// The Snapshot resources; on the leader.
    pub snapshots: Cache<Snapshot>,
    /// The ResourceQuotas that limit something of Holdfast; on the leader.
    pub quotas: Cache<ResourceQuota>,
    /// Holdfast's own pods, apart from the guards; on the leader.
    pub pods: Cache<Pod>,
    /// The pods of all namespaces that use claims, and those of gateways; on the leader.
    pub consumers: Cache<Consumer>,
    /// The Cluster resources; on the leader.
    pub clusters: Cache<Cluster>,
    /// The guard pods; on the leader.
    pub guards: Cache<Pod>,
    /// The budgets of the guard pods; on the leader.
    pub budgets: Cache<PodDisruptionBudget>,
}

impl Caches {
    /// Empty caches for Holdfast in `namespace`.
    pub fn new(client: &Client, namespace: &str) -> Caches {
        Caches {
            nodes: Cache::new(Api::all(client.clone()), None),
            leases: Cache::new(Api::namespaced(client.clone(), NODE_LEASES), None),
            namespaces: Cache::new(Api::all(client.clone()), None),
            persistent_volumes: Cache::new(Api::all(client.clone()), None),
            volumes: Cache::new(Api::namespaced(client.clone(), namespace), None),
            snapshots: Cache::new(Api::namespaced(client.clone(), namespace), None),
            quotas: Cache::new(Api::all(client.clone()), None),
            pods: Cache::new(Api::namespaced(client.clone(), namespace), Some(OURS)),
            consumers: Cache::new(Api::all(client.clone()), None),
            clusters: Cache::new(Api::namespaced(client.clone(), namespace), None),
            guards: Cache::new(Api::namespaced(client.clone(), namespace), Some(GUARDS)),
            budgets: Cache::new(Api::namespaced(client.clone(), namespace), Some(GUARDS)),
        }
    }
}

/// The trimmed objects of one kind.
pub struct Cache<K: Trim> {
    api: Api<K>,
    labels: Option<&'static str>,
    /// `None` unless the store is complete and its watch has not failed.
    synced: Mutex<Option<Store<K>>>,
    removals: AtomicU64,
    /// Signals each event that has reached the store.
    changed: tokio::sync::watch::Sender<()>,
    /// Announces each barrier once it has reached the store.
    barriers: broadcast::Sender<String>,
}

impl<K: Trim> Cache<K> {
    /// An empty cache of the objects that match the selector `labels`.
    pub fn new(api: Api<K>, labels: Option<&'static str>) -> Cache<K> {
        let (barriers, _) = broadcast::channel(barrier::BACKLOG);
        let (synced, removals, changed) = Default::default();
        Cache { api, labels, synced, removals, changed, barriers }
    }

    fn synced(&self) -> MutexGuard<'_, Option<Store<K>>> {
        self.synced.lock()
    }

    /// The cached objects, sorted by name. `None` unless the cache is in sync.
    pub fn cached(&self) -> Option<Vec<Arc<K>>> {
        let mut all = self.synced().as_ref()?.state();
        all.sort_unstable_by(|a, b| a.meta().name.cmp(&b.meta().name));
        Some(all)
    }

    /// The cached objects for which `is_wanted` holds, in any order. `None` unless the cache is in sync.
    pub fn matching(&self, is_wanted: impl Fn(&K) -> bool) -> Option<Vec<Arc<K>>> {
        let mut all = self.synced().as_ref()?.state();
        all.retain(|one| is_wanted(one));
        Some(all)
    }

    /// One cached object, if it exists. The outer `None` means that the cache is not in sync.
    pub fn get(&self, namespace: Option<&str>, name: &str) -> Option<Option<Arc<K>>> {
        let mut key = ObjectRef::new(name);
        key.namespace = namespace.map(str::to_owned);
        Some(self.synced().as_ref()?.get(&key))
    }

    /// All objects: from the cache if it is in sync, and otherwise from the API server.
    pub async fn all(&self) -> Result<Vec<Arc<K>>, ApiError> {
        match self.cached() {
            Some(all) => Ok(all),
            None => self.read_all().await,
        }
    }

    /// Reads all objects from the API server.
    pub async fn read_all(&self) -> Result<Vec<Arc<K>>, ApiError> {
        let all = self.list().await;
        all.map_err(|why| ApiError::new::<K>("list", "objects", why))
    }

    /// Like [`Self::read_all`], for callers that describe failures themselves.
    pub async fn list(&self) -> kube::Result<Vec<Arc<K>>> {
        let params = ListParams { label_selector: self.labels.map(str::to_owned), ..ListParams::default() };
        Ok(list::trimmed(&self.api, params).await?.into_iter().map(Arc::new).collect())
    }

    /// Reads one object from the API server. It selects the object by name, which needs no permission besides `list`.
    pub async fn read(&self, name: &str) -> Result<Option<K>, ApiError> {
        let by_name = ListParams::default().fields(&format!("metadata.name={name}"));
        let found = with_timeout(list::trimmed(&self.api, by_name)).await;
        let found = found.map_err(|why| ApiError::new::<K>("get", name, why))?;
        Ok(found.into_iter().find(|one| one.meta().name.as_deref() == Some(name)))
    }

    /// A number that changes whenever an object may have been deleted.
    pub fn removals(&self) -> u64 {
        self.removals.load(Ordering::Relaxed)
    }

    /// Signals whenever the cached objects may have changed.
    pub fn changes(&self) -> tokio::sync::watch::Receiver<()> {
        self.changed.subscribe()
    }

    /// Keeps the cache in sync. Never returns.
    pub async fn keep(&self) {
        self.follow().1.for_each(|_| std::future::ready(())).await;
    }

    /// A stream that keeps the cache in sync while it is polled, and yields each event after it has reached the store.
    pub fn follow(&self) -> (Store<K>, impl Stream<Item = Event<K>>) {
        let writer = Writer::default();
        let store = writer.as_reader();
        let follower = Follower {
            cache: self,
            writer,
            events: self.watch(),
            began: Instant::now(),
            backoff: Backoff::new(RETRY_MIN, RETRY_MAX),
        };
        (
            store,
            stream::unfold(follower, |mut follower| async move { Some((follower.next().await, follower)) }),
        )
    }

    fn watch(&self) -> BoxStream<'static, watcher::Result<Event<K>>> {
        let config =
            watcher::Config { label_selector: self.labels.map(str::to_owned), ..connection::watch() };
        watcher::watcher(self.api.clone(), config).boxed()
    }
}

/// A plain store of all resources of a kind in the operator's namespace, and the future that fills it.
pub fn watch<K: Object + Send + 'static>(operator: &Operator) -> (Store<K>, impl Future<Output = ()>) {
    let (store, writer) = reflector::store();
    let events = watcher::watcher(operator.api::<K>(), connection::watch()).default_backoff().reflect(writer);
    (store, events.for_each(|_| std::future::ready(())))
}

/// Fills a cache. Dropping it empties the cache.
struct Follower<'a, K: Trim> {
    cache: &'a Cache<K>,
    writer: Writer<K>,
    events: BoxStream<'static, watcher::Result<Event<K>>>,
    /// When `events` began.
    began: Instant,
    backoff: Backoff,
}

impl<K: Trim> Follower<'_, K> {
    async fn next(&mut self) -> Event<K> {
        loop {
            let event = match self.events.next().await {
                Some(Ok(event)) => event.modify(K::trim),
                failed => {
                    self.restart(failed.and_then(Result::err)).await;
                    continue;
                }
            };
            let event = match event {
                Event::InitApply(object) if !object.is_wanted() => continue,
                Event::Apply(object) if !object.is_wanted() => Event::Delete(object),
                event => event,
            };
            self.writer.apply_watcher_event(&event);
            match event {
                Event::Init => *self.cache.synced() = None,
                Event::InitDone => *self.cache.synced() = Some(self.writer.as_reader()),
                _ => {}
            }
            if matches!(event, Event::InitDone | Event::Delete(_)) {
                self.cache.removals.fetch_add(1, Ordering::Relaxed);
            }
            if let Event::Apply(object) = &event
                && let Some(token) = object.annotations().get(barrier::ANNOTATION)
            {
                // This fails if nobody waits, as for the barrier of another process.
                let _ = self.cache.barriers.send(token.clone());
            }
            self.cache.changed.send_replace(());
            return event;
        }
    }

    /// Starts again with a list. The watcher could resume by itself, but it does not report when it has caught up.
    async fn restart(&mut self, error: Option<watcher::Error>) {
        *self.cache.synced() = None;
        if self.began.elapsed() >= STABLE {
            self.backoff.reset();
        }
        let (kind, error) = (K::plural(&()), error.map(|error| error.to_string()));
        let delay = self.backoff.next_pause();
        if delay == RETRY_MIN {
            tracing::warn!(%kind, error, "a watch failed; reading from the API server until it works again");
        }
        tokio::time::sleep(delay).await;
        (self.events, self.began) = (self.cache.watch(), Instant::now());
    }
}

impl<K: Trim> Drop for Follower<'_, K> {
    fn drop(&mut self) {
        *self.cache.synced() = None;
    }
}
