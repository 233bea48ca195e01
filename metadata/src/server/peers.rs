//! This process as a replica of the metadata service: how it is opened, and what others ask of it.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use clock::Clock;
use daemon::data_dir::{DataDir, SetupState};
use daemon::rejections::Refusals;
use daemon::tuning::Tuning;
use identity::{Credentials, Name};
use remote::{PartitionCall, Replicas};
use rpc::{BoxFuture, Limits, Refused, Rejection};

use crate::partitions::{Host, Table};
use crate::server::{ServerOptions, superseded};
use crate::stretch::Layout;
use crate::{Group, OnFailure, Options, Replica, Service};

/// Where replicas find each other.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplicaAddresses {
    /// Where the others reach this one; empty if it never has any.
    pub own: String,
    /// Where the other servers of set 0 are.
    pub others: Vec<String>,
    /// Whether this server is outside set 0.
    pub is_further: bool,
}

impl ReplicaAddresses {
    /// The addresses for a process that listens at `at`.
    pub fn new(options: &ServerOptions, at: SocketAddr) -> anyhow::Result<ReplicaAddresses> {
        let all = [&options.replicas[..], &options.further[..]].concat();
        let own = match (&options.advertise, options.replica) {
            (Some(address), _) => address.clone(),
            (None, Some(number)) => all.get(usize::from(number)).cloned().with_context(|| {
                format!(
                    "--replica {number} is out of range: --replicas lists {} addresses, numbered from 0",
                    all.len()
                )
            })?,
            (None, None) if at.ip().is_unspecified() => String::new(),
            (None, None) => at.to_string(),
        };
        // An IPv6 address has many spellings. Use the one in `--replicas`, by which the other replicas know this one.
        let own = all.iter().find(|listed| is_same(listed, &own)).cloned().unwrap_or(own);
        let others: Vec<String> = options.replicas.iter().filter(|place| **place != own).cloned().collect();
        ensure!(
            all.is_empty() || all.contains(&own),
            "--replicas does not include this replica ({}); list all replicas, and identify this one with \
             --advertise",
            if own.is_empty() { "its address is unknown" } else { &own }
        );
        let is_further = options.further.contains(&own);
        ensure!(!is_further || !options.replicas.contains(&own), "--replicas lists {own} in two sets");
        Ok(ReplicaAddresses { own, others, is_further })
    }
}

/// The address at which a process that listens at `at` reaches itself.
pub fn loopback(at: SocketAddr) -> SocketAddr {
    match at {
        _ if !at.ip().is_unspecified() => at,
        SocketAddr::V4(_) => (Ipv4Addr::LOCALHOST, at.port()).into(),
        SocketAddr::V6(_) => (Ipv6Addr::LOCALHOST, at.port()).into(),
    }
}

/// Whether two strings are the same IP address and port.
fn is_same(one: &str, other: &str) -> bool {
    one.parse::<SocketAddr>().is_ok_and(|one| other.parse() == Ok(one))
}

/// Opens the replica in a data directory, and makes it if the directory is new. `has_begun`: the cluster has metadata already, so
/// that none may be begun.
pub async fn open(
    dir: &mut DataDir,
    places: &ReplicaAddresses,
    has_begun: bool,
    who: &Arc<Credentials>,
    clock: Arc<dyn Clock>,
    tuning: &Tuning,
) -> anyhow::Result<Replica> {
    // The supervisor restarts this process. Meanwhile, clients wait or use the other replicas.
    let on_failure: OnFailure = Arc::new(|why| {
        tracing::error!(%why, "cannot write the metadata log; stopping");
        std::process::exit(1);
    });
    let mut options = Options::tuned(tuning, clock)?;
    (options.on_failure, options.used) = (on_failure, true);
    let path = dir.path().to_path_buf();
    match dir.identity().state {
        SetupState::Creating if has_begun && places.others.is_empty() => bail!(
            "{} contains no metadata, but cluster {} is already initialized; put its data directory back, \
             or restore a backup there with `holdfast metadata restore`",
            path.display(),
            dir.identity().cluster
        ),
        SetupState::Creating => {
            let (path, options) = (path.clone(), options.clone());
            let making = tokio::task::spawn_blocking(move || Replica::create(&path, &options));
            making
                .await
                .context("cannot create the metadata service")?
                .context("cannot create the metadata service")?;
            // Before its first message: with another number it would not know its own votes.
            dir.update(|identity| identity.state = SetupState::Ready)?;
        }
        SetupState::Ready if Service::was_cut_off(&path) => bail!(
            "a restore of the metadata in {} was interrupted; run `holdfast metadata restore` again",
            path.display()
        ),
        SetupState::Ready if !Service::exists(&path) => {
            bail!(
                "{} contains no metadata: it is the data directory of an agent or a client; choose \
                 another --data directory",
                path.display()
            )
        }
        SetupState::Ready => {}
    }
    let group = Group {
        peers: Arc::new(Replicas::new(Arc::clone(who), Limits::default())),
        address: places.own.clone(),
        others: places.others.clone(),
        may_begin: !has_begun,
    };
    // It reads and writes files by plain system calls.
    let opening = tokio::task::spawn_blocking(move || Replica::open(&path, options, group));
    opening.await.context("cannot open the metadata service")?.context("cannot open the metadata service")
}

