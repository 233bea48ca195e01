//! `GetObject` and `HeadObject`.

use std::ops::Range;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::StreamBody;
use hyper::HeaderMap;
use hyper::body::Frame;
use s3s::{Body, S3Request, S3Response, S3Result, dto, s3_error};

use super::{Api, headers};
use crate::bucket::Opened;
use crate::conditions::{Conditions, timestamp};
use crate::http::query::Parameters;
use crate::key::Key;
use crate::record::{Object, S3CMD_ATTRS, UNKNOWN_MD5};
use crate::transfer;

/// What both requests can ask for.
struct Selection {
    conditions: Conditions,
    range: Option<dto::Range>,
    part: Option<i32>,
    wants_checksum: bool,
}

/// Their inputs are two types with the same fields.
macro_rules! selection {
    ($request:expr) => {
        Selection {
            conditions: Conditions {
                modified_since: $request.input.if_modified_since.clone(),
                unmodified_since: $request.input.if_unmodified_since.clone(),
                ..Conditions::on_etag(&$request.headers, "")?
            },
            range: $request.input.range,
            part: $request.input.part_number,
            wants_checksum: $request.input.checksum_mode.is_some(),
        }
    };
}

pub(super) async fn object(
    api: &Api,
    request: S3Request<dto::GetObjectInput>,
) -> S3Result<S3Response<dto::GetObjectOutput>> {
    let input = &request.input;
    let Opened { object, file } =
        api.bucket(&request, &input.bucket)?.open(Key::parse_existing(&input.key)?).await?;
    let (range, mut headers) = selection!(request).apply(&request, &object)?;
    // s3cmd would report the download as corrupt.
    if object.headers.get(S3CMD_ATTRS).is_some_and(|attrs| attrs.contains(UNKNOWN_MD5)) {
        headers.remove(S3CMD_ATTRS);
    }
    let mut output = dto::GetObjectOutput::default();
    if let Some(file) = file {
        let mut blocks = transfer::read(file, object.attr, range).boxed().fuse();
        // An error in the first block can still get a status code. A later one breaks the connection.
        let blocks = stream::iter(blocks.try_next().await?.map(Ok)).chain(blocks);
        let frames = blocks.map_ok(|block| Frame::data(Bytes::from(block)));
        output.body = Some(Body::http_body_unsync(StreamBody::new(frames)).into());
    }
    Ok(S3Response::with_headers(output, headers))
}

pub(super) async fn head(
    api: &Api,
    request: S3Request<dto::HeadObjectInput>,
) -> S3Result<S3Response<dto::HeadObjectOutput>> {
    let input = &request.input;
    let mut opened = api.bucket(&request, &input.bucket)?.open(Key::parse_existing(&input.key)?).await?;
    opened.object.describe_for(&request.headers);
    let (_, headers) = selection!(request).apply(&request, &opened.object)?;
    Ok(S3Response::with_headers(dto::HeadObjectOutput::default(), headers))
}

/// Objects have no tags, but the AWS CLI asks for them before it copies a large object.
pub(super) async fn tagging(
    api: &Api,
    request: S3Request<dto::GetObjectTaggingInput>,
) -> S3Result<S3Response<dto::GetObjectTaggingOutput>> {
    api.bucket(&request, &request.input.bucket)?.open(Key::parse_existing(&request.input.key)?).await?;
    Ok(S3Response::new(dto::GetObjectTaggingOutput { tag_set: Vec::new(), version_id: None }))
}

impl Selection {
    /// The bytes to return, and all headers of the response.
    fn apply<T>(mut self, request: &S3Request<T>, object: &Object) -> S3Result<(Range<u64>, HeaderMap)> {
        let mut out = validators(object);
        if !self.conditions.allow_read(object)? {
            let mut not_modified = s3_error!(NotModified);
            not_modified.set_headers(out);
            return Err(not_modified);
        }
        // A browser that resumes a download must not append bytes of another version.
        if request.headers.get("if-range").is_some_and(|seen| out.values().all(|validator| validator != seen))
        {
            self.range = None;
        }
        let (size, partial) = (object.attr.size, self.partial(object)?);
        if let Some(range) = partial.as_ref().filter(|range| !range.is_empty()) {
            headers::set(
                &mut out,
                "content-range",
                &format!("bytes {}-{}/{size}", range.start, range.end - 1),
            );
        }
        if self.part.is_some() && object.parts().next().is_some() {
            headers::set(&mut out, "x-amz-mp-parts-count", &object.parts().count().to_string());
        }
        let range = partial.unwrap_or(0..size);
        if let Some(checksum) = object.checksum().filter(|_| self.wants_checksum && range == (0..size)) {
            headers::add_checksum(&mut out, checksum);
        }
        headers::add_stored(&mut out, &object.headers, &Parameters::of(&request.uri)?);
        headers::set(&mut out, "content-length", &(range.end - range.start).to_string());
        headers::set(&mut out, "accept-ranges", "bytes");
        Ok((range, out))
    }

    fn partial(&self, object: &Object) -> S3Result<Option<Range<u64>>> {
        match (self.range, self.part) {
            (None, None) => Ok(None),
            (Some(range), None) => Ok(Some(range.check(object.attr.size)?)),
            (None, Some(1)) => Ok(object.parts().next().or(Some(0..object.attr.size))),
            (None, Some(number)) => match (1..).zip(object.parts()).find(|(nth, _)| *nth == number) {
                Some((_, range)) => Ok(Some(range)),
                None => Err(s3_error!(InvalidPart, "the object has no part {number}")),
            },
            (Some(_), Some(_)) => Err(s3_error!(InvalidRequest, "specify either a range or a part number")),
        }
    }
}

/// `ETag` and `Last-Modified`.
fn validators(object: &Object) -> HeaderMap {
    let (mut out, mut date) = (HeaderMap::new(), Vec::new());
    headers::set(&mut out, "etag", &format!("\"{}\"", object.etag()));
    if timestamp(object.attr.mtime).format(dto::TimestampFormat::HttpDate, &mut date).is_ok() {
        headers::set(&mut out, "last-modified", &String::from_utf8_lossy(&date));
    }
    out
}
