//! A parsed error response of S3, Azure or a token service.

use std::error::Error;
use std::fmt;

use bytes::Bytes;
use http::{Response, StatusCode};
use jiff::Timestamp;
use serde::Deserialize;

use super::sas_expiry::SasExpiry;

/// The header in which Azure sends the error code. It is present even in a response to `HEAD`, which has no body.
pub(super) const AZURE_ERROR_CODE: &str = "x-ms-error-code";
const MAX_TEXT_CHARS: usize = 300;
/// Codes that are retryable despite a 4xx status.
const TRANSIENT_CODES: [&str; 5] = [
    "ConditionalRequestConflict",
    "IDPCommunicationError",
    "OperationAborted",
    "RequestTimeout",
    "Throttling",
];

/// An error response. Of its body, only the error code and message are kept, because the rest may repeat the signed
/// request with its session token.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) struct Refusal {
    status: StatusCode,
    /// Empty if the response has no error body, such as S3's response to `HEAD` or an error from a proxy.
    code: String,
    message: String,
    /// The bucket's region, if the request was redirected.
    region: Option<String>,
    /// When the SAS token expired, if that explains the refusal.
    sas_expired_at: Option<Timestamp>,
}

/// An XML error body. S3 and Azure put the code and message in the root element; STS nests them in `<Error>`.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Body {
    code: String,
    message: String,
    error: Option<Box<Body>>,
}

/// The JSON with which Microsoft Entra ID refuses a token.
#[derive(Debug, Deserialize)]
struct OAuthError {
    error: String,
    #[serde(default)]
    error_description: String,
}

impl Refusal {
    pub(super) fn of(response: &Response<Bytes>) -> Self {
        let mut body: Body = quick_xml::de::from_reader(&response.body()[..]).unwrap_or_default();
        if let Some(inner) = body.error {
            body = *inner;
        }
        if let Ok(oauth) = serde_json::from_slice::<OAuthError>(response.body()) {
            (body.code, body.message) = (oauth.error, oauth.error_description);
        }
        if let Some(code) = response.headers().get(AZURE_ERROR_CODE) {
            body.code = String::from_utf8_lossy(code.as_bytes()).into_owned();
        }
        // Cut off Azure's request id, which makes equal errors look different, and any quoted SAS signature.
        for start in ["\nRequestId:", "sig="] {
            if let Some(index) = body.message.find(start) {
                body.message.truncate(index);
            }
        }
        let status = response.status();
        let region = response.headers().get("x-amz-bucket-region");
        let region = region.filter(|_| status.is_redirection());
        let sas_expiry = response.extensions().get::<SasExpiry>().map(|it| it.0);
        Self {
            status,
            code: one_line(&body.code),
            message: one_line(&body.message),
            region: region.and_then(|value| value.to_str().ok()).map(one_line),
            sas_expired_at: sas_expiry
                .filter(|at| status == StatusCode::FORBIDDEN && *at <= Timestamp::now()),
        }
    }

    pub(super) fn code(&self) -> &str {
        &self.code
    }

    /// Whether the same request may succeed later.
    pub(super) fn is_transient(&self) -> bool {
        match self.status {
            StatusCode::NOT_IMPLEMENTED => false,
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => true,
            status => status.is_server_error() || TRANSIENT_CODES.contains(&self.code()),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.code() {
            "" => write!(f, "{}", self.status)?,
            code => write!(f, "{} {code}", self.status.as_u16())?,
        }
        if let Some(at) = self.sas_expired_at {
            // Leave out Azure's own message. It blames the Authorization header, which a request with a SAS token does
            // not have.
            return write!(
                f,
                ": the SAS token expired at {at}; put a new one in the credentials file"
            );
        }
        if !self.message.is_empty() {
            write!(f, ": {}", self.message)?;
        }
        if self.code == "AuthenticationFailed" {
            f.write_str(" (check the key, the SAS token's expiry and the clock)")?;
        }
        match &self.region {
            Some(region) => write!(f, " (set backup.region = \"{region}\")"),
            None => Ok(()),
        }
    }
}

fn one_line(text: &str) -> String {
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    let characters = text.trim().chars().take(MAX_TEXT_CHARS);
    characters.map(printable).collect()
}

/// The first error of type `E` among an error and its causes.
pub(super) fn cause<'a, E: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a E> {
    std::iter::successors(Some(error), |&error| error.source()).find_map(<dyn Error>::downcast_ref)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(status: u16, body: &'static str) -> Refusal {
        let response = Response::builder().status(status);
        let response = response.header("x-amz-bucket-region", "eu-west-1");
        Refusal::of(&response.body(Bytes::from(body)).unwrap())
    }

    #[test]
    fn only_the_code_and_the_message_are_shown() {
        for (status, body, shown, is_transient) in [
            (
                403,
                "<?xml version=\"1.0\"?>\n<Error><Code>SignatureDoesNotMatch</Code><Message>a &amp;\nb</Message>\
                 <CanonicalRequest>x-amz-security-token:secret</CanonicalRequest></Error>",
                "403 SignatureDoesNotMatch: a & b",
                false,
            ),
            (
                400,
                "<ErrorResponse><Error><Code>Throttling</Code></Error></ErrorResponse>",
                "400 Throttling",
                true,
            ),
            (
                301,
                "<Error><Code>PermanentRedirect</Code></Error>",
                "301 PermanentRedirect (set backup.region = \"eu-west-1\")",
                false,
            ),
            (
                409,
                "\u{feff}<Error><Code>BlobArchived</Code><Message>No.\nRequestId:1\nTime:2</Message></Error>",
                "409 BlobArchived: No.",
                false,
            ),
            (
                401,
                r#"{"error": "invalid_client", "error_description": "No match.", "error_codes": [1]}"#,
                "401 invalid_client: No match.",
                false,
            ),
            (502, "<html><hr>nginx</html>", "502 Bad Gateway", true),
            (501, "", "501 Not Implemented", false),
        ] {
            let refusal = refusal(status, body);
            assert_eq!(refusal.to_string(), shown);
            assert_eq!(refusal.is_transient(), is_transient, "{shown}");
        }
    }
}
