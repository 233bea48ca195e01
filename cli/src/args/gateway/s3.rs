//! The flags of `holdfast gateway s3`.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::args::parse::days_up_to;

/// The flags of an S3 gateway.
#[derive(clap::Args, Debug)]
pub struct S3Args {
    /// Serve S3 on this address.
    #[arg(long, value_name = "ADDR", default_value_t = rpc::all_addresses(s3_gateway::PORT))]
    pub listen: SocketAddr,
    /// The JSON file of access keys. Changes take effect without a restart.
    #[arg(long, value_name = "FILE")]
    pub keys: PathBuf,
    /// The PEM certificate for HTTPS, followed by any intermediate certificates. Required without --no-tls.
    #[arg(long, value_name = "FILE", requires = "tls_key", required_unless_present = "no_tls")]
    pub tls_cert: Option<PathBuf>,
    /// The PEM private key of --tls-cert.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// Serve plain HTTP, for example behind a proxy that terminates TLS.
    #[arg(long, conflicts_with_all = ["tls_cert", "tls_key"])]
    pub no_tls: bool,
    /// Also serve each bucket under the host name BUCKET.NAME.
    #[arg(long, value_name = "NAME", value_parser = domain)]
    pub domain: Option<String>,
    /// Remove multipart uploads that have received no part for this many days.
    #[arg(long, value_name = "DAYS", default_value_t = 7, value_parser = days_up_to(365))]
    pub upload_expiry_days: u16,
}

fn domain(text: &str) -> Result<String, &'static str> {
    let is_label =
        |label: &str| !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    let name = text.split('.').all(is_label).then(|| text.to_owned());
    name.ok_or("expected a host name without a scheme or port, for example s3.example.com")
}
