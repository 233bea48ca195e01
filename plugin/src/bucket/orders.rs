//! `holdfast bucket take-over` and `holdfast bucket change-key`: the ways out of a refused bucket.

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use status::admin::{AdminRequest, BucketOrder};
use status::bucket::{BucketReport, BucketState};

use crate::args::OrderArgs;
use crate::confirm::Question;
use crate::output::print_line;
use crate::server::Server;
use crate::text::escaped;

/// How long the command waits for the leader to carry an order out.
const PATIENCE: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(250);

/// Asks for confirmation, sends the order, and waits until the bucket is no longer refused for the same reason.
pub(super) async fn run(order: BucketOrder, args: &OrderArgs) -> anyhow::Result<()> {
    let server = Server::of(&args.server)?;
    let before = report(&server).await?;
    let location = escaped(&before.location);
    ensure!(
        before.state != BucketState::ReadOnly,
        "this is a drill, which never writes to {location}; to replace the real installation, rebuild without --read-only"
    );
    if before.state == BucketState::Refused {
        question(order, &before).ask(args.yes)?;
    }
    server.ask(AdminRequest::Bucket { order }).await?;
    let (began, status) = (Instant::now(), server.command("status"));
    loop {
        let now = report(&server).await?;
        match now.state {
            BucketState::Refused if now.error != before.error => {
                bail!(
                    "{location} is now refused for another reason: {}",
                    escaped(&now.error.unwrap_or_default())
                )
            }
            BucketState::Refused => {}
            _ => break,
        }
        ensure!(
            began.elapsed() < PATIENCE,
            "the leader cannot write to {location} yet, and keeps trying until it restarts; its log has the cause, and {status} \
             shows when it has succeeded"
        );
        tokio::time::sleep(POLL).await;
    }
    match order {
        BucketOrder::TakeOver => print_line(format_args!(
            "took over {location}; once {status} shows it as current, run {} to check that the other installation has deleted \
             no data",
            server.command("fsck")
        )),
        BucketOrder::ChangeKey => print_line(format_args!(
            "new recovery points in {location} get the new key; keep the old key until `holdfast rebuild --rehearse` works \
             with the new one and prints no warning"
        )),
    }?;
    Ok(())
}

pub(super) async fn report(server: &Server) -> anyhow::Result<BucketReport> {
    server
        .report()
        .await?
        .bucket
        .context("this process uses no bucket; run the command on the metadata leader")
}

fn question(order: BucketOrder, bucket: &BucketReport) -> Question {
    let effect = match order {
        BucketOrder::TakeOver => {
            "After a takeover, the recovery points are replaced with those of this installation. Any other installation stops \
             writing to the bucket, and can take it back for one day."
        }
        BucketOrder::ChangeKey => {
            "After the change, only the key that the leader was started with opens the recovery points. Keep a copy of that key \
             outside the cluster."
        }
    };
    let (location, why) = (escaped(&bucket.location), escaped(bucket.error.as_deref().unwrap_or_default()));
    Question::new(format!("{location} is refused: {why}.\n{effect}\nContinue?"))
        .required(&format!("continue. {effect}"))
}
