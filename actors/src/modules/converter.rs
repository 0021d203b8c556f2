//! Shows what a Standard Schema makes of a body's fields, so that a permission's conditions can hold for the values that
//! `decide` gets.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Deserialize;

use super::batches::Batched;
use super::module::Code;
use super::request::{Request, read_reply};
use super::revision::Revisions;
use crate::api::request::Failure;
use crate::text::as_utf8;

/// The schema of a module's command or transaction, if it may convert values.
#[derive(Debug)]
pub struct Converter<'a> {
    pub(super) code: &'a Code,
    /// The aggregate type; `None` for a transaction.
    pub(super) kind: Option<&'a str>,
    pub(super) name: &'a str,
}

#[derive(Deserialize)]
struct Converted {
    texts: Option<BTreeMap<String, String>>,
}

impl Converter<'_> {
    /// The text of each of these `fields` that is a string, a number or a boolean after the conversion. `None` if the body
    /// is invalid, so that it never reaches `decide`.
    ///
    /// # Errors
    /// When the schema throws, or no engine is available.
    pub async fn convert(
        &self,
        body: &[u8],
        fields: &[&str],
        revisions: &Revisions,
    ) -> Result<Option<BTreeMap<String, String>>, Failure> {
        let text = as_utf8(body);
        let Ok(body) = serde_json::from_slice(&text) else {
            return Ok(None);
        };
        let request = Request::Convert {
            r#type: self.kind,
            name: self.name,
            body,
            fields,
            now: Timestamp::now().as_millisecond(),
        };
        let (script, input) = (&*self.code.script, request.text()?);
        let converted: Converted =
            match self.code.batches.call(script, revisions, input, None).await {
                Batched::Replied(output) => read_reply(&output?.0)?,
                Batched::Alone(_turn) => request.send(script)?,
            };
        Ok(converted.texts)
    }
}
