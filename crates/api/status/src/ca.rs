//! The cluster's CA and the phases of its rotation, which the metadata leader and the Kubernetes operator share.

use serde::{Deserialize, Serialize};

use crate::CertificateReport;
use crate::members::SILENT_SECONDS;

/// A request about the CA.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "kebab-case")]
pub enum CaRequest {
    /// Changes nothing.
    Status,
    /// Starts a rotation, unless one is running.
    Rotate,
    /// Stops waiting for the absent processes of a node, and frees their names.
    Forget {
        /// The node.
        node: String,
    },
}

states! {
    /// The phase of a rotation.
    CaPhase {
        /// No rotation is running.
        Idle = "idle",
        /// Members add the new CA to those that they trust. The old one signs.
        Trust = "trust",
        /// Members get certificates from the new CA.
        Renew = "renew",
        /// Members stop trusting the old CA.
        Retire = "retire",
    }
}

/// What all members must have.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CaState {
    /// The phase.
    pub phase: CaPhase,
    /// The fingerprints of the CAs to trust. The first one signs.
    pub authorities: Vec<String>,
}

impl CaState {
    /// The state for CAs whose phase was lost, as in a restore. Of two CAs every member trusts the one that signs, so it is
    /// always safe to continue toward that one.
    pub fn recovered(authorities: Vec<String>) -> CaState {
        CaState { phase: if authorities.len() > 1 { CaPhase::Renew } else { CaPhase::Idle }, authorities }
    }

    /// Whether a process with this certificate has completed the phase.
    pub fn is_met_by(&self, certificate: &CertificateReport) -> bool {
        certificate.trusted == self.authorities && certificate.signed_by.as_ref() == self.authorities.first()
    }

    /// The state that follows once all members have completed the phase; `None` if no rotation is running.
    pub fn next(&self) -> Option<CaState> {
        let all = self.authorities.iter().cloned();
        let (phase, authorities) = match self.phase {
            CaPhase::Trust => (CaPhase::Renew, all.rev().collect()),
            CaPhase::Renew => (CaPhase::Retire, all.take(1).collect()),
            CaPhase::Retire => (CaPhase::Idle, all.collect()),
            CaPhase::Idle | CaPhase::Unknown => return None,
        };
        Some(CaState { phase, authorities })
    }
}

/// The CA and the processes that depend on it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct CaReport {
    /// What all members must have.
    #[serde(flatten)]
    pub state: CaState,
    /// Sorted by node.
    pub members: Vec<CaMember>,
}

/// A process with a certificate.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct CaMember {
    /// Its node.
    pub node: String,
    /// `metadata`, `agent` or `client`.
    pub role: String,
    /// Whether it renews its certificate itself. Otherwise it uses copied files.
    pub automatic: bool,
    /// The time since the present leader heard it, if it has.
    pub age_seconds: Option<u64>,
    /// The certificate that it reported then.
    pub certificate: Option<CertificateReport>,
}

impl CaMember {
    /// Whether it has not been heard recently.
    pub fn is_away(&self) -> bool {
        self.age_seconds.is_none_or(|age| age > SILENT_SECONDS)
    }
}

impl CaReport {
    /// Whether a member has completed the phase.
    pub fn is_confirmed_by(&self, member: &CaMember) -> bool {
        member.certificate.as_ref().is_some_and(|certificate| self.state.is_met_by(certificate))
    }

    /// The members that have not.
    pub fn unconfirmed(&self) -> impl Iterator<Item = &CaMember> {
        self.members.iter().filter(|member| !self.is_confirmed_by(member))
    }

    /// The phase and the members that it waits for, in one line; `None` if no rotation is running.
    pub fn progress(&self) -> Option<String> {
        const NAMED_MAX: usize = 10;
        let phase = match self.state.phase {
            CaPhase::Trust => "phase 1 of 3 (trust the new CA)",
            CaPhase::Renew => "phase 2 of 3 (renew all certificates)",
            CaPhase::Retire => "phase 3 of 3 (retire the old CA)",
            CaPhase::Idle | CaPhase::Unknown => return None,
        };
        let name = |one: &CaMember| {
            format!("{} {}{}", one.role, one.node, if one.is_away() { " (away)" } else { "" })
        };
        let names = self.unconfirmed().take(NAMED_MAX).map(name).collect::<Vec<_>>().join(", ");
        Some(match self.unconfirmed().count() {
            0 => format!("{phase}: all members have confirmed"),
            1..=NAMED_MAX => format!("{phase}: waiting for {names}"),
            count => format!("{phase}: waiting for {names} and {} more", count - NAMED_MAX),
        })
    }

    /// The members of a node that may be forgotten, or why there is none.
    pub fn absent_on(&self, node: &str) -> Result<Vec<&CaMember>, String> {
        let on_node = self.members.iter().filter(|member| member.node == node);
        match on_node.partition::<Vec<_>, _>(|member| member.is_away()) {
            (away, _) if !away.is_empty() => Ok(away),
            (_, running) if running.is_empty() => {
                Err(format!("no member runs on node {node}; `holdfast cert status` lists the members"))
            }
            _ => Err(format!(
                "all processes of {node} were running within the last {SILENT_SECONDS} s; stop them first"
            )),
        }
    }
}
