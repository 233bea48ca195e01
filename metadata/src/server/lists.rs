//! The leader's lists of sessions and locks, and its advice when a list of all volumes fails because a set is unavailable.

use anyhow::anyhow;
use daemon::http::RequestError;
use status::admin::AdminAnswer;
use status::{LockReport, SessionReport};
use volumes::locks;
use volumes::sessions::{self, NodeState};

use super::MetadataPages;
use super::leader::Leading;

/// The most deleted volumes that an error names.
const NAMED_MAX: usize = 10;

impl MetadataPages {
    /// The locks in the volume with this name, or in all.
    pub(super) async fn list_locks(&self, only: Option<String>) -> Result<Vec<LockReport>, RequestError> {
        let leading = self.leading.read().await;
        let Some(led) = &*leading else { return Err(RequestError::Elsewhere(self.elsewhere())) };
        let (service, failed) = (led.backend.inspected(), |error| explain(error, only.is_none(), led));
        let volumes = sessions::selected(service.as_ref(), only.as_deref()).await.map_err(failed)?;
        let named: Vec<_> = volumes
            .iter()
            .map(|volume| (String::from_utf8_lossy(&volume.name).into_owned(), volume.id))
            .collect();
        locks::of_volumes(service.as_ref(), named, |node| led.nodes.name_of(node)).await.map_err(failed)
    }

    /// The sessions of the volume with this name, or of all.
    pub(super) async fn list_sessions(
        &self,
        only: Option<String>,
    ) -> Result<Vec<SessionReport>, RequestError> {
        let leading = self.leading.read().await;
        let Some(led @ Leading { backend, nodes, .. }) = &*leading else {
            return Err(RequestError::Elsewhere(self.elsewhere()));
        };
        let state = |node| NodeState { name: backend.node_name(node), silent: Some(nodes.silent(node)) };
        let listed = sessions::list(backend.inspected().as_ref(), only.as_deref(), &state).await;
        let listed = listed.map_err(|error| explain(error, only.is_none(), led))?;
        Ok(backend.with_leases(listed).await)
    }

    /// Adds advice to a failed list of the trash. It has the full names of deleted volumes, which only that list would show.
    pub(super) async fn explain_trash(&self, answer: AdminAnswer) -> AdminAnswer {
        let leading = self.leading.read().await;
        let Some(Leading { backend, partitions, .. }) = &*leading else { return answer };
        let advice = partitions.list_advice().map(|advice| {
            let (service, volumes) = (backend.inspected(), backend.service.volumes_for_labels());
            let deleted = volumes
                .iter()
                .filter(|one| one.is_deleted() && one.holds_data() && service.is_reachable(one.id));
            let names: Vec<_> =
                deleted.take(NAMED_MAX).map(|one| String::from_utf8_lossy(&one.name)).collect();
            match names.is_empty() {
                true => format!("{advice} (those have no deleted volume)"),
                false => format!("{advice}, such as {}", names.join(" or ")),
            }
        });
        explain_refusal(answer, advice)
    }
}

fn explain(error: anyhow::Error, is_of_all: bool, leading: &Leading) -> RequestError {
    RequestError::Failed(match leading.partitions.list_advice().filter(|_| is_of_all) {
        Some(advice) => anyhow!("{error:#}; {advice}"),
        None => error,
    })
}

/// Appends `advice` if the answer is a refusal.
pub(super) fn explain_refusal(mut answer: AdminAnswer, advice: Option<String>) -> AdminAnswer {
    if let (AdminAnswer::Refused { why, .. }, Some(advice)) = (&mut answer, advice) {
        *why = format!("{why}; {advice}");
    }
    answer
}
