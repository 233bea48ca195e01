//! The two images between which checks upgrade Holdfast.

use std::time::Duration;

use anyhow::Context;
use tooling::image;

use super::ours::{self, Part};
use super::{Outcome, SECOND_TAG, namespace_of};
use crate::kubernetes::cluster::Cluster;

/// Until a pod has run with an image that the nodes already have, on a busy machine.
const IMAGE_MAX: Duration = Duration::from_secs(60);

/// The image tag that the cluster runs, and another one to upgrade to.
pub struct Tags {
    pub current: String,
    pub other: &'static str,
}

impl Tags {
    /// Finds the tags, or the reason to skip `test` if the nodes lack the other image.
    pub fn find(cluster: &Cluster, test: &str) -> anyhow::Result<Result<Tags, Outcome>> {
        let image = ours::pod(cluster, Part::Client)?.image;
        let (name, current) = image.rsplit_once(':').context("the Holdfast image has no tag")?;
        let other = if current == SECOND_TAG { image::VERSION } else { SECOND_TAG };
        if !has_image(cluster, test, &format!("{name}:{other}"))? {
            let need =
                format!("the cluster has no {name}:{other}: `cargo xtask e2e load --dir DIR --tag {other}`");
            return Ok(Err(Outcome::Skipped(need)));
        }
        Ok(Ok(Tags { current: current.to_owned(), other }))
    }
}

/// Whether the cluster has an image of Holdfast.
fn has_image(cluster: &Cluster, test: &str, image: &str) -> anyhow::Result<bool> {
    let namespace = namespace_of(test);
    let of_image = format!("--image={image}");
    let run = ["run", "build", "--namespace", &namespace, &of_image, "--restart=Never", "--"];
    cluster.ask(&[&run[..], &["holdfast", "--version"]].concat())?;
    let ended = ["wait", "pod/build", "--namespace", &namespace, "--for=jsonpath={.status.phase}=Succeeded"];
    let is_there = cluster.wait(IMAGE_MAX, &ended).is_ok();
    cluster.ask(&["delete", "pod", "build", "--namespace", &namespace, "--force", "--grace-period=0"])?;
    Ok(is_there)
}
