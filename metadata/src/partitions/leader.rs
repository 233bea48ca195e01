//! What runs on the leader of a partition other than 0: leases, fencing, and the server for clients and the main leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clock::Clock;
use identity::Name;
use lease_server::LeaseServer;
use meta_client::MetaService;
use meta_client::protocol::{Request, Response};
use namespace::Partitions;
use parking_lot::Mutex;
use remote::{Channel, CopyServer, PartitionCall, node_number};
use rpc::{BoxFuture, Refused, RefusedCode};
use tokio::task::JoinHandle;

use super::exchange::{Briefing, GrantsVersion, Standing};
use super::look_up;
use crate::backend::{PartitionLeases, lease_report, replicas};
use crate::node_access::{Gate, Table};
use crate::session_ends::SessionEnds;
use crate::{Caller, Fencing, MetaRpcService, Replica, Role, Service};

/// No node is fenced on the basis of a briefing that is older than this.
const BRIEFING_VALID: Duration = Duration::from_secs(2);

/// The name of a silent node is kept for at least this long.
const NAMES_KEPT: Duration = Duration::from_secs(3600);

/// The most refusals in one answer to the main leader.
const REFUSALS_MAX: usize = 256;

/// One leadership of a partition.
pub(super) struct PartitionLeader {
    replica: Arc<Replica>,
    service: Arc<Service>,
    leases: Arc<LeaseServer>,
    fencing: Arc<Fencing>,
    fenced: MetaRpcService,
    /// For the main leader's background tasks, which must not close sessions.
    unfenced: MetaRpcService,
    known: Arc<Mutex<Known>>,
    gate: Arc<Gate>,
    /// Outside set 0, the generation of partition 0 that the server belongs to.
    main_generation: Option<u32>,
    began: Instant,
    watching: JoinHandle<()>,
}

#[derive(Default)]
struct Known {
    /// The highest term of a main leader that has sent a briefing.
    main_term: Option<u64>,
    briefing: Option<(Instant, Briefing)>,
    /// The partition's row, once it may serve clients.
    row: Option<Partitions>,
    /// The version of the grants in the gate, once it has any.
    grants_version: Option<GrantsVersion>,
    ended: BTreeSet<Option<u32>>,
    serial: u64,
    /// The count of intent bytes at the last answer.
    intent_bytes: Option<u64>,
    /// The names of the nodes that have called, for the log.
    names: BTreeMap<u64, String>,
}

impl Known {
    /// Takes a briefing, and forgets the names of the nodes that the main leader no longer lists. A new one lists none at first.
    fn brief(&mut self, term: u64, received: Instant, briefing: Briefing) {
        if briefing.other_silence >= NAMES_KEPT.as_millis() as u64 {
            self.names.retain(|node, _| briefing.silences.contains_key(node));
        }
        (self.main_term, self.briefing) = (Some(term), Some((received, briefing)));
    }

    /// Moves the grants of a briefing into the gate.
    fn take_grants(&mut self, briefing: &mut Briefing, gate: &Gate) {
        let grants =
            briefing.grants.take().or_else(|| briefing.grants_version.is_none().then(Table::default));
        if let Some(grants) = grants {
            gate.set(grants);
            self.grants_version = Some(briefing.grants_version.unwrap_or_default());
        }
    }

    fn silence(&self, node: u64) -> Duration {
        let briefing = self.briefing.as_ref().filter(|(at, _)| at.elapsed() < BRIEFING_VALID);
        let silence = briefing.map(|(_, told)| *told.silences.get(&node).unwrap_or(&told.other_silence));
        Duration::from_millis(silence.unwrap_or(0))
    }

    /// The response that sends a client on, if its request is not for this partition.
    fn redirect(&self, request: &Request) -> Option<Response> {
        let Some(row) = self.row else {
            return Some(Response::Later("this partition has not heard from partition 0 yet".into()));
        };
        let is_own = matches!(request, Request::Room | Request::Reserve)
            || request.volume().is_some_and(|volume| row.owns(volume));
        (!is_own).then_some(Response::Elsewhere(Partitions::ONE))
    }
}

/// Makes the caller look for the leader at another replica.
fn not_here() -> Refused {
    Refused { code: RefusedCode::Elsewhere, why: String::new() }
}

fn deposed_main_leader() -> Refused {
    Refused { code: RefusedCode::NotAllowed, why: "partition 0 has a newer leader".into() }
}

