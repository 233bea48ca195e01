//! The choice of a proxy. Its credentials appear in no message and in no command line.

use std::path::Path;
use std::str::FromStr;

use aws_smithy_http_client::proxy::ProxyConfig;
use hyper::Uri;
use hyper::header::HeaderValue;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::Environment;
use crate::config::{ConfigError, is_server};

/// The proxy for the store and for STS.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Proxy {
    /// As `HTTPS_PROXY`, `HTTP_PROXY`, `ALL_PROXY` and `NO_PROXY` say.
    Environment,
    /// The URL of a proxy, without credentials.
    Url(String),
}

impl FromStr for Proxy {
    type Err = ConfigError;

    fn from_str(text: &str) -> Result<Proxy, ConfigError> {
        match text {
            "env" => Ok(Proxy::Environment),
            url if is_server(url) => Ok(Proxy::Url(url.trim_end_matches('/').into())),
            _ => Err(ConfigError::Proxy),
        }
    }
}

/// A user and a password.
#[derive(Clone)]
pub(crate) struct Login(String, String);

impl Login {
    /// Reads `USER:PASSWORD`.
    pub(crate) fn read(path: &Path) -> Result<Login, ConfigError> {
        let wrong = |why: String| ConfigError::Credentials { path: path.into(), why };
        let text = user_file::read(path).map_err(|error| wrong(error.to_string()))?;
        let login = text.trim().split_once(':').filter(|_| text.trim().lines().count() == 1);
        let (user, password) =
            login.ok_or_else(|| wrong("a proxy needs one line with USER:PASSWORD".into()))?;
        Ok(Login(user.into(), password.into()))
    }

    fn in_url(userinfo: &str) -> Login {
        let (user, password) = userinfo.split_once(':').unwrap_or((userinfo, ""));
        let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        Login(decoded(user), decoded(password))
    }
}

/// The environment variable that names a proxy for this URL, and its value.
pub(crate) fn variable(url: &str, environment: Environment<'_>) -> Option<(&'static str, String)> {
    let names =
        if url.starts_with("https:") { ["https_proxy", "HTTPS_PROXY"] } else { ["http_proxy", "HTTP_PROXY"] };
    names.into_iter().chain(["all_proxy", "ALL_PROXY"]).find_map(|name| Some((name, environment(name)?)))
}

impl Proxy {
    /// The proxy for requests to `url`, with its own URL for messages; `None` if they go there directly.
    pub(crate) fn for_url(
        &self,
        url: &str,
        login: Option<&Login>,
        environment: Environment<'_>,
    ) -> Result<Option<(Via, String)>, ConfigError> {
        let (address, login, invalid) = match self {
            Proxy::Url(address) => (address.clone(), login.cloned(), ConfigError::Proxy),
            Proxy::Environment => {
                let exceptions =
                    environment("no_proxy").or_else(|| environment("NO_PROXY")).unwrap_or_default();
                let Some((name, value)) = variable(url, environment).filter(|_| !is_exempt(url, &exceptions))
                else {
                    return Ok(None);
                };
                let (scheme, rest) = value.trim().split_once("://").unwrap_or(("http", value.trim()));
                let (own, host) = match rest.rsplit_once('@') {
                    Some((userinfo, host)) => (Some(Login::in_url(userinfo)), host),
                    None => (None, rest),
                };
                let address = format!("{scheme}://{}", host.trim_end_matches('/'));
                (address, login.cloned().or(own), ConfigError::ProxyVariable(name))
            }
        };
        let parsed = address.parse::<Uri>().ok().zip(ProxyConfig::all(address.as_str()).ok());
        let (url, config) = parsed.filter(|_| is_server(&address)).ok_or(invalid)?;
        Ok(Some((Via { url, config, login }, address)))
    }
}

/// The proxy of one server.
#[derive(Clone)]
pub(crate) struct Via {
    pub(crate) url: Uri,
    /// Without the login.
    config: ProxyConfig,
    login: Option<Login>,
}

