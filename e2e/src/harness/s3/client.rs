//! The test's own requests to MinIO, through curl. They meet no fault, and are not counted.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};
use tooling::shell;

use super::{ACCESS_KEY, SECRET_KEY};

/// A client for one bucket.
pub struct Client {
    pub(super) server: SocketAddr,
    pub(super) bucket: &'static str,
}

/// A version of an object. Without versioning, each object has one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Version {
    /// The object's name in the bucket.
    pub key: String,
    /// The version's ID.
    pub id: String,
    /// Its length in bytes.
    pub size: u64,
}

/// The text of each element with this name.
fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let end = format!("</{name}>");
    xml.split(&format!("<{name}>")).skip(1).filter_map(|rest| Some(rest.split_once(&end)?.0)).collect()
}

impl Client {
    /// Sends a request with further arguments of curl, and returns the status and the body of its answer. The parameters in `path`
    /// must be sorted and must each have an equals sign, because curl signs them as they are.
    pub fn send(&self, method: &str, path: &str, args: &[&str]) -> anyhow::Result<(u16, String)> {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--noproxy", "*", "--write-out", "\n%{http_code}"]);
        curl.args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &format!("{ACCESS_KEY}:{SECRET_KEY}")]);
        curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--request", method]).args(args);
        let printed = shell::read(curl.arg(format!("http://{}/{}/{path}", self.server, self.bucket)))?;
        let (body, status) = printed.rsplit_once('\n').context("curl has printed no status")?;
        Ok((status.parse()?, body.to_owned()))
    }

    /// Like [`Client::send`], for a request that must succeed.
    pub fn expect(&self, method: &str, path: &str, args: &[&str]) -> anyhow::Result<String> {
        let (status, body) = self.send(method, path, args)?;
        ensure!((200..300).contains(&status), "{method} {path} has failed with {status}: {body}");
        Ok(body)
    }

    /// Creates the bucket.
    pub fn create_with_object_lock(&self) -> anyhow::Result<()> {
        self.expect("PUT", "", &["--header", "x-amz-bucket-object-lock-enabled: true"]).map(drop)
    }

    /// All versions in the bucket, without delete markers.
    pub fn versions(&self) -> anyhow::Result<Vec<Version>> {
        let listing = self.expect("GET", "?versions=", &[])?;
        ensure!(elements(&listing, "IsTruncated") == ["false"], "the listing has several pages");
        let parse = |xml| {
            let field = |name| elements(xml, name).pop().with_context(|| format!("{xml} has no {name}"));
            Ok(Version {
                key: field("Key")?.into(),
                id: field("VersionId")?.into(),
                size: field("Size")?.parse()?,
            })
        };
        elements(&listing, "Version").into_iter().map(parse).collect()
    }

    /// When the lock of a version ends, in a form that sorts by time.
    pub fn locked_until(&self, version: &Version) -> anyhow::Result<String> {
        let answer =
            self.expect("GET", &format!("{}?retention=&versionId={}", version.key, version.id), &[])?;
        Ok(elements(&answer, "RetainUntilDate").pop().context("it has no lock")?.to_owned())
    }

    /// Copies each object to the file of its name in `dir`.
    pub fn download(&self, dir: &Path) -> anyhow::Result<()> {
        self.versions()?.iter().try_for_each(|Version { key, .. }| {
            self.expect("GET", key, &["--create-dirs", "--output", &dir.join(key).to_string_lossy()])
                .map(drop)
        })
    }
}
