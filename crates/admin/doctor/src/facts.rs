//! The input of the checks.

use status::admin::NodeState;
use status::finding::Severity;
use status::members::{Member, MemberStats};
use status::overview::{Claim, Health, Overview, Platform};
use status::{DiskReport, DiskState, MetadataReport, Report};

use crate::kubernetes::Kubernetes;

/// Everything that the checks look at.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    /// What Holdfast knows.
    pub overview: &'a Overview,
    /// What the API server knows, on Kubernetes.
    pub kubernetes: Option<&'a Kubernetes>,
    /// The words before a subcommand: `holdfast` or `kubectl holdfast`.
    pub command: &'a str,
    /// The flags after it that select this installation, quoted for a shell.
    pub flags: &'a str,
}

impl<'a> Facts<'a> {
    /// The status of the process that places the data. Other processes only estimate the state of the cluster.
    pub(crate) fn leader(&self) -> Option<&'a Report> {
        // Release 0.1 reports no placement, but its leader reports the scrub.
        self.overview.report.as_ref().filter(|report| report.placement.is_some() || report.scrub.is_some())
    }

    /// The leader's metadata service.
    pub(crate) fn metadata(&self) -> Option<&'a MetadataReport> {
        self.leader()?.metadata.as_ref()
    }

    pub(crate) fn is_standalone(&self) -> bool {
        self.overview.platform == Platform::Standalone
    }

    /// Whether a disk is away. It may return with its data and its space, so no advice is then to delete anything.
    pub(crate) fn has_away_disks(&self) -> bool {
        self.leader().is_some_and(|report| report.disks.iter().any(|disk| self.may_return(disk)))
    }

    /// Whether a disk is away, and nobody has given up its node.
    pub(crate) fn may_return(&self, disk: &DiskReport) -> bool {
        disk.state == DiskState::Away && !self.is_on(disk, NodeState::Removed)
    }

    /// Whether the node of a disk is in this state.
    pub(crate) fn is_on(&self, disk: &DiskReport, state: NodeState) -> bool {
        disk.node.as_deref().is_some_and(|node| self.node_state(node) == Some(state))
    }

    /// The state of a storage node.
    pub(crate) fn node_state(&self, name: &str) -> Option<NodeState> {
        let nodes = &self.leader()?.placement.as_ref()?.nodes;
        nodes.iter().find(|node| node.name == name).map(|node| node.state)
    }

    /// The processes whose figures are current.
    pub(crate) fn reporting(&self) -> impl Iterator<Item = (&'a Member, &'a MemberStats)> + use<'a> {
        let heard = self.overview.members().filter(|member| !member.silent);
        heard.filter_map(|member| Some((member, member.stats.as_ref()?)))
    }

    /// The names of the claims that match.
    pub(crate) fn claims(&self, matches: impl Fn(&Claim) -> bool) -> Vec<String> {
        self.overview.claims.iter().filter(|claim| matches(claim)).map(Claim::title).collect()
    }

    /// The names of all claims, even if only Kubernetes knows them.
    pub(crate) fn all_claims(&self) -> Vec<String> {
        match self.kubernetes {
            Some(kubernetes) if self.overview.claims.is_empty() => {
                kubernetes.claims.iter().cloned().collect()
            }
            _ => self.claims(|_| true),
        }
    }

    /// The claims with unreachable data; for a warning, also those that only lack copies.
    pub(crate) fn claims_lacking_copies(&self, severity: Severity) -> Vec<String> {
        self.claims(|claim| {
            claim.lacks_copies && (claim.health == Health::Failed || severity == Severity::Warning)
        })
    }

    /// The claims that a node has mounted.
    pub(crate) fn claims_on(&self, node: &str) -> Vec<String> {
        self.claims(|claim| claim.mounts.iter().any(|mount| mount.node == node))
    }
}
