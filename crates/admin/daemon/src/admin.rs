//! The server side of administrative requests, shared by the admin socket and the operator's RPC.

use std::time::Duration;

use status::admin::{AdminAnswer, AdminCall, AdminRequest, JobState};
use tokio::time::Instant;
use uuid::Uuid;

use crate::http::StatusSource;

/// How long the route of release 0.1 waits for the job that retires a disk.
const FAIL_WAIT: Duration = Duration::from_secs(20);

const POLL: Duration = Duration::from_millis(200);

/// The longest name of an author, in characters. Names are stored in the history of jobs.
const AUTHOR_MAX: usize = 64;

/// Answers an encoded [`AdminCall`] with an encoded [`AdminAnswer`]. `pages` is `None` while the process starts or stops.
#[border::boxed]
pub async fn answer(pages: Option<&dyn StatusSource>, document: &[u8]) -> String {
    let answer = match (admin_api::decode::call(document), pages) {
        (Ok(AdminCall { by, request }), Some(pages)) => {
            let by = by.chars().filter(|c| !c.is_control()).take(AUTHOR_MAX).collect();
            pages.admin(AdminCall { by, request }).await
        }
        (Ok(_), None) => AdminAnswer::later("the server is starting or stopping; try again"),
        (Err(error), _) => AdminAnswer::refused(format!(
            "the server does not understand the request ({error}); check that it runs the same release"
        )),
    };
    serde_json::to_string(&answer).expect("an answer serializes to JSON")
}

/// Retires a disk for a caller that knows no jobs. `Ok` means that the disk is retired.
pub(crate) async fn fail_disk(pages: &dyn StatusSource, disk: Uuid) -> Result<(), String> {
    let call = |request| pages.admin(AdminCall { by: "admin socket".to_string(), request });
    let deadline = Instant::now() + FAIL_WAIT;
    let mut job = match call(AdminRequest::FailDisk { disk, accept_data_loss: false }).await {
        AdminAnswer::Done => return Ok(()),
        AdminAnswer::Job(job) => job,
        AdminAnswer::Refused { why, .. } => return Err(why),
        _ => return Err("unexpected answer from the placement driver".to_string()),
    };
    while job.state.is_active() && Instant::now() < deadline {
        tokio::time::sleep(POLL).await;
        match call(AdminRequest::Jobs).await {
            AdminAnswer::Jobs { jobs, .. } => {
                job = jobs.into_iter().find(|now| now.id == job.id).unwrap_or(job)
            }
            _ => break,
        }
    }
    match job.state {
        JobState::Done => Ok(()),
        state if state.is_active() => Err(format!(
            "disk {disk} is not retired yet: job {0} is searching the other disks for its data; run `holdfast job \
             wait {0}`",
            job.id
        )),
        state => Err(job
            .message
            .unwrap_or_else(|| format!("disk {disk} was not retired: job {} is {state}", job.id))),
    }
}