/// What other processes ask of the replica itself.
pub struct PeerHandlers {
    /// It.
    pub replica: Arc<Replica>,
    /// The replicas of the other partitions.
    pub host: Arc<Host>,
    /// Counts the callers that are turned away.
    pub refusals: Arc<Refusals>,
}

impl remote::Replica for PeerHandlers {
    fn answer(&self, request: Vec<u8>) -> BoxFuture<Option<Vec<u8>>> {
        if request == superseded::QUESTION {
            return Box::pin(std::future::ready(superseded::answer(&self.replica)));
        }
        let objection = |address: &str| match Table::read(&self.replica.view()) {
            Ok(table) => table?.objection_to_joining(address),
            Err(error) => Some(error.to_string()),
        };
        if let Some(refusal) = meta_raft::refuse_join(self.replica.id(), &request, objection) {
            return Box::pin(std::future::ready(Some(refusal)));
        }
        let replica = Arc::clone(&self.replica);
        Box::pin(async move { replica.answer(request).await.ok() })
    }

    fn partition(
        &self,
        peer: &Arc<Name>,
        connected: Instant,
        call: PartitionCall,
    ) -> BoxFuture<Result<Vec<u8>, Refused>> {
        self.host.answer(peer, connected, call)
    }

    fn leader(&self) -> Option<String> {
        self.replica.standing().borrow().leader.clone()
    }

    fn stalled(&self) -> tokio::sync::watch::Receiver<bool> {
        self.replica.stalled()
    }

    fn is_stretched(&self) -> bool {
        Layout::read(&self.replica).is_some()
    }

    fn rejected(&self, why: Rejection) {
        self.refusals.count(why);
    }
}

#[cfg(test)]
mod tests {
    use super::ReplicaAddresses;
    use crate::server::ServerOptions;

    #[test]
    fn a_replica_knows_which_of_all_it_is() {
        let places = |replicas: &[&str], advertise: Option<&str>, replica: Option<u8>, at: &str| {
            let options = ServerOptions {
                data: "/d".into(),
                listen: "0.0.0.0:1".parse().expect("an address"),
                replicas: replicas.iter().take(3).map(ToString::to_string).collect(),
                further: replicas.iter().skip(3).map(ToString::to_string).collect(),
                advertise: advertise.map(str::to_owned),
                replica,
                certs: "/c".into(),
                membership: None,
                enroll: None,
                run: None,
                scrub_days: 7,
                disk_copies: true,
                rollback_window: std::time::Duration::ZERO,
                allow_volatile: false,
                metrics: None,
                backups: None,
                bucket: None,
            };
            ReplicaAddresses::new(&options, at.parse().expect("an address"))
                .map(|places| (places.own, places.others.join(" ")))
        };
        let three = ["10.0.0.1:7", "10.0.0.2:7", "10.0.0.3:7"];
        let is = |own: &str, others: &str| Some((own.to_owned(), others.to_owned()));
        assert_eq!(places(&[], None, None, "0.0.0.0:7").ok(), is("", ""));
        assert_eq!(places(&[], None, None, "10.0.0.1:7").ok(), is("10.0.0.1:7", ""));
        assert_eq!(places(&three, None, None, "10.0.0.2:7").ok(), is("10.0.0.2:7", "10.0.0.1:7 10.0.0.3:7"));
        let named = Some("10.0.0.3:7");
        assert_eq!(places(&three, named, None, "0.0.0.0:7").ok(), is("10.0.0.3:7", "10.0.0.1:7 10.0.0.2:7"));
        assert_eq!(
            places(&three, None, Some(1), "0.0.0.0:7").ok(),
            is("10.0.0.2:7", "10.0.0.1:7 10.0.0.3:7")
        );
        assert_eq!(places(&["a:7"], None, Some(0), "0.0.0.0:7").ok(), is("a:7", ""));
        let six = ["a:7", "b:7", "c:7", "d:7", "e:7", "f:7"];
        assert_eq!(places(&six, None, Some(1), "0.0.0.0:7").ok(), is("b:7", "a:7 c:7"));
        assert_eq!(places(&six, None, Some(4), "0.0.0.0:7").ok(), is("e:7", "a:7 b:7 c:7"));
        let spelled_out = ["[FD00:0::1]:7", "[fd00::0002]:7"];
        assert_eq!(places(&spelled_out, None, None, "[fd00::1]:7").ok(), is(spelled_out[0], spelled_out[1]));
        assert_eq!(
            places(&spelled_out, Some("[fd00::2]:7"), None, "[::]:7").ok(),
            is(spelled_out[1], spelled_out[0])
        );
        assert_eq!(places(&[], None, None, "[::]:7").ok(), is("", ""));
        let refused = places(&three, None, Some(3), "0.0.0.0:7").expect_err("there are three").to_string();
        assert!(refused.contains("lists 3 addresses, numbered from 0"), "{refused}");
        for at in ["0.0.0.0:7", "10.0.0.4:7"] {
            let refused = places(&three, None, None, at).expect_err("it is none of them").to_string();
            assert!(refused.contains("--advertise"), "{refused}");
        }
    }
}