impl PartitionLeader {
    pub(super) fn begin(
        replica: Arc<Replica>,
        service: Service,
        clock: Arc<dyn Clock>,
        main_generation: Option<u32>,
    ) -> Arc<PartitionLeader> {
        let (service, known) = (Arc::new(service), Arc::<Mutex<Known>>::default());
        let (noted, asked) = (Arc::clone(&known), Arc::clone(&known));
        let leases = LeaseServer::start(SessionEnds::new(service.clone(), move |volume| {
            noted.lock().ended.insert(volume.map(|volume| volume.0));
        }));
        let named = Arc::clone(&known);
        leases.name_nodes(move |node| named.lock().names.get(&node).cloned());
        let paused = Arc::clone(&known);
        leases.pause_intents_while(move || {
            paused.lock().briefing.as_ref().is_some_and(|(_, told)| told.pauses_intents)
        });
        let fencing = Fencing::new(leases.clone(), move |node| asked.lock().silence(node));
        let watched = Arc::clone(&fencing);
        let gate = Arc::<Gate>::default();
        let serve = |front: Arc<dyn MetaService>| {
            let (store, known) = (Arc::clone(&service), Arc::clone(&known));
            MetaRpcService::of_partition(
                front,
                move || store.out_of_room(),
                move |request| known.lock().redirect(request),
                Arc::clone(&gate),
            )
        };
        let (fenced, unfenced) = (serve(fencing.clone()), serve(leases.clone()));
        let briefed = Arc::clone(&known);
        let departed = move || {
            briefed.lock().briefing.as_ref().map(|(_, told)| told.departed.clone()).unwrap_or_default()
        };
        let watching = tokio::spawn(async move { watched.watch(clock, departed).await });
        let began = Instant::now();
        Arc::new(PartitionLeader {
            replica,
            service,
            leases,
            fencing,
            fenced,
            unfenced,
            known,
            gate,
            main_generation,
            began,
            watching,
        })
    }

    pub(super) fn began(&self) -> Instant {
        self.began
    }

    pub(super) fn answer(
        self: Arc<Self>,
        peer: &Name,
        call: PartitionCall,
        copies: &Arc<CopyServer>,
    ) -> BoxFuture<Result<Vec<u8>, Refused>> {
        let (served, role) = match call.channel {
            Channel::Exchange { term } => {
                return Box::pin(async move { self.exchange(term, &call.body).await });
            }
            Channel::Server { .. } => return Box::pin(std::future::ready(Err(not_here()))),
            Channel::Copy { term } if self.known.lock().main_term > Some(term) => {
                return Box::pin(std::future::ready(Err(deposed_main_leader())));
            }
            Channel::Copy { .. } => return Arc::clone(copies).answer(call.partition, call.body),
            Channel::Leader { term, fences } => match self.known.lock().main_term {
                Some(known) if term < known => {
                    return Box::pin(std::future::ready(Err(deposed_main_leader())));
                }
                Some(known) if term == known => {
                    (if fences { &self.fenced } else { &self.unfenced }, Role::Leader)
                }
                _ => {
                    let later = Response::Later("this partition has not heard from partition 0 yet".into());
                    return Box::pin(std::future::ready(Ok(later.to_bytes())));
                }
            },
            Channel::Client | Channel::Raft if self.is_refused(peer) => {
                return Box::pin(async { Err(remote::send_away().await) });
            }
            Channel::Client | Channel::Raft => (&self.fenced, Role::of(peer.role)),
        };
        let node = node_number(peer);
        self.known.lock().names.entry(node).or_insert_with(|| peer.node.clone());
        let response = served.answer(&Caller { role, node }, &call.body);
        Box::pin(async move { Ok(response.await) })
    }

    fn is_refused(&self, peer: &Name) -> bool {
        self.known.lock().briefing.as_ref().is_some_and(|(_, told)| told.refused.contains(&peer.node))
    }

