//! What a command and a transaction have in common before they are sent: name, body, sender and key.

use bytes::Bytes;
use phalanx_actors::format::finite;
use phalanx_actors::metadata::MetadataBuf;
use phalanx_actors::request::{CommandRequest, Origin};
use phalanx_actors::runtime::transaction::TransactionEnvelope;
use phalanx_auth::is_valid_principal;
use phalanx_http::{Code, Problem};
use serde::Serialize;

use super::{Error, IdempotencyKey};

#[derive(Debug)]
pub(super) struct Draft {
    pub(super) request: CommandRequest,
}

impl Draft {
    pub(super) fn new(name: &str, body: Bytes) -> Self {
        let request = CommandRequest {
            representation: true,
            ..CommandRequest::new(name, body)
        };
        Self { request }
    }

    pub(super) fn set_principal(&mut self, principal: Option<&str>) -> Result<(), Error> {
        if principal.is_some_and(|name| !is_valid_principal(name)) {
            let cause = "the name is empty, too long, or has a control character";
            return Err(Error::internal("the principal is invalid", &cause));
        }
        self.set_origin(principal.map(str::to_owned), self.request.metadata().into());
        Ok(())
    }

    pub(super) fn set_metadata(
        &mut self,
        pairs: impl IntoIterator<Item = (impl AsRef<str>, impl AsRef<str>)>,
    ) -> Result<(), Error> {
        // The application may pass on its own client's text, so this is a 400.
        let metadata = MetadataBuf::new(pairs)
            .map_err(|error| Error::new(Problem::new(Code::MalformedBody, error.to_string())))?;
        let principal = self.request.origin.take().and_then(|it| it.principal);
        self.set_origin(principal, metadata);
        Ok(())
    }

    fn set_origin(&mut self, principal: Option<String>, metadata: MetadataBuf) {
        self.request.origin = Origin::said(principal, None);
        Origin::add_metadata(&mut self.request.origin, metadata);
    }

    pub(super) fn set_key(&mut self, key: IdempotencyKey) -> Result<(), Error> {
        self.request.idempotency_key = key.checked()?.into_inner();
        self.request.request_digest = None;
        Ok(())
    }

    pub(super) fn set_key_for<R: Serialize + ?Sized>(
        &mut self,
        key: IdempotencyKey,
        request: &R,
    ) -> Result<(), Error> {
        if key.as_str().is_none() {
            return self.set_key(key);
        }
        let request = finite::check(request)
            .and_then(|()| serde_json::to_value(request))
            .map_err(|error| Error::internal("the request cannot be serialized as JSON", &error))?;
        let (key, digest) = key.checked()?.for_request(request).unzip();
        self.request.idempotency_key = key;
        self.request.request_digest = digest;
        Ok(())
    }

    pub(super) fn has_key(&self) -> bool {
        self.request.idempotency_key.is_some()
    }

    pub(super) fn into_command(self) -> CommandRequest {
        self.request
    }

    pub(super) fn into_transaction(self) -> TransactionEnvelope {
        TransactionEnvelope::new(self.request)
    }
}

/// Applies `change` to a request that is being prepared. If it fails, the error replaces the
/// request, and later changes are skipped.
pub(super) fn amend<T>(
    prepared: &mut Result<T, Error>,
    change: impl FnOnce(&mut T) -> Result<(), Error>,
) {
    if let Ok(value) = prepared
        && let Err(error) = change(value)
    {
        *prepared = Err(error);
    }
}
