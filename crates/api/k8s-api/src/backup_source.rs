//! The custom resource `BackupSource`: the backup from which a claim restores itself.

use kube::{CustomResource, KubeSchema};
use serde::{Deserialize, Serialize};

use crate::backup_target::TARGET_NAME;
use crate::gateway::DNS_NAME;

/// Which backup a claim starts with. An edit affects only the claims whose restore has not begun, or has failed.
#[derive(CustomResource, KubeSchema, Clone, PartialEq, Default, Debug, Serialize, Deserialize)]
#[kube(
    group = "holdfast.io",
    version = "v1alpha1",
    kind = "BackupSource",
    namespaced,
    shortname = "hfbs",
    derive = "PartialEq",
    doc = "The volume backups from which new claims restore themselves. Create it in the namespace of the claims, and name it in their `dataSourceRef`. The events of each claim show its progress.",
    printcolumn(name = "Target", type_ = "string", json_path = ".spec.target"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[x_kube(
    validation = Rule::new("!has(self.backup) || !has(self.at)").message("set either backup or at"),
    validation = Rule::new("!has(self.emptyIfMissing) || !self.emptyIfMissing || !has(self.backup)")
        .message("emptyIfMissing cannot be combined with backup: a backup that is named must exist"),
    validation = Rule::new("!has(self.partial) || !self.partial || has(self.backup)")
        .message("partial needs backup: name the backup whose remains you want"),
)]
#[serde(rename_all = "camelCase")]
pub struct BackupSourceSpec {
    /// Name of one of the Cluster's `backupTargets`.
    #[schemars(length(max = 56), regex(pattern = TARGET_NAME))]
    pub target: String,
    /// Namespace of the claim that was backed up. Another one than that of this resource needs an entry in the target's
    /// `restoreGrants`. Default: the namespace of this resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63), regex(pattern = DNS_NAME))]
    pub namespace: Option<String>,
    /// Name of the claim that was backed up. Default: that of the new claim, so that one resource serves many claims.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), regex(pattern = DNS_NAME))]
    pub claim: Option<String>,
    /// ID of the backup. Default: the claim's newest complete backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub backup: Option<String>,
    /// Use the newest complete backup from this time or earlier, for example `2026-12-24T18:00:00Z`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        length(max = 40),
        regex(pattern = "^[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9:.]{5,}(Z|[-+][0-9]{2}:[0-9]{2})$")
    )]
    pub at: Option<String>,
    /// Set to true to give an empty volume to a claim that has no backup at all, as on its first deployment. The claim still waits
    /// if the target cannot be read, or has only backups of it that cannot be used. Default: the claim waits for a backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub empty_if_missing: bool,
    /// Set to true, with `backup`, to restore what remains of a damaged or partial backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
}