    async fn exchange(&self, term: u64, body: &[u8]) -> Result<Vec<u8>, Refused> {
        let received = Instant::now();
        let mut briefing: Briefing = serde_json::from_slice(body)
            .map_err(|error| Refused { code: RefusedCode::Malformed, why: error.to_string() })?;
        // The read also confirms that this replica still leads.
        let row = look_up(namespace::lookup_partitions(), |query| self.service.read(query));
        let row = row.await.map_err(|_| not_here())?;
        if !self.replica.generation().is_ok_and(|own| own.0 >= briefing.generation)
            || self.main_generation.is_some_and(|own| own != briefing.main_generation)
        {
            return Err(not_here());
        }
        let successor = briefing.successor.clone();
        let (serial, ended, intent_bytes, grants_version) = {
            let mut known = self.known.lock();
            if known.main_term > Some(term) {
                return Err(deposed_main_leader());
            }
            self.replica.running().other_trash.store(briefing.other_trash, Ordering::Relaxed);
            known.take_grants(&mut briefing, &self.gate);
            known.row = known.row.or((briefing.is_ready && known.grants_version.is_some()).then_some(row));
            known.brief(term, received, briefing);
            known.serial += 1;
            let logged = self.service.stats().intent_bytes;
            let reported = known.intent_bytes.replace(logged).unwrap_or(logged);
            (known.serial, std::mem::take(&mut known.ended), logged - reported, known.grants_version)
        };
        if let Some(address) = successor {
            let replica = Arc::clone(&self.replica);
            tokio::spawn(async move { replica.hand_over_to(&address).await });
        }
        let PartitionLeases { report: leases, fenced, held } = lease_report(&self.leases);
        let standing = Standing {
            term: self.service.term().unwrap_or(0),
            serial,
            ended,
            applied: self.replica.applied(),
            replicas: replicas::all(&self.replica),
            voters: self.replica.voter_addresses(),
            roster: self.replica.roster(),
            leases,
            held,
            fenced: fenced + self.fencing.fenced(),
            intent_bytes,
            is_log_full: self.service.stats().is_log_full(),
            trash_bytes: Some(self.replica.running().trash_bytes()),
            read_only: self.service.read_only(),
            out_of_room: self.service.out_of_room(),
            grants_version: Some(grants_version.unwrap_or_default()),
            refusals: self.gate.refusals().into_iter().take(REFUSALS_MAX).collect(),
            load: self.service.stats().load,
        };
        Ok(serde_json::to_vec(&standing).expect("a standing serializes to JSON"))
    }
}

impl Drop for PartitionLeader {
    fn drop(&mut self) {
        self.watching.abort();
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use meta_client::protocol::{Request, Response};
    use namespace::{Partitions, Query};
    use types::VolumeId;

    use super::{BRIEFING_VALID, Briefing, Known};

    #[test]
    fn only_a_recent_briefing_makes_a_node_silent() {
        let briefing = Briefing { silences: [(7, 20)].into(), other_silence: 30_000, ..Briefing::default() };
        let known = |at| Known { briefing: Some((at, briefing.clone())), ..Known::default() };
        let recent = known(Instant::now() + Duration::from_secs(3600));
        assert_eq!([7, 8].map(|node| recent.silence(node).as_millis()), [20, 30_000]);
        assert_eq!(known(Instant::now() - BRIEFING_VALID).silence(8), Duration::ZERO);
        assert_eq!(Known::default().silence(8), Duration::ZERO);
    }

    #[test]
    fn the_name_of_a_node_is_kept_until_it_has_long_been_silent() {
        let mut known = Known { names: [(7, "n7".into()), (8, "n8".into())].into(), ..Known::default() };
        for (other_silence, kept) in [(30_000, 2), (3_600_000, 1)] {
            let briefing = Briefing { silences: [(7, 20)].into(), other_silence, ..Briefing::default() };
            known.brief(1, Instant::now(), briefing);
            assert!(known.names.len() == kept && known.names.contains_key(&7));
        }
    }

    #[test]
    fn a_partition_has_grants_only_once_they_were_sent_or_the_main_leader_knows_none() {
        let (mut known, gate, mut table) =
            (Known::default(), super::Gate::default(), super::Table::default());
        table.limited.insert(7);
        for (version, grants, expected, is_enforced) in [
            (Some([3, 1]), None, None, false),
            (Some([3, 1]), Some(table), Some([3, 1]), true),
            (Some([4, 1]), None, Some([3, 1]), true),
            (None, None, Some([0, 0]), false),
        ] {
            let sent = Briefing { grants_version: version, grants, ..Briefing::default() };
            let mut received = serde_json::from_str(&serde_json::to_string(&sent).unwrap()).unwrap();
            known.take_grants(&mut received, &gate);
            assert_eq!((known.grants_version, gate.table().is_enforced(7)), (expected, is_enforced));
        }
    }

    #[test]
    fn clients_are_served_only_for_its_own_volumes_and_after_a_briefing() {
        let about = |id| Request::Read(Query::Volume { volume: VolumeId(id) });
        assert!(matches!(Known::default().redirect(&about(18)), Some(Response::Later(_))));
        let row = Partitions { own: 2, first: VolumeId(5), ..Partitions::ONE };
        let known = Known { row: Some(row), ..Known::default() };
        assert_eq!((known.redirect(&about(18)), known.redirect(&Request::Room)), (None, None));
        for request in [about(2), about(19), Request::Read(Query::Disks)] {
            assert_eq!(known.redirect(&request), Some(Response::Elsewhere(Partitions::ONE)), "{request:?}");
        }
    }
}
