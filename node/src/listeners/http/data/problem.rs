//! [`Problem`]: an error as the answer to a request (RFC 9457).

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use serde_json::json;
use starling_client::{Bytes, ClientError, ErrorCode, ErrorKind, Level, RequestId, Stamp};

use super::keys::{check_revisions, etag};
use super::parameters::Target;
use crate::access::Principal;
use crate::listeners::attempt::Attempt;
use crate::listeners::local::acting_as;
use starling_wire::TRANSACTION_ID_PARTLY_USED;

const CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/problem+json");
/// When to try again, in seconds.
const RETRY_AFTER: HeaderValue = HeaderValue::from_static("1");
/// The code for an attempt that ran out of the time that its client allowed.
const TOO_LATE: &str = "TooLate";
/// The client library gives up slightly before the limit, when too little time is left for a stamp.
const LIMIT_MARGIN_MS: u64 = 5;
/// Longest detail, in bytes: it may quote what the client sent.
const DETAIL_SIZE_MAX: usize = 2 << 10;

/// An error with its HTTP status.
#[derive(Clone, Debug)]
pub(super) struct Problem {
    status: StatusCode,
    /// The name of an [`ErrorCode`], or one of this listener's own.
    code: String,
    detail: String,
    /// The key whose condition does not hold.
    key: Option<Box<[u8]>>,
    /// The stamp and the revision of the key's newest version.
    newest: Option<Box<(Stamp, Option<u64>)>>,
    /// The write that may have happened or may yet happen.
    unknown: Option<Box<RequestId>>,
    /// How many keys an erasure has erased before it failed.
    erased: u32,
    /// The step that has refused a transaction.
    step: Option<Box<StepDetails>>,
    /// Members that only this kind of problem has.
    extensions: Option<Box<serde_json::Map<String, serde_json::Value>>>,
}

/// What a client is told about the step that has refused its transaction.
#[derive(Clone, Debug)]
pub(super) struct StepDetails {
    pub(super) place: usize,
    pub(super) name: Option<String>,
    /// The value that the step has found, as JSON.
    pub(super) found: Option<serde_json::Value>,
}

impl Problem {
    pub(super) fn new(status: StatusCode, code: &str, detail: impl Into<String>) -> Self {
        let (code, mut detail): (_, String) = (code.to_owned(), detail.into());
        if DETAIL_SIZE_MAX < detail.len() {
            detail = format!("{}..", &detail[..detail.floor_char_boundary(DETAIL_SIZE_MAX)]);
        }
        Self {
            status,
            code,
            detail,
            key: None,
            newest: None,
            unknown: None,
            erased: 0,
            step: None,
            extensions: None,
        }
    }

    /// A request that will never succeed.
    pub(super) fn malformed(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "Malformed", detail)
    }

    /// A condition does not hold.
    pub(super) fn conflict(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::PRECONDITION_FAILED, "Conflict", detail)
    }

    pub(super) fn overloaded(detail: &str) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "Overloaded", detail)
    }

    /// Nothing happened, because the limit of the client's attempt has passed.
    pub(super) fn too_late(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, TOO_LATE, detail)
    }

    /// With the number of keys that an erasure has erased so far.
    pub(super) fn erased(self, keys: u64) -> Self {
        Self { erased: u32::try_from(keys).unwrap_or(u32::MAX), ..self }
    }

    /// With the step that has refused a transaction, and that step's key.
    pub(super) fn in_step(self, step: StepDetails, key: &[u8]) -> Self {
        Self { step: Some(Box::new(step)), key: Some(key.into()), ..self }
    }

    /// With a further member.
    pub(super) fn with(mut self, name: &str, value: impl Into<serde_json::Value>) -> Self {
        self.extensions.get_or_insert_default().insert(name.to_owned(), value.into());
        self
    }

    /// With a more specific code.
    pub(super) fn with_code(self, code: &str) -> Self {
        Self { code: code.to_owned(), ..self }
    }

    pub(super) fn reused() -> Self {
        let detail = "this Idempotency-Key was used for another request; nothing was written";
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, "IdempotencyKeyReused", detail)
    }

    /// Names the key and its revision, if this is a conflict. The right to write is enough to learn that.
    pub(super) async fn of_key(mut self, target: &Target, key: &Bytes) -> Self {
        if self.status != StatusCode::PRECONDITION_FAILED {
            return self;
        }
        if let Some((stamp, revision)) = self.newest.as_deref_mut()
            && check_revisions(target).is_ok()
        {
            let mut pages = target
                .keyspace
                .history(key.clone())
                .level(Level::Quorum)
                .from(*stamp)
                .to(*stamp)
                .pages();
            // The conflict stands, even if this fails.
            let found =
                acting_as(Principal::Node, Box::pin(pages.next_with_info())).await.ok().flatten();
            *revision = found.and_then(|page| page.first()?.1.revision);
        }
        Self { key: Some(key[..].into()), ..self }
    }

    /// It came after this write had happened, which must only be repeated under its id.
    pub(super) fn after(self, write: RequestId) -> Self {
        Self { status: StatusCode::GATEWAY_TIMEOUT, unknown: Some(Box::new(write)), ..self }
    }

    /// If the outcome is unknown, tells the client to repeat the write under this id.
    pub(super) fn of_request(self, write: Option<RequestId>) -> Self {
        let unknown = self.unknown.map(|reported| write.map_or(reported, Box::new));
        Self { unknown, ..self }
    }

    /// With the newest version of the key.
    pub(super) fn newest(self, newest: Option<Stamp>) -> Self {
        Self { newest: newest.map(|stamp| Box::new((stamp, None))), ..self }
    }

    /// With the revision of that.
    pub(super) fn revision(self, revision: Option<u64>) -> Self {
        Self { newest: self.newest.map(|it| Box::new((it.0, revision))), ..self }
    }

    pub(super) fn json(&self) -> serde_json::Value {
        let mut json = json!({
            "title": self.status.canonical_reason(),
            "status": self.status.as_u16(),
            "code": self.code,
            "detail": self.detail,
        });
        if let Some(StepDetails { place, name, found }) = self.step.as_deref() {
            json["step"] = (*place).into();
            if let Some(name) = name {
                json["name"] = name.as_str().into();
            }
            if let Some(found) = found {
                json["found"] = found.clone();
            }
        }
        for (name, value) in self.extensions.as_deref().into_iter().flatten() {
            json[name] = value.clone();
        }
        if let Some(key) = &self.key {
            json["key"] = crate::json::bytes(key);
        }
        if let Some(&(newest, revision)) = self.newest.as_deref() {
            json["newest"] = newest.to_string().into();
            if let Some(revision) = revision {
                json["revision"] = revision.into();
            }
        }
        if let Some(request) = &self.unknown {
            json["unknown"] = crate::json::request(**request).into();
        }
        if self.erased > 0 {
            json["keys"] = self.erased.into();
        }
        json
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let content_type = [(header::CONTENT_TYPE, CONTENT_TYPE)];
        let mut response = (self.status, content_type, self.json().to_string()).into_response();
        let headers = response.headers_mut();
        if let Some(newest) = self.newest.filter(|_| self.step.is_none()) {
            headers.insert(header::ETAG, etag(newest.0));
        }
        if self.status == StatusCode::SERVICE_UNAVAILABLE && self.code != TOO_LATE {
            headers.insert(header::RETRY_AFTER, RETRY_AFTER);
        }
        response
    }
}

