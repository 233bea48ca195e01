//! Refuses requests that another website makes through the user's browser.

use std::net::IpAddr;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::http::uri::Authority;
use hyper::{HeaderMap, Response, StatusCode};

use crate::console::response::{Answer, problem};

/// The 403 for a request from a page of another origin. Programs other than browsers send no `Origin`, and pass.
pub fn refuse_foreign_origin(headers: &HeaderMap) -> Option<Response<Full<Bytes>>> {
    let is_own = match (text(headers, "sec-fetch-site"), text(headers, "origin")) {
        // Pages cannot set this header, and it stays right behind an Ingress that rewrites `Host`.
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => {
            let both = origin.split_once("://").zip(text(headers, "host"));
            both.is_some_and(|((_, authority), host)| authority.eq_ignore_ascii_case(host))
        }
        (None, None) => true,
    };
    let why =
        "the request was refused because it comes from another origin; open the console at its own address";
    (!is_own).then(|| problem(StatusCode::FORBIDDEN, why))
}

/// The 403 for a `Host` that is not loopback, as after DNS rebinding. Any port passes, because `ssh -L` may change it.
pub(crate) fn refuse_foreign_host(headers: &HeaderMap) -> Option<Answer> {
    let authority = text(headers, "host").and_then(|host| host.parse::<Authority>().ok());
    let is_loopback = authority.is_some_and(|authority| {
        let host = authority.host().trim_matches(['[', ']']);
        host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
    });
    let why = "the console answers only as localhost; open the link that `holdfast console` printed";
    (!is_loopback).then(|| problem(StatusCode::FORBIDDEN, why))
}

/// The value of a header. A value that is not ASCII counts as empty, not as absent.
pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::{HeaderMap, refuse_foreign_host, refuse_foreign_origin};

    fn headers(all: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in all {
            headers.insert(*name, value.parse().expect("a header value"));
        }
        headers
    }

    #[test]
    fn only_the_own_origin_passes() {
        let passes = |all: &[(&'static str, &str)]| refuse_foreign_origin(&headers(all)).is_none();
        let host = ("host", "a.example:81");
        assert!(passes(&[host]) && passes(&[host, ("origin", "https://a.example:81")]));
        for origin in
            ["null", "", "http://a.example", "http://a.example:810", "http://b.example:81", "http://ä"]
        {
            assert!(!passes(&[host, ("origin", origin)]), "{origin}");
        }
        assert!(!passes(&[("origin", "null")]));
        assert!(!passes(&[host, ("sec-fetch-site", "same-site")]));
        assert!(passes(&[host, ("origin", "https://ingress.example"), ("sec-fetch-site", "same-origin")]));
    }

    #[test]
    fn only_loopback_hosts_pass() {
        let passes = |host: &str| refuse_foreign_host(&headers(&[("host", host)])).is_none();
        for host in ["127.0.0.1:80", "localhost", "LOCALHOST:9", "[::1]:9"] {
            assert!(passes(host), "{host}");
        }
        for host in ["", "0.0.0.0:80", "localhost.example", "127.0.0.1.example:80", "localhost@a.example"] {
            assert!(!passes(host), "{host}");
        }
        assert!(refuse_foreign_host(&HeaderMap::new()).is_some());
    }
}
