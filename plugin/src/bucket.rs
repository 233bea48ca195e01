//! `holdfast bucket`, and the bucket that the flags name.

mod orders;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context;
use codec::RecoveryKey;
use local_server::runtime::on_this_thread;
use object::{ObjectStore, StoreSpec};
use object_s3::Proxy;
use status::admin::BucketOrder;
use status::bucket::{BucketReport, BucketState};
use types::ByteSize;

use crate::args::{BucketWhat, StoreArgs};
use crate::needs_holdfast;
use crate::output::print;
use crate::server::{Server, print_json};
use crate::text::{count, escaped, span};

/// Runs a subcommand of `bucket`.
pub fn run(what: &BucketWhat) -> anyhow::Result<ExitCode> {
    let (order, args) = match what {
        BucketWhat::Show { server, json } => return show(&Server::of(server)?, *json),
        BucketWhat::Check(_) => return Err(needs_holdfast("bucket check")),
        BucketWhat::TakeOver(args) => (BucketOrder::TakeOver, args),
        BucketWhat::ChangeKey(args) => (BucketOrder::ChangeKey, args),
    };
    on_this_thread()?.block_on(orders::run(order, args))?;
    Ok(ExitCode::SUCCESS)
}

fn show(server: &Server, json: bool) -> anyhow::Result<ExitCode> {
    let report = on_this_thread()?.block_on(orders::report(server))?;
    if json { print_json(&report) } else { print(status_text(&report)) }?;
    Ok(ExitCode::SUCCESS)
}

/// The profile that the environment selects for the AWS CLI.
fn aws_profile(variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"].into_iter().filter_map(variable).find(|name| !name.is_empty())
}

/// The settings of the bucket that the flags name.
pub fn store_spec(args: &StoreArgs) -> anyhow::Result<Option<StoreSpec>> {
    let args = args.clone();
    let Some(location) = args.bucket else { return Ok(None) };
    anyhow::ensure!(
        args.s3_credentials.is_some() || args.s3_web_identity,
        "--bucket needs credentials; add --s3-credentials or --s3-web-identity"
    );
    args.s3_proxy.as_deref().map(str::parse::<Proxy>).transpose().context("invalid --s3-proxy")?;
    let profile = aws_profile(|name| std::env::var(name).ok());
    let credentials = args.s3_credentials.map(|path| object_s3::with_profile(path, profile.as_deref()));
    for warning in credentials.iter().flat_map(|path| object_s3::credential_warnings(path)) {
        tracing::warn!("{warning}");
    }
    Ok(Some(StoreSpec {
        bucket: location.to_string(),
        endpoint: args.s3_endpoint,
        region: Some(args.s3_region),
        virtual_hosted: args.s3_virtual_hosted,
        credentials,
        sts_endpoint: args.s3_sts_endpoint,
        ca: args.s3_ca,
        proxy: args.s3_proxy,
        proxy_credentials: args.s3_proxy_credentials,
    }))
}

/// The bucket that the flags name. It sends no request.
pub fn store(args: &StoreArgs) -> anyhow::Result<Option<Arc<dyn ObjectStore>>> {
    let Some(spec) = store_spec(args)? else { return Ok(None) };
    let store: Arc<dyn ObjectStore> = object_s3::open(&spec)?;
    Ok(Some(store))
}

/// Reads a recovery key from its file.
pub fn recovery_key(path: &Path) -> anyhow::Result<RecoveryKey> {
    let text = user_file::read_key(path)
        .with_context(|| format!("cannot read the recovery key in {}", path.display()))?;
    let key = RecoveryKey::new(&text).with_context(|| {
        format!(
            "the recovery key in {} has fewer than 32 characters; create one with `openssl rand -hex 32`",
            path.display()
        )
    })?;
    if let Some(warning) = key.warning() {
        tracing::warn!("the recovery key in {} {warning}", path.display());
    }
    Ok(key)
}

/// The recovery point, the blobs and the backlog. A leader counts from zero, so until it is current, they are lower bounds.
fn figures(report: &BucketReport) -> String {
    let age = report.recovery_point_age_seconds;
    let is_current = matches!(report.state, BucketState::Current | BucketState::Incomplete);
    let point = age.map_or("no recovery point by this leader yet".into(), |age| {
        format!("recovery point {} old", span(age))
    });
    let bound = if is_current { "" } else { "at least " };
    let stored = (is_current || report.blobs > 0)
        .then(|| format!("{bound}{} in {}", ByteSize(report.blob_bytes), count(report.blobs, "blob")));
    let backlog = (is_current || report.backlog_bytes > 0)
        .then(|| format!("{bound}{} to upload", ByteSize(report.backlog_bytes)));
    Vec::from_iter([point].into_iter().chain(stored).chain(backlog)).join(", ")
}

/// The lines of `holdfast status`. Problems are part of the report's `why`.
pub fn status_text(report: &BucketReport) -> String {
    if report.state == BucketState::ReadOnly {
        return format!(
            "bucket {}: read-only; this is a drill, and its changes are not uploaded\n",
            escaped(&report.location)
        );
    }
    let mut text = format!("bucket {}: {}, {}\n", escaped(&report.location), report.state, figures(report));
    if report.lost_objects > 0 {
        let (objects, is_replaced) =
            (count(report.lost_objects, "object"), report.state == BucketState::Current);
        let outcome = if is_replaced { "; a rebuild no longer needs anything that is lost" } else { "" };
        text.push_str(&format!(
            "this leader has found {objects} in the bucket missing or damaged{outcome}\n"
        ));
    }
    if !report.without_tier.is_empty() {
        let more = report.volumes_without_tier > report.without_tier.len() as u64;
        text.push_str(&format!(
            "a rebuild would lose the data of these volumes; choose `holdfast policy set VOLUME --tier mirror`, or `local`: {}{}\n",
            escaped(&report.without_tier.join(", ")),
            if more { " and more" } else { "" }
        ));
    }
    if !report.syncing.is_empty() {
        text.push_str(&format!(
            "recovery points still lack existing data of: {}\n",
            escaped(&report.syncing.join(", "))
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::aws_profile;

    #[test]
    fn either_variable_of_the_aws_cli_selects_the_profile() {
        for (usual, older, expected) in [
            (None, None, None),
            (Some("work"), Some("home"), Some("work")),
            (None, Some("home"), Some("home")),
            (Some(""), Some("home"), Some("home")),
        ] {
            let variable = |name: &str| {
                let value = if name == "AWS_PROFILE" { usual } else { older };
                value.map(str::to_owned)
            };
            assert_eq!(aws_profile(variable).as_deref(), expected);
        }
    }
}