impl From<ClientError> for Problem {
    fn from(error: ClientError) -> Self {
        let detail = error.to_string();
        if let Some(violation) = error.violation() {
            let problem = Self::new(StatusCode::UNPROCESSABLE_ENTITY, "SchemaViolation", detail);
            return problem.with("field", violation.field).with("rule", violation.rule);
        }
        let (status, code) = match &error {
            ClientError::Refused(it) if it.message.as_str() == TRANSACTION_ID_PARTLY_USED => {
                return Self { detail: TRANSACTION_ID_PARTLY_USED.to_owned(), ..Self::reused() };
            }
            ClientError::Refused(_) if error.is_read_only() => (StatusCode::CONFLICT, "ReadOnly"),
            ClientError::Refused(_) if error.is_id_reused() => {
                return Self::reused();
            }
            // Any write with an `Idempotency-Key` may have happened before. With 504, its client
            // would repeat forever what is always refused.
            ClientError::Unknown { request, last: Some(last), .. }
                if last.kind() == ErrorKind::ChangeRequest =>
            {
                let problem = Self::from(ClientError::Refused(last.clone()));
                return Self { unknown: Some(Box::new(*request)), ..problem };
            }
            ClientError::Unknown { request, .. } => {
                let problem = Self::new(StatusCode::GATEWAY_TIMEOUT, "Timeout", detail);
                return Self { unknown: Some(Box::new(*request)), ..problem };
            }
            // A more specific cause, such as a missing majority, keeps its code.
            ClientError::NothingHappened { last, .. }
                if last.as_ref().is_none_or(|last| last.code == ErrorCode::Overloaded)
                    && Attempt::current().is_some_and(|it| it.ends_within(LIMIT_MARGIN_MS)) =>
            {
                return Self::too_late(detail);
            }
            ClientError::Conflict { newest } => return Self::conflict(detail).newest(*newest),
            ClientError::NotKept { .. } => (StatusCode::GONE, "NotKept"),
            ClientError::OtherKeyspace { .. } => (StatusCode::BAD_REQUEST, "OtherKeyspace"),
            ClientError::Protocol { .. } => (StatusCode::BAD_GATEWAY, "Protocol"),
            ClientError::Group { .. } => (StatusCode::CONFLICT, "Group"),
            ClientError::Refused(_)
            | ClientError::NothingHappened { .. }
            | ClientError::PartitionsLost { .. }
            | ClientError::Config(_)
            | ClientError::Tls(_)
            | ClientError::Socket(_)
            | ClientError::NoNode(_)
            | ClientError::Unreachable { .. }
            | ClientError::UnknownNode(_)
            | ClientError::SubscriptionLost { .. }
            | ClientError::Closed => match error.wire() {
                Some(wire) => {
                    return Self::new(status(wire.code), &format!("{:?}", wire.code), detail);
                }
                None => (StatusCode::SERVICE_UNAVAILABLE, "Unavailable"),
            },
        };
        Self::new(status, code, detail)
    }
}

fn status(code: ErrorCode) -> StatusCode {
    match code {
        ErrorCode::PayloadTooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        ErrorCode::KeyspaceUnknown | ErrorCode::KeyspaceDropped => StatusCode::NOT_FOUND,
        ErrorCode::KeyspaceExists => StatusCode::CONFLICT,
        ErrorCode::Forbidden => StatusCode::FORBIDDEN,
        ErrorCode::ConditionalOnly => StatusCode::PRECONDITION_REQUIRED,
        ErrorCode::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
        other => match other.kind() {
            ErrorKind::ChangeRequest => StatusCode::BAD_REQUEST,
            ErrorKind::NothingHappened | ErrorKind::TryElsewhere => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::Unknown => StatusCode::GATEWAY_TIMEOUT,
        },
    }
}
