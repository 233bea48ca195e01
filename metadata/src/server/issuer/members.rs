//! Joins and check-ins, and the list of members that a rotation waits for.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use enroll::VALID;
use enroll::join::{CheckIn, Grant, Join, Refusal};
use identity::{Authority, Name, Role};
use status::ca::{CaMember, CaPhase, CaState};
use status::members::MemberRole;
use status::token::Secret;

use super::records::{MEMBER, MemberRecord, TOKEN, TokenRecord, hash, member_key, name_is_taken};
use super::{Issuer, Memory, later, never};
use crate::node_access::LimitError;

/// The most members. It bounds what a token without a limit of uses can store.
const MEMBERS_MAX: usize = 10_000;

/// A process that has missed two reports of its figures has stopped.
const STOPPED_SECONDS: u64 = 2 * daemon::stats::INTERVAL.as_secs();

/// How long the limit of a node takes to reach the other metadata partitions.
const LIMIT_DELAY: Duration = Duration::from_secs(1);

impl Issuer {
    /// Admits a process with a token, durably.
    pub(super) async fn join(&self, join: Join) -> Result<Grant, Refusal> {
        let mut memory = self.turn().await?;
        let (ca, authority) = self.current(&mut memory).await?;
        let (driver, cluster) = (self.driver(), self.name.cluster);
        let (token_key, key) = (format!("{TOKEN}{}", join.token), member_key(&join.node, &join.role));
        let token = driver.record::<TokenRecord>(&token_key).filter(|token| token.hash == hash(&join.proof));
        let mut token = token.ok_or_else(|| {
            never("the token is unknown or revoked; create another with `holdfast token create`")
        })?;
        if let Some(other) = join.cluster.filter(|other| *other != cluster) {
            return Err(never(format!(
                "the data directory belongs to cluster {other}, but the token is for cluster {cluster}"
            )));
        }
        self.must_not_be_revoked(&join.node)?;
        let before: MemberRecord = driver.record(&key).unwrap_or_default();
        let generation = self.replica.generation().map_err(later)?.0;
        let role = token.admit(&join, &before, &ca, generation, driver.wall()).map_err(never)?;
        if before.owner.is_none() {
            let members = self.members(&memory);
            // A process with copied files has no secret. It is restarted to join, so its reports must have stopped.
            let holder = members.iter().find(|one| member_key(&one.node, &one.role) == key);
            if holder.and_then(|holder| holder.age_seconds).is_some_and(|age| age < STOPPED_SECONDS) {
                let why = name_is_taken(&join.node, &join.role);
                return Err(if join.cluster.is_some() { later(why) } else { never(why) });
            }
            if members.len() >= MEMBERS_MAX {
                return Err(never(
                    "the cluster has too many members; remove some with `holdfast cert forget`",
                ));
            }
        }
        let name = Name { cluster, role, node: join.node };
        let volumes: BTreeSet<u32> = token.volumes.values().copied().collect();
        let grant = self.grant(&name, &volumes, Some(&join.public_key), &ca, &authority)?;
        // The limit belongs to the name, so it outlasts renewals and `cert forget`.
        if role == Role::Client {
            let volumes = volumes.into_iter().map(|id| (id, true)).collect();
            self.grants.limit(&name.node, hash(&join.secret), volumes).await.map_err(
                |error| match error {
                    LimitError::NameIsLimited(_) => never(error),
                    LimitError::Driver(_) => later(error),
                },
            )?;
        }
        let member = MemberRecord {
            role: Some(role.to_string()),
            owner: Some(hash(&join.secret)),
            token: Some(join.token.clone()),
        };
        driver.put_record(&token_key, &token).await.map_err(later)?;
        driver.put_record(&key, &member).await.map_err(later)?;
        memory.heard.insert(key, (Instant::now(), None));
        tracing::info!(%name, token = join.token, "a process has joined");
        drop(memory);
        if !token.volumes.is_empty() {
            tokio::time::sleep(LIMIT_DELAY).await;
        }
        Ok(grant)
    }

