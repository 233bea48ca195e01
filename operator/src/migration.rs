//! `kubectl holdfast migrate`: moves a claim into Holdfast, or to another of its StorageClasses, with the user's own permissions.
//!
//! The command reads the objects, takes the one step that `steps` derives from them, and repeats. It keeps no state that
//! matters, so it resumes after an interruption at any point.
//!
//! | phase | the claim's name belongs to | what happens |
//! |---|---|---|
//! | `Copying` | the old volume | A pod copies the files to a temporary claim, beside the application. |
//! | `Finishing` | a claim that waits for the new volume | The old volume gets a temporary claim too, and a pod makes the last pass. |
//! | `Verified` | the same claim | The temporary claims are deleted, and the waiting claim is bound. |
//! | `Abandoning` | the old volume again | Everything else is deleted. |
//!
//! The name is taken from the old volume before the last pass, and not after it. No pod can start with a claim that is not bound,
//! so nothing changes the old volume behind that pass, however long the command is away.

mod objects;
mod record;
mod requests;
mod steps;
#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use kube::Client;

pub(crate) use self::record::MIGRATION;
use self::requests::Requests;
use self::steps::{Run, Step};
use crate::api::ApiError;
use crate::static_pv::ClaimName;

/// Where the pod mounts the old volume.
pub const OLD_DIR: &str = "/old";

/// Where the pod mounts the new volume.
pub const NEW_DIR: &str = "/new";

/// Where the pod keeps temporary files.
pub const SCRATCH_DIR: &str = "/scratch";

/// The pod's exit code if the new volume is too small.
pub const EXIT_FULL: u8 = 3;

/// The pod's exit code if the new volume refuses an extended attribute.
pub const EXIT_XATTR: u8 = 4;

/// The pause while Kubernetes deletes or binds an object. It is short, because the claim's name may be vacant meanwhile.
const POLL: Duration = Duration::from_millis(200);

/// The pause between two looks at the pod.
const POD_POLL: Duration = Duration::from_secs(1);

/// How long a request is repeated. Quotas take a moment to notice a deleted claim.
const PATIENCE: Duration = Duration::from_secs(20);

/// What the user asks for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Goal {
    /// One pass beside the application.
    #[default]
    Copy,
    /// The last pass, and the change of the name.
    Finish,
    /// The state before the migration.
    Abandon,
}

/// The user's choices. The migration remembers them, except for the goal.
#[derive(Clone, Default, Debug)]
pub struct Choices {
    /// What to do.
    pub goal: Goal,
    /// The class of the new claim.
    pub storage_class: Option<String>,
    /// Its size in bytes.
    pub size: Option<u64>,
    /// The image of the pod.
    pub image: Option<String>,
    /// The names in the root that are not copied.
    pub excluded: Vec<String>,
    /// The extended attributes that are not copied.
    pub skipped_xattrs: Vec<String>,
    /// Whether to compare the content of files that seem unchanged.
    pub compare_all: bool,
    /// Whether the new class may lack the backups that the old one has.
    pub end_backups: bool,
}

/// How a command has ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// A pass is complete.
    Copied,
    /// The claim is on Holdfast.
    Finished {
        /// The PersistentVolume that it had before, if it was migrated.
        old_volume: Option<String>,
    },
    /// No migration is left.
    Abandoned,
    /// The same, but somebody has deleted or replaced the claim, so this PersistentVolume is left without one.
    Unclaimed(String),
}

/// What the command shows while it works.
#[derive(Clone, Copy, Debug)]
pub enum Report<'a> {
    /// A step that was taken.
    Done(&'a str),
    /// What is happening now.
    Waiting(&'a str),
}

/// The objects of a migration at one time.
#[derive(Clone, Default, Debug)]
struct Objects {
    /// The PersistentVolume that has the migration's record, or else that of `claim`.
    old_volume: Option<PersistentVolume>,
    new_volume: Option<PersistentVolume>,
    /// The claim that has the application's name.
    claim: Option<PersistentVolumeClaim>,
    /// The temporary claims.
    old_claim: Option<PersistentVolumeClaim>,
    new_claim: Option<PersistentVolumeClaim>,
    pod: Option<Pod>,
    /// The other pods that name the application's claim. They are not listed again while `pod` exists.
    users: Vec<Pod>,
}

/// Works toward the goal until it is reached. `namespace` is Holdfast's own.
pub async fn run(
    client: &Client,
    namespace: &str,
    name: &ClaimName,
    choices: &Choices,
    mut show: impl FnMut(Report<'_>),
) -> anyhow::Result<Outcome> {
    anyhow::ensure!(
        name.namespace != namespace,
        "the claim is in {namespace}, which --namespace names as Holdfast's own; name a claim of an application, and give \
         its namespace only before the slash"
    );
    let mut requests = Requests::new(client, namespace, name);
    let (mut run, mut last_success) = (Run::new(name, choices), None);
    loop {
        let attempt = async {
            let objects = requests.read().await?;
            let mut step = run.next(&objects)?;
            requests.take(&mut step, &objects, &mut show).await?;
            run.note_taken(&step);
            anyhow::Ok(step)
        };
        match attempt.await {
            Ok(Step::End(outcome) | Step::Close(_, outcome)) => return Ok(outcome),
            Ok(_) => last_success = Some(Instant::now()),
            // The next attempt reads everything again, so it does not matter whether the request took effect.
            Err(error)
                if error.is::<ApiError>() && last_success.is_some_and(|at| at.elapsed() < PATIENCE) =>
            {
                show(Report::Waiting(&format!("retrying: {error}")));
                tokio::time::sleep(POD_POLL).await;
            }
            Err(error) => return Err(error),
        }
    }
}
