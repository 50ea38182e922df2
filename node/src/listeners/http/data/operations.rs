//! Parses the body of a batch.

use axum::http::StatusCode;
use serde::Deserialize;
use starling_client::{Attributes, Bytes};

use super::problem::Problem;
use crate::json::bounded::{Element, HEADERS_MAX, Header, JsonText, List, NoText, attributes};
use crate::json::{JsonBytes, JsonDue, JsonStamp, JsonTtl};

/// Most operations.
const OPERATIONS_MAX: usize = 1000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch {
    operations: NoText<List<Operation>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Operation {
    pub(super) action: OperationKind,
    pub(super) key: JsonBytes,
    pub(super) payload: Option<JsonBytes>,
    #[serde(default)]
    pub(super) json: JsonText,
    #[serde(default)]
    headers: NoText<List<Header>>,
    pub(super) ttl: Option<JsonTtl>,
    pub(super) due: Option<JsonDue>,
    /// Write only if the key has no value.
    #[serde(default)]
    pub(super) if_absent: NoText<bool>,
    /// Write only if this is the newest version.
    pub(super) if_version: Option<JsonStamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum OperationKind {
    Get,
    Put,
    Delete,
}

impl JsonText {
    pub(super) fn or(self, payload: Option<JsonBytes>) -> Result<Option<Bytes>, Problem> {
        match (self.0, payload) {
            (Some(_), Some(_)) => Err(Problem::new(
                StatusCode::UNPROCESSABLE_ENTITY,
                "Malformed",
                "an event has either payload or json",
            )),
            (json, payload) => Ok(json.or(payload.map(|it| it.0))),
        }
    }
}

impl Operation {
    pub(super) fn take_attributes(&mut self) -> Attributes {
        attributes(std::mem::take(&mut self.headers.0), self.ttl, self.due)
    }
}

pub(super) fn parse(body: &[u8]) -> Result<Vec<Operation>, Problem> {
    let NoText(Batch { operations: NoText(list) }) = serde_json::from_slice(body)
        .map_err(|error| Problem::malformed(format!("expected operations: {error}")))?;
    if list.is_cut {
        let detail =
            format!("a batch has at most {OPERATIONS_MAX} operations and {HEADERS_MAX} headers");
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "OutOfBounds", detail));
    }
    Ok(list.elements)
}

impl Element for Operation {
    const COUNT_MAX: usize = OPERATIONS_MAX;

    fn headers(&self) -> usize {
        self.headers.0.elements.len()
    }
}