    /// Notes what a member uses, and renews its certificate if that is due.
    pub(super) async fn check_in(
        &self,
        peer: Option<Name>,
        certified: BTreeSet<u32>,
        call: CheckIn,
    ) -> Result<Grant, Refusal> {
        let mut memory = self.turn().await?;
        let (ca, authority) = self.current(&mut memory).await?;
        let name: Name = call.certificate.identity.parse().map_err(never)?;
        let key = member_key(&name.node, name.role.as_str());
        let before: MemberRecord = self.driver().record(&key).unwrap_or_default();
        let member = MemberRecord {
            role: Some(name.role.to_string()),
            owner: Some(hash(&call.secret)),
            ..before.clone()
        };
        if member != before && peer.as_ref() != Some(&name) {
            return Err(never(
                "this process has no valid certificate and is no longer a member; create a new token, and pass it \
                 to --join or to `holdfast cert rejoin`",
            ));
        }
        self.must_not_be_revoked(&name.node)?;
        if member != before {
            if before.owner.is_some() {
                return Err(never(name_is_taken(&name.node, name.role.as_str())));
            }
            // The first replica, or a member that was forgotten or that a restore has lost.
            if !certified.is_empty() {
                self.grants.narrow(&name.node, hash(&call.secret), certified).await.map_err(later)?;
            }
            self.driver().put_record(&key, &member).await.map_err(later)?;
        }
        let is_due = call.renew || !ca.is_met_by(&call.certificate);
        memory.heard.insert(key, (Instant::now(), Some(call.certificate)));
        let volumes =
            if name.role == Role::Client { self.grants.limit_of(&name.node) } else { BTreeSet::new() };
        self.grant(&name, &volumes, is_due.then_some(&call.public_key[..]), &ca, &authority)
    }

    /// The answer to a member, with a certificate for these `volumes` if there is a `key`.
    fn grant(
        &self,
        name: &Name,
        volumes: &BTreeSet<u32>,
        key: Option<&[u8]>,
        ca: &CaState,
        authority: &Authority,
    ) -> Result<Grant, Refusal> {
        Ok(Grant {
            name: name.to_string(),
            certificate: key
                .map(|key| authority.certify_limited(name, volumes, key, VALID))
                .transpose()
                .map_err(never)?,
            authorities: authority.certificate().to_owned(),
            keys: (key.is_some() && name.role == Role::Metadata).then(|| Secret(authority.key())),
            addresses: self.addresses(),
            is_rotating: ca.phase != CaPhase::Idle,
        })
    }

    /// A revoked node gets no certificate, not even for a metadata replica.
    pub(super) fn must_not_be_revoked(&self, node: &str) -> Result<(), Refusal> {
        let name = Name { cluster: self.name.cluster, role: Role::Client, node: node.to_owned() };
        self.nodes.refusal(&name).map_or(Ok(()), |why| Err(never(why)))
    }

    /// The processes that report their figures to this leader, however they got their certificates.
    pub(super) fn connected(&self) -> Vec<CaMember> {
        let all = self.nodes.members().all().into_iter();
        all.map(|one| CaMember {
            node: one.node,
            // The role in its certificate.
            role: if one.role == MemberRole::Gateway { MemberRole::Client } else { one.role }.to_string(),
            automatic: false,
            age_seconds: Some(one.age_seconds),
            certificate: one.stats.and_then(|stats| stats.certificate),
        })
        .collect()
    }

    /// Records the running processes that use copied files, so that a rotation does not lock them out.
    pub(super) async fn record_connected(&self) -> Result<(), Refusal> {
        for one in self.connected().into_iter().filter(|one| !one.is_away()) {
            let key = member_key(&one.node, &one.role);
            if self.driver().record::<MemberRecord>(&key).is_none() {
                self.driver().put_record(&key, &MemberRecord::default()).await.map_err(later)?;
            }
        }
        Ok(())
    }

    /// The recorded members, except the agents and clients of revoked nodes. Their replicas may still vote.
    pub(super) fn members(&self, memory: &Memory) -> Vec<CaMember> {
        let connected = self.connected();
        let member = |(name, record): (String, MemberRecord)| {
            let (node, role) = name.split_once('/')?;
            if role != Role::Metadata.as_str() {
                self.must_not_be_revoked(node).ok()?;
            }
            let connected = connected.iter().find(|one| one.node == node && one.role == role);
            let heard = memory.heard.get(&member_key(node, role));
            let ages =
                [heard.map(|(at, _)| at.elapsed().as_secs()), connected.and_then(|one| one.age_seconds)];
            let certificate = match record.role {
                Some(_) => heard.and_then(|(_, certificate)| certificate.clone()),
                None => connected.and_then(|one| one.certificate.clone()),
            };
            let (automatic, age_seconds) = (record.role.is_some(), ages.into_iter().flatten().min());
            Some(CaMember {
                node: node.to_owned(),
                role: role.to_owned(),
                automatic,
                age_seconds,
                certificate,
            })
        };
        self.driver().records_under(MEMBER).into_iter().filter_map(member).collect()
    }
}
