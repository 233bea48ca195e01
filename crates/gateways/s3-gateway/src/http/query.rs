//! The parameters of a URL, decoded as s3s decodes them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use hyper::Uri;
use s3s::{S3Result, s3_error};

/// The parameters by name.
pub(crate) struct Parameters<'a>(BTreeMap<Cow<'a, str>, Cow<'a, str>>);

impl<'a> Parameters<'a> {
    /// Refuses a repeated parameter, which s3s would act on but leave out of a version 2 signature.
    pub(crate) fn of(uri: &'a Uri) -> S3Result<Parameters<'a>> {
        let mut parameters = BTreeMap::new();
        for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
            if parameters.insert(name.clone(), value).is_some() {
                return Err(s3_error!(InvalidArgument, "the parameter {name:?} is repeated"));
            }
        }
        Ok(Parameters(parameters))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|value| &**value)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (&**name, &**value))
    }

    pub(crate) fn has_v2_signature(&self) -> bool {
        self.0.contains_key("Signature")
    }
}
