//! `PutObject`, and request bodies.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::TryStreamExt;
use gateway::File;
use hyper::{HeaderMap, StatusCode};
use s3s::{Body, S3Error, S3Request, S3Response, S3Result, StdError, TrailingHeaders, dto, s3_error};

use super::{Api, headers};
use crate::checksum::{Algorithm, Digest, etag_of_md5, with_checksum};
use crate::conditions::Conditions;
use crate::errors::custom;
use crate::http::body::BodyError;
use crate::key::Key;
use crate::transfer;

/// The largest body of an object or a part, as in S3.
const BODY_MAX: u64 = 5 << 30;

pub(super) async fn object(
    api: &Api,
    mut request: S3Request<dto::PutObjectInput>,
) -> S3Result<S3Response<dto::PutObjectOutput>> {
    let payload = Payload::new(request.input.body.take(), &request)?;
    let conditions = Conditions::on_etag(&request.headers, "")?;
    let (bucket, key) = (api.bucket(&request, &request.input.bucket)?, Key::parse(&request.input.key)?);
    let headers = headers::to_store(&request)?;
    let object = if key.file_name().is_none() && payload.len == 0 {
        payload.receive(None, None).await?;
        bucket.put_marker(key, headers, &conditions).await?
    } else {
        let draft = bucket.draft(key, &conditions).await?;
        let digest = payload.receive(Some(&draft), None).await?;
        bucket.publish(key, &draft, digest.into(), headers, &conditions).await?
    };
    let output = dto::PutObjectOutput { e_tag: Some(dto::ETag::Strong(object.etag())), ..Default::default() };
    Ok(S3Response::new(with_checksum!(output, object.checksum())))
}

/// The body of an object or a part, and what the client claims about it.
pub(super) struct Payload {
    body: Body,
    len: u64,
    /// From `Content-MD5`.
    etag: Option<String>,
    algorithm: Option<Algorithm>,
    headers: HeaderMap,
    trailers: Option<TrailingHeaders>,
}

impl Payload {
    pub(super) fn new<T>(body: Option<dto::StreamingBlob>, request: &S3Request<T>) -> S3Result<Payload> {
        let (headers, trailers) = (request.headers.clone(), request.trailing_headers.clone());
        // s3s provides trailers exactly if the body is in `aws-chunked` encoding.
        let length_header =
            if trailers.is_some() { "x-amz-decoded-content-length" } else { "content-length" };
        let len = (headers.get(length_header).and_then(|len| len.to_str().ok()?.parse().ok()))
            .ok_or_else(|| s3_error!(MissingContentLength, "the header {length_header} is required"))?;
        if len > BODY_MAX {
            return Err(s3_error!(
                EntityTooLarge,
                "a request may carry 5 GiB; upload the object in smaller parts"
            ));
        }
        let etag = headers.get("content-md5").map(|md5| parse_md5(md5.as_bytes())).transpose()?;
        let algorithm = Algorithm::of_request(&headers)?;
        Ok(Payload {
            body: body.map(Body::from).unwrap_or_default(),
            len,
            etag,
            algorithm,
            headers,
            trailers,
        })
    }

    /// Writes the body to `target`, and verifies its length, signature and checksums.
    /// `required` is the checksum that a multipart upload needs of each part.
    pub(super) async fn receive(
        self,
        target: Option<&File>,
        required: Option<Algorithm>,
    ) -> S3Result<Digest> {
        let algorithm = self.algorithm.or(required);
        if let Some(required) = required.filter(|_| algorithm != required) {
            return Err(s3_error!(
                InvalidRequest,
                "the upload was created for {} checksums",
                required.name()
            ));
        }
        let blocks = transfer::blocks(self.body.map_err(body_error), self.len, target);
        let digest = transfer::digest(blocks, algorithm, target).await?;
        if self.etag.is_some_and(|claimed| claimed != digest.etag) {
            return Err(s3_error!(BadDigest, "the Content-MD5 does not match the data"));
        }
        if let Some(checksum) = digest.checksum.as_ref().filter(|_| self.algorithm.is_some()) {
            // A header is signed, so a trailer must not override it.
            let mut claims = self.trailers.and_then(|trailers| trailers.take()).unwrap_or_default();
            claims.extend(self.headers);
            checksum.verify(&claims)?;
        }
        Ok(digest)
    }
}

fn parse_md5(header: &[u8]) -> S3Result<String> {
    let md5 = BASE64_STANDARD.decode(header).ok().and_then(|bytes| bytes.try_into().ok());
    md5.map(etag_of_md5).ok_or_else(|| s3_error!(InvalidDigest, "Content-MD5 must be 16 bytes in Base64"))
}

/// The error types of s3s are private and hide their sources, so only their text tells them apart.
fn body_error(error: StdError) -> S3Error {
    let text = error.to_string();
    match text.rsplit("Error: ").next().unwrap_or_default().trim_start_matches("Underlying: ") {
        "Sha256Mismatch" => custom(
            "XAmzContentSHA256Mismatch",
            StatusCode::BAD_REQUEST,
            "the signed SHA-256 does not match the data",
        ),
        "SignatureMismatch" => s3_error!(SignatureDoesNotMatch, "a chunk has a wrong signature"),
        cause if cause == BodyError::Idle.to_string() => s3_error!(RequestTimeout, "{cause}"),
        cause => s3_error!(IncompleteBody, "cannot read the body: {cause}"),
    }
}
