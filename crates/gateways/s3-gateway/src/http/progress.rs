//! Responses that keep a client waiting for a long operation.
//!
//! Clients give up after about a minute of silence. Like S3, the gateway sends the status 200 early, then spaces, and at
//! last the result or the error.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use hyper::header::{CONTENT_TYPE, HeaderValue};
use s3s::{Body, HttpResponse};
use tokio::time::timeout;

const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Nothing may precede this in an XML document, not even a space.
const DECLARATION: &[u8] = br#"<?xml version="1.0" encoding="UTF-8"?>"#;

/// The response of `running`, or an early one if that takes long and the operation allows it.
pub(super) async fn respond(
    mut running: BoxFuture<'static, HttpResponse>,
    is_allowed: impl FnOnce() -> bool,
) -> HttpResponse {
    match timeout(SILENCE_MAX, &mut running).await {
        Ok(response) => response,
        Err(_) if is_allowed() => early_response(running),
        Err(_) => running.await,
    }
}

fn early_response(running: BoxFuture<'static, HttpResponse>) -> HttpResponse {
    let rest = stream::unfold(Some(running), |running| async move {
        let mut running = running?;
        let Ok(response) = timeout(SILENCE_MAX, &mut running).await else {
            return Some((Bytes::from_static(b" "), Some(running)));
        };
        let xml = response.body().bytes().unwrap_or_default();
        Some((xml.slice_ref(xml.strip_prefix(DECLARATION).unwrap_or(&xml)), None))
    });
    let frames = stream::iter([Bytes::from_static(DECLARATION)]).chain(rest).map(Frame::data);
    let mut response =
        HttpResponse::new(Body::http_body_unsync(StreamBody::new(frames.map(Ok::<_, Infallible>))));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
    response
}

#[cfg(test)]
mod tests {
    use super::{DECLARATION, SILENCE_MAX, respond};

    #[tokio::test(start_paused = true)]
    async fn a_late_error_is_one_xml_document() {
        let running = Box::pin(async {
            tokio::time::sleep(SILENCE_MAX * 7 / 2).await;
            s3s::s3_error!(InvalidPart).to_http_response().unwrap()
        });
        let mut response = respond(running, || true).await;
        assert_eq!(response.status(), 200);
        let body = response.body_mut().store_all_limited(1000).await.unwrap();
        assert_eq!(body, [DECLARATION, b"  <Error><Code>InvalidPart</Code></Error>"].concat());
    }
}
