//! Chooses the proxy before an API server, by the rules of kubectl.
//!
//! They are those of Go's package `httpproxy`. The rules of kube and hyper differ in `NO_PROXY`, and for loopback addresses.

use std::net::IpAddr;

use anyhow::{Context, bail};
use hyper::Uri;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use ipnet::IpNet;
use kube::config::Kubeconfig;

/// The proxy for `server`, which is the API server of `context`. `variable` reads the environment.
pub fn choose(
    kubeconfig: &Kubeconfig,
    context: Option<&str>,
    server: &Uri,
    variable: impl Fn(&str) -> Option<String>,
) -> anyhow::Result<Option<Intercept>> {
    if let Some(url) = proxy_url(kubeconfig, context).filter(|url| !url.is_empty()) {
        return parse(url, server).map(Some).context("invalid proxy-url");
    }
    let read = |name: &str| {
        let names = [name.to_owned(), name.to_lowercase()];
        names.iter().find_map(|name| variable(name).filter(|value| !value.is_empty()))
    };
    let name = if server.scheme_str() == Some("http") { "HTTP_PROXY" } else { "HTTPS_PROXY" };
    let url = read(name).filter(|_| !is_exempt(server, &read("NO_PROXY").unwrap_or_default()));
    url.map(|url| parse(&url, server).with_context(|| format!("invalid {name}"))).transpose()
}

fn proxy_url<'a>(kubeconfig: &'a Kubeconfig, context: Option<&str>) -> Option<&'a str> {
    let name = context.or(kubeconfig.current_context.as_deref())?;
    let context = kubeconfig.contexts.iter().find(|one| one.name == name)?.context.as_ref()?;
    kubeconfig.clusters.iter().find(|one| one.name == context.cluster)?.cluster.as_ref()?.proxy_url.as_deref()
}

/// The error does not quote the URL, which may contain a password.
fn parse(url: &str, server: &Uri) -> anyhow::Result<Intercept> {
    let url = escape_credentials(url);
    let parse = |url: String| Matcher::builder().all(url).build().intercept(server);
    let proxy = parse(url.clone()).and_then(|proxy| match proxy.uri().scheme_str()? {
        "socks5" | "socks5h" if proxy.uri().port().is_none() => {
            parse(format!("{}:1080", url.trim_end_matches('/')))
        }
        "http" | "https" | "socks5" | "socks5h" => Some(proxy),
        _ => None,
    });
    let Some(proxy) = proxy else { bail!("expected a URL that begins with http://, https:// or socks5://") };
    Ok(proxy)
}

/// The credentials end at the last `@`. hyper would end them at the first, and refuses some other characters.
fn escape_credentials(url: &str) -> String {
    let Some((start, host)) = url.rsplit_once('@') else { return url.to_owned() };
    let (scheme, credentials) = start.split_at(start.find("://").map_or(0, |at| at + 3));
    let escape = |byte: u8| match byte.is_ascii_alphanumeric() || b"%:".contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    format!("{scheme}{}@{host}", credentials.bytes().map(escape).collect::<String>())
}

/// Whether the server is reached directly. Entries of `NO_PROXY` that cannot be parsed match nothing.
fn is_exempt(server: &Uri, no_proxy: &str) -> bool {
    let host = server.host().unwrap_or_default().trim_matches(['[', ']']).to_lowercase();
    let address = host.parse::<IpAddr>().ok();
    let port = server.port_u16().unwrap_or(if server.scheme_str() == Some("http") { 80 } else { 443 });
    let matches = |entry: &str| {
        if let Ok(network) = entry.parse::<IpNet>() {
            return address.is_some_and(|address| network.contains(&address));
        }
        // The last group of a bare IPv6 address is no port.
        let without_port =
            entry.strip_suffix(&format!(":{port}")).filter(|_| entry.parse::<IpAddr>().is_err());
        let name = without_port.unwrap_or(entry);
        if let Some(address) = address {
            return name.trim_matches(['[', ']']).parse() == Ok(address);
        }
        match name.strip_prefix("*.").or(name.strip_prefix('.')) {
            Some(domain) => host.ends_with(&format!(".{domain}")),
            None => host == name || host.ends_with(&format!(".{name}")),
        }
    };
    host == "localhost"
        || address.is_some_and(|address| address.is_loopback())
        || no_proxy
            .to_lowercase()
            .split(',')
            .map(str::trim)
            .any(|entry| entry == "*" || !entry.is_empty() && matches(entry))
}

