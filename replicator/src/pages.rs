//! Health and the status document. The metadata leader reports the replications themselves.

use std::sync::Arc;
use std::time::Instant;

use anyhow::anyhow;
use daemon::certificate::with_certificate;
use daemon::http::{RequestError, Requested, StatusSnapshot, StatusSource};
use daemon::stream::Streamed;
use one_way::BoxFuture;
use status::problem::{Code, Problem};
use status::quota::{Page, QuotaRequest};
use status::{Report, UpState};

use crate::port::Port;

const ELSEWHERE: &str = "this process only replicates; use the --data directory of `holdfast metadata serve`";

pub(crate) struct ReplicatorPages {
    pub(crate) port: Arc<Port>,
    pub(crate) starts: u64,
    pub(crate) since: Instant,
}

impl StatusSource for ReplicatorPages {
    fn gather(&self) -> BoxFuture<'_, Option<StatusSnapshot>> {
        // Readiness must not depend on other sites: a load balancer would keep them away for good.
        let problem = match &self.port.routes.borrow().standby_for {
            _ if !self.port.has_metadata() => {
                Some(Problem::new(Code::MetadataUnreachable, "cannot reach the metadata service"))
            }
            other => other.as_ref().map(|node| {
                let message = format!("standing by, because the replicator of {node} is active");
                Problem::new(Code::Standby, message).about(node)
            }),
        };
        let report = Report {
            state: if problem.is_some() { UpState::Waiting } else { UpState::Ready },
            refused: self.port.refusals.counts(),
            ..Report::of_process(self.port.who.name().cluster, self.starts, self.since)
        }
        .with_problems(problem);
        Box::pin(async {
            Some(StatusSnapshot { report: with_certificate(report, &self.port.who), operations: Vec::new() })
        })
    }

    fn handle_quota(&self, _: QuotaRequest) -> BoxFuture<'_, Option<anyhow::Result<Page>>> {
        Box::pin(async { Some(Err(anyhow!(ELSEWHERE))) })
    }

    fn checkpoint(&self) -> Requested<'_, ()> {
        Box::pin(async { Ok(()) })
    }

    fn backup(&self) -> Requested<'_, Streamed> {
        RequestError::elsewhere(ELSEWHERE)
    }
}
