//! The S3 gateway. The tests are the Python functions in `s3/`; this file gives them two gateways and a mount.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use serde_json::json;
use tooling::{setup, shell, tree};

use super::{Run, Tally};
use crate::harness::gateway::{Gateway, GatewaySite};
use crate::harness::s3::{ACCESS_KEY, SECRET_KEY, Versitygw};

const BUCKETS: [&str; 2] = ["data", "other"];

const SECRET: &str = "a-secret-only-for-tests";

/// Debian's boto3 predates conditional writes and default checksums.
const BOTO3: &str = "boto3==1.45.8";

/// The variable that names a checkout of ceph/s3-tests.
const S3_TESTS: &str = "HOLDFAST_S3_TESTS";

/// Valid and invalid requests from a minimal client.
pub fn protocol(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let mut rig = Rig::start(run, "protocol", false)?;
    rig.set("ODD_REQUESTS", run.size(100, 3_000, 100_000));
    rig.test(
        tally,
        &[
            "objects are files",
            "an upload spans gateways",
            "keys stay inside",
            "access is checked",
            "a replacement keeps permissions",
            "bad bodies change nothing",
            "any region works",
            "http is followed",
            "odd requests get answers",
        ],
    );
    if run.full {
        rig.set("HOLDFAST", tree::holdfast().display());
        rig.test(
            tally,
            &[
                "a mounted directory stays",
                "large directories are paged",
                "stalled xml blocks no short xml",
                "keys are reloaded",
                "a changed file breaks a download",
                "directories come and go under writers",
                "memory is bounded",
                "a full quota keeps the parts",
                "a killed gateway loses nothing",
            ],
        );
    }
    rig.gateways[1].stop()
}

/// The AWS CLI, rclone and boto3.
pub fn clients(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    setup::packages(setup::S3_CLIENTS)?;
    let mut rig = Rig::start(run, "sdks", true)?;
    rig.set("PYTHONPATH", setup::python_packages(&[BOTO3])?.display());
    rig.test(
        tally,
        &[
            "aws cli",
            "rclone",
            "boto",
            "one conditional put wins",
            "presigned urls",
            "checksums of uploads",
            "uploads are listed",
            "the certificate is reloaded",
        ],
    );
    let requests = rig.gateways[0].metric("holdfast_gateway_requests_total")?;
    ensure!(requests > 0.0, "the gateway has counted no request");
    Ok(())
}

/// ceph/s3-tests, which no package registry has.
pub fn conformance(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let checkout = setup::given(S3_TESTS, "a checkout of ceph/s3-tests")?;
    let packages = setup::python_packages(&[BOTO3, "pytest", "isodate", "munch", "pytz", "requests"])?;
    let mut rig = Rig::start(run, "conformance", false)?;
    rig.set("PYTHONPATH", packages.display());
    rig.set(S3_TESTS, checkout.display());
    rig.test(tally, &["s3 tests"]);
    Ok(())
}

/// Prints the figures for e2e/benchmarks/README.md.
pub fn speed(run: &Run, tally: &mut Tally) -> anyhow::Result<()> {
    let mut rig = Rig::start(run, "speed", false)?;
    let peer = Versitygw::start(rig.site.mount("data").parent().context("a mount has a parent")?)?;
    rig.set("VERSITYGW", format!("data {ACCESS_KEY} http://{} {SECRET_KEY}", peer.address));
    rig.test(tally, &["streaming", "listing"]);
    Ok(())
}

/// What the tests of one Python module run against.
struct Rig {
    module: &'static str,
    dir: PathBuf,
    environment: Vec<(String, String)>,
    gateways: [Gateway; 2],
    site: GatewaySite,
}

impl Rig {
    fn start(run: &Run, module: &'static str, has_tls: bool) -> anyhow::Result<Rig> {
        let dir = run.scratch(module)?;
        let site = GatewaySite::start(&dir, &BUCKETS)?;
        let flags = configure(&dir, has_tls)?;
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        let gateways = [site.gateway("s3", "s3", &flags)?, site.gateway("s3", "s3", &flags)?];
        let scheme = if has_tls { "https" } else { "http" };
        let endpoints = gateways.each_ref().map(|gateway| format!("{scheme}://{}", gateway.address()));
        let mut rig = Rig { module, dir, environment: Vec::new(), gateways, site };
        for bucket in BUCKETS {
            let mount = rig.site.mount(bucket);
            fs::set_permissions(&mount, Permissions::from_mode(0o777))?;
            rig.set(&format!("MOUNT_{bucket}"), mount.display());
        }
        rig.set("ENDPOINTS", endpoints.join(" "));
        rig.set("GATEWAY_PID", rig.gateways[0].pid());
        rig.set("SEED", run.seed);
        Ok(rig)
    }

    fn set(&mut self, name: &str, value: impl ToString) {
        self.environment.push((name.to_owned(), value.to_string()));
    }

    /// Runs the functions that have these titles as their names.
    fn test(&self, tally: &mut Tally, titles: &[&str]) {
        const CALL: &str =
            "import sys; sys.path[0] = sys.argv[1]; getattr(__import__(sys.argv[2]), sys.argv[3])()";
        for title in titles {
            let mut python = Command::new("python3");
            python.args(["-B", "-c", CALL]).arg(tree::root().join("e2e/src/system/s3"));
            python.args([self.module, &title.replace(' ', "_")]).current_dir(&self.dir);
            // The clients must not find the developer's own credentials, endpoints or proxy.
            python
                .env_clear()
                .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
                .env("HOME", &self.dir);
            python.envs(self.environment.clone()).envs([
                ("LANG", "C.UTF-8"),
                ("AWS_ACCESS_KEY_ID", "app"),
                ("AWS_SECRET_ACCESS_KEY", SECRET),
                ("AWS_DEFAULT_REGION", "us-east-1"),
                ("AWS_EC2_METADATA_DISABLED", "true"),
            ]);
            tally.test("s3", title, || shell::read(&mut python).map(|printed| print!("{printed}")));
        }
    }
}

/// Writes the keys and certificates, and returns the flags of a gateway.
fn configure(dir: &Path, has_tls: bool) -> anyhow::Result<Vec<String>> {
    let keys = [("root", 0, "*"), ("app", 1000, "*"), ("reader", 1000, "*"), ("guest", 1001, "data")];
    let keys = keys.map(|(name, user, bucket)| {
        json!({
            "accessKey": name, "secretKey": SECRET, "uid": user, "gid": user,
            "buckets": [bucket], "readOnly": name == "reader",
        })
    });
    fs::write(dir.join("keys.json"), json!({ "keys": keys }).to_string())?;
    let file = |flag: &str, name: &str| format!("{flag}={}", dir.join(name).display());
    let mut flags = vec![file("--keys", "keys.json"), "--domain=s3.test".into()];
    flags.extend(BUCKETS.map(|bucket| format!("--volume={bucket}")));
    if !has_tls {
        flags.push("--no-tls".into());
        return Ok(flags);
    }
    for name in ["tls", "renewed"] {
        let request = format!(
            "req -x509 -newkey rsa:2048 -nodes -keyout {name}.key -out {name}.crt -subj /CN=s3.test \
             -addext subjectAltName=IP:127.0.0.1"
        );
        shell::read(Command::new("openssl").args(request.split(' ')).current_dir(dir))?;
    }
    flags.extend([file("--tls-cert", "tls.crt"), file("--tls-key", "tls.key")]);
    Ok(flags)
}