#[cfg(test)]
mod tests {
    use kube::config::Kubeconfig;
    use serde_json::json;

    use super::{choose, is_exempt};

    /// The proxy, or the error. `variables` has words such as `NAME=VALUE`.
    fn chosen(server: &str, proxy_url: &str, variables: &str) -> String {
        let kubeconfig: Kubeconfig = serde_json::from_value(json!({
            "current-context": "other",
            "contexts": [{"name": "other", "context": {"cluster": "a"}}, {"name": "this", "context": {"cluster": "b"}}],
            "clusters": [{"name": "a", "cluster": {"proxy-url": "http://wrong"}}, {"name": "b", "cluster": {"proxy-url": proxy_url}}],
        }))
        .expect("a kubeconfig");
        let variable = |name: &str| {
            variables.split(' ').find_map(|word| Some(word.strip_prefix(name)?.strip_prefix('=')?.to_owned()))
        };
        match choose(&kubeconfig, Some("this"), &server.parse().expect("a URL"), variable) {
            Ok(proxy) => proxy.map_or("direct".to_owned(), |proxy| proxy.uri().to_string()),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn the_kubeconfig_comes_before_the_environment() {
        for (server, proxy_url, variables, expected) in [
            ("https://api.test", "", "", "direct"),
            ("https://api.test", "", "HTTP_PROXY=a:1 ALL_PROXY=a:1", "direct"),
            ("http://api.test", "", "HTTP_PROXY=a:1 HTTPS_PROXY=b:1", "http://a:1/"),
            ("https://api.test", "", "HTTPS_PROXY=https://a:1 https_proxy=b:1", "https://a:1/"),
            ("https://api.test", "", "HTTPS_PROXY= https_proxy=http://me:secret@b:1", "http://b:1/"),
            ("https://api.test", "", "HTTPS_PROXY=a:1 NO_PROXY=a", "http://a:1/"),
            ("https://api.test", "", "HTTPS_PROXY=ftp://a no_proxy=api.test", "direct"),
            ("https://api.test", "", "HTTPS_PROXY=ftp://a", "invalid HTTPS_PROXY"),
            ("https://127.0.0.1", "socks5://b", "HTTPS_PROXY=a:1 NO_PROXY=*", "socks5://b:1080/"),
            ("https://api.test", "socks4://b:1", "", "invalid proxy-url"),
        ] {
            assert_eq!(chosen(server, proxy_url, variables), expected, "{proxy_url} {variables}");
        }
    }

    #[test]
    fn no_proxy_has_the_meaning_that_kubectl_gives_it() {
        for (server, exempting, others) in [
            (
                "api.k8s.test:6443",
                "* api.k8s.test API.K8s.test k8s.test .k8s.test *.k8s.test k8s.test:6443 ,x,,test,",
                "8s.test .api.k8s.test k8s.test:443 , 10.0.0.0/8",
            ),
            ("api.test", "api.test:443", "api.test:80"),
            (
                "10.1.2.3:6443",
                "10.1.2.3 10.1.2.3:6443 10.0.0.0/8",
                "10.1.2.3:443 10.1.2.30 .3 10.0.0.0/16 fd00::/8",
            ),
            ("[fd00::1]:443", "fd00::1 fd00:0::1 [fd00::1]:443 fd00::/8", "fd00::1:443 [fd00::1]:80"),
        ] {
            let server = format!("https://{server}").parse().expect("a URL");
            exempting.split(' ').for_each(|list| assert!(is_exempt(&server, list), "{server} {list}"));
            others.split(' ').for_each(|list| assert!(!is_exempt(&server, list), "{server} {list}"));
        }
        for local in ["https://localhost:1", "https://127.0.0.2", "https://[::1]"] {
            assert!(is_exempt(&local.parse().expect("a URL"), ""), "{local}");
        }
    }
}
