//! The steps that run the pod of one pass.

use anyhow::{anyhow, ensure};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use super::{Run, Step, delete_pod, is_deleted};
use crate::migration::objects::{SETTINGS, bytes, capacity, differs_by_node, ending, phase, requested_bytes};
use crate::migration::record::Record;
use crate::migration::{EXIT_FULL, EXIT_XATTR, Objects};

impl Run<'_> {
    /// Runs the pod. Returns `None` once it has succeeded.
    pub(super) fn pass(
        &mut self,
        objects: &Objects,
        record: &Record,
        is_pinned: bool,
    ) -> anyhow::Result<Option<Step>> {
        let differs_by_node = objects.old_volume.as_ref().is_some_and(differs_by_node);
        ensure!(
            !differs_by_node || record.application.node.is_some(),
            "claim {} is a hostPath without a node affinity, so only its pod shows where the data is; \
             repeat the command while the application runs",
            self.name
        );
        let size = bytes(&record.size);
        if let Some((claim, volume)) = objects.new_claim.as_ref().zip(objects.new_volume.as_ref()) {
            if requested_bytes(claim) < size {
                return Ok(Some(Step::Expand(claim.name_any(), record.size.clone())));
            }
            if capacity(volume) < size {
                return Ok(Some(Step::Wait(format!("claim {} is being expanded", claim.name_any()))));
            }
        }
        let chooses_node = record.is_strict && objects.new_volume.is_none();
        let wanted = record.pod(self.name, is_pinned || differs_by_node || chooses_node);
        let Some(pod) = &objects.pod else {
            self.has_watched = true;
            return Ok(Some(Step::CreatePod(wanted.into())));
        };
        if is_deleted(pod) || pod.annotations().get(SETTINGS) != wanted.annotations().get(SETTINGS) {
            return Ok(Some(delete_pod(pod)));
        }
        let exit_code = ending(pod).map(|ending| ending.exit_code);
        match exit_code {
            Some(0) => Ok(None),
            // A pod that an earlier run has left without a node may wait for one that the application has left since.
            None if !self.has_watched && pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_none()) => {
                Ok(Some(Step::DeletePod))
            }
            None if phase(pod) != "Failed" => {
                self.has_watched = true;
                Ok(Some(Step::Watch))
            }
            _ if self.has_watched => Err(failure(pod, exit_code)),
            _ => Ok(Some(Step::DeletePod)),
        }
    }
}

/// Why the pod has failed, and what to do.
fn failure(pod: &Pod, exit_code: Option<i32>) -> anyhow::Error {
    let of_pod = pod.status.as_ref().and_then(|status| status.message.as_deref());
    let (why, remedy) = match exit_code.and_then(|code| u8::try_from(code).ok()) {
        Some(EXIT_FULL) => (None, "repeat the command with a larger --size"),
        Some(EXIT_XATTR) => (None, "to copy without it, repeat the command with --skip-xattr and its name"),
        Some(1) => (None, "repeat the command to resume"),
        Some(2) => {
            (Some("the image has no such copy command"), "choose an image of this release with --image")
        }
        _ => (of_pod.or(Some("the copy was killed")), "repeat the command to resume"),
    };
    // The message is the end of the log.
    let logged = ending(pod).and_then(|ending| ending.message.as_deref()?.lines().last());
    let why = why.or(logged).unwrap_or("see its log").trim_start_matches("holdfast: ");
    anyhow!("pod {} failed: {why}; the old volume is unchanged; {remedy}, or use --abandon", pod.name_any())
}