impl Via {
    pub(crate) fn for_sdk(self) -> ProxyConfig {
        let Some(Login(user, password)) = self.login else { return self.config };
        // The SDK puts both into a URL as they are, and bypasses the proxy if that URL is invalid.
        let encoded = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        self.config.with_basic_auth(encoded(&user), encoded(&password))
    }

    /// The value of the header `Proxy-Authorization`.
    pub(crate) fn authorization(&self) -> Option<HeaderValue> {
        let Login(user, password) = self.login.as_ref()?;
        let encoded = aws_smithy_types::base64::encode(format!("{user}:{password}"));
        let mut header = HeaderValue::try_from(format!("Basic {encoded}")).ok()?;
        header.set_sensitive(true);
        Some(header)
    }
}

/// Whether `NO_PROXY` lists the host of a URL: by name or domain, by address or network, with or without its port, or as `*`.
fn is_exempt(url: &str, exceptions: &str) -> bool {
    let Ok(uri) = url.parse::<Uri>() else { return false };
    let host = uri.host().unwrap_or_default().to_ascii_lowercase();
    let port = format!(":{}", uri.port_u16().unwrap_or(if url.starts_with("https:") { 443 } else { 80 }));
    let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    exceptions.split([',', ' ']).filter(|entry| !entry.is_empty()).any(|entry| {
        let entry = entry.strip_suffix(port.as_str()).unwrap_or(entry).to_ascii_lowercase();
        let domain = entry.trim_start_matches(['*', '.']);
        entry == "*"
            || match address {
                Ok(address) => {
                    entry.trim_matches(['[', ']']).parse() == Ok(address)
                        || entry.parse::<ipnet::IpNet>().is_ok_and(|network| network.contains(&address))
                }
                Err(_) => host == domain || host.ends_with(&format!(".{domain}")),
            }
    })
}

#[cfg(test)]
mod tests {
    use super::{Proxy, is_exempt};

    #[test]
    fn no_proxy_lists_domains_and_networks() {
        for (url, exceptions, expected) in [
            ("https://s3.corp.test", "localhost, .corp.test", true),
            ("https://s3.corp.test", "*.CORP.test", true),
            ("https://s3.corp.test", "s3.corp.test:443", true),
            ("https://s3.corp.test:9000", "s3.corp.test:443", false),
            ("https://s3.mycorp.test", "corp.test,,", false),
            ("http://127.0.0.9:9000", "127.0.0.0/8", true),
            ("http://127.0.0.9:9000", "0.9", false),
            ("http://[::1]:9000", "::1", true),
            ("http://127.0.0.9", "*", true),
        ] {
            assert_eq!(is_exempt(url, exceptions), expected, "{url} in {exceptions}");
        }
    }

    #[test]
    fn an_invalid_proxy_is_refused_without_showing_its_password() {
        assert!("http://user:hunter2@relay.test".parse::<Proxy>().is_err());
        for value in
            ["socks5://user:hunter2@relay.test", "http://user:hunter2@", "http://user:hunter2/relay.test"]
        {
            let environment = |name: &str| (name == "HTTPS_PROXY").then(|| value.to_owned());
            let error =
                Proxy::Environment.for_url("https://s3.test", None, &environment).map(drop).expect_err(value);
            assert!(
                error.to_string().contains("HTTPS_PROXY")
                    && !format!("{error} {error:?}").contains("hunter2")
            );
        }
    }

    #[test]
    fn a_login_may_be_saved_in_any_way() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        for (way, bytes) in test_support::saved::ways("me:se:cret\n") {
            std::fs::write(&file, bytes).expect("write");
            let super::Login(user, password) = super::Login::read(file.path()).expect(way);
            assert_eq!((user.as_str(), password.as_str()), ("me", "se:cret"), "{way}");
        }
    }
}
