//! GET. An object counts as too short only if the store says so, because that makes its data count as lost.

use std::ops::Range;

use object::ObjectError;
use tokio::time::timeout;

use crate::Inner;
use crate::errors::{Action, Cause, Failure, printable, xml_text};
use crate::progress::SILENCE_MAX;
use crate::retry::Repeat;

/// A longer body is no error message.
const ERROR_MAX: usize = 16 << 10;

/// The first byte of `bytes FIRST-LAST/SIZE`.
fn first_byte(content_range: &str) -> Option<u64> {
    content_range.strip_prefix("bytes ")?.split_once('-')?.0.trim().parse().ok()
}

/// The size of the object in `bytes FIRST-LAST/SIZE`. If that is `*`, the object is taken to end with the last byte.
fn object_size(content_range: &str) -> Option<u64> {
    let (last, size) = content_range.split_once('-')?.1.split_once('/')?;
    size.trim().parse::<u64>().ok().or_else(|| last.trim().parse::<u64>().ok()?.checked_add(1))
}

impl Inner {
    pub(crate) async fn get(
        &self,
        key: &str,
        version: Option<&str>,
        range: Option<Range<u64>>,
    ) -> Result<Vec<u8>, ObjectError> {
        let attempt = || self.download(key, version, range.clone());
        self.retrying(Repeat::Always, attempt).await.map_err(|failure| failure.error)
    }

    /// One attempt.
    async fn download(
        &self,
        key: &str,
        version: Option<&str>,
        range: Option<Range<u64>>,
    ) -> Result<Vec<u8>, Failure> {
        let server = &self.server.name;
        let header = range.as_ref().map(|range| format!("bytes={}-{}", range.start, range.end - 1));
        let request = self.client.get_object().bucket(self.bucket()).key(key).set_range(header);
        let action = if version.is_some() { Action::GetVersion } else { Action::Get };
        let request = crate::version::send_for(version, |id| request.clone().set_version_id(id).send());
        let mut answer = self.answer(action, request).await?;

        let wanted = range.as_ref().map(|range| (range.end - range.start) as usize);
        let ignores_range = || Failure::new(Cause::Lasting, format!("{server} ignores the range of a GET"));
        let cut_off = || Failure::new(Cause::Uncertain, format!("a response of {server} was cut off"));
        let stalled = || {
            let seconds = SILENCE_MAX.as_secs();
            Failure::stalled(
                format!("a download from {server} made no progress for {seconds} s"),
                SILENCE_MAX,
            )
        };
        let mut bytes = Vec::with_capacity(wanted.unwrap_or(0));
        while let Some(part) = timeout(SILENCE_MAX, answer.body.next()).await.map_err(|_| stalled())? {
            bytes.extend_from_slice(&part.map_err(|_| cut_off())?);
            if wanted.is_some_and(|wanted| bytes.len() > wanted.max(ERROR_MAX)) {
                return Err(ignores_range());
            }
        }
        if answer.content_length.is_some_and(|announced| announced != bytes.len() as i64) {
            return Err(cut_off());
        }

        // Stores send one of these headers with every object. Without them, the body may be the error of a store or a proxy.
        if answer.e_tag.is_none() && answer.content_range.is_none() && bytes.len() <= ERROR_MAX {
            let is_page = answer.content_type.as_deref().is_some_and(|kind| kind.starts_with("text/html"));
            let code = xml_text(&bytes, &["Error", "Code"]);
            if is_page || code.is_some() {
                let said = printable(code.as_deref().unwrap_or("a web page"));
                let why = format!("{server} answered with {said} instead of an object");
                return Err(Failure::new(Cause::Uncertain, why));
            }
        }
        let Some((range, wanted)) = range.zip(wanted) else { return Ok(bytes) };
        let is_from_start = match answer.content_range.as_deref() {
            Some(sent) if first_byte(sent) == Some(range.start) => true,
            Some(_) => return Err(ignores_range()),
            // A store may answer with the whole of an object that is empty or lies within the range.
            None => answer.e_tag.is_some() && (range.start == 0 || bytes.is_empty()),
        };
        // A body without a length ends with its connection, so only this header shows that it was cut off.
        let size = answer.content_range.as_deref().and_then(object_size);
        match bytes.len() {
            got if got == wanted => Ok(bytes),
            got if got < wanted && size.is_some_and(|size| size >= range.end) => Err(cut_off()),
            got if got < wanted && is_from_start => Err(Failure::too_short()),
            got if got < wanted && answer.e_tag.is_none() => Err(cut_off()),
            _ => Err(ignores_range()),
        }
    }
}
