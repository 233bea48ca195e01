//! Lease requests from other processes.

use std::sync::Arc;

use meta_client::protocol::{Refusal, Response};
use namespace::{LeaseAction, LeaseRequest, LeaseResponse};

use super::{Caller, Inner, Refused, Role, answer_none, bounded, rights};

impl Inner {
    pub(super) async fn lease(
        self: Arc<Inner>,
        caller: Caller,
        mut request: LeaseRequest,
    ) -> Result<Vec<u8>, Refused> {
        if caller.role == Role::Leader {
            let response = self.service.lease(request).await;
            return response.map_or_else(answer_none, |response| bounded(&Response::Lease(response)));
        }
        if caller.role == Role::Replicator && matches!(request.action, LeaseAction::FlushMounts) {
            if let Some(refusal) = self.unless_exported(request.volume, false).await {
                return refusal;
            }
            let flushed = self.service.lease(request).await;
            return flushed.map_or_else(answer_none, |response| bounded(&Response::Lease(response)));
        }
        rights::check_lease(&caller, &request)?;
        let (volume, session) = (request.volume, request.session);
        match Arc::clone(&self).owner(volume, session).await {
            Ok(Some(node)) if node == caller.node => {}
            Ok(Some(_)) => {
                return Err(Refused(
                    Refusal::NotYours,
                    format!("session {session} of volume {volume} belongs to another node"),
                ));
            }
            Ok(None) => return bounded(&Response::Lease(LeaseResponse::Fenced)),
            Err(error) => return answer_none(error),
        }
        if caller.role == Role::Client
            && let Err(response) = self.check_lease(caller.node, &request).await
        {
            return response;
        }
        // A node may keep only so many polls waiting.
        let mut _permit = None;
        let polling = match &mut request.action {
            LeaseAction::Poll { waits, .. } => Some((waits, &self.polls)),
            LeaseAction::AwaitFlush { waits, .. } => Some((waits, &self.flush_polls)),
            _ => None,
        };
        if let Some((waits, polls)) = polling {
            _permit = polls.enter(caller.node);
            *waits &= _permit.is_some();
        }
        let reads_files = matches!(request.action, LeaseAction::Read { .. });
        let response = self.waiters.on_behalf_of(caller.node, self.service.lease(request));
        let response =
            async { response.await.map_or_else(answer_none, |response| bounded(&Response::Lease(response))) };
        if reads_files { self.start_blocking(volume, response).await } else { response.await }
    }
}
