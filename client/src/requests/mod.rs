//! The requests for keys, each a builder in its own file, and the code that they share.
//!
//! Invariants:
//!
//! - A request that is invalid whatever the cluster's state is refused here, with the code that a
//!   node would use.
//! - A page is one request: it is repeated as a whole, and no row is returned twice.

mod append;
mod conflict;
pub(crate) mod contract;
mod erase;
mod get;
mod history;
mod index;
mod mismatch;
mod omission;
mod query;
mod raw;
mod rejection;
mod republish;
mod retry;
mod scan;
mod step;
mod transaction;
mod update;
pub(crate) mod value_check;
mod write;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use starling_clock::NodeId;
use starling_wire::codec::{Blob, Text, WireAttributes};
use starling_wire::{Attributes, ErrorCode, KEY_SIZE_MAX, Level, PAGE_ROWS_MAX, Request};

use crate::call::{Call, Target};
use crate::error::ClientError;
use crate::event::{EventInfo, Row};
use crate::inner::Inner;
pub use append::{Append, Appended};
pub use conflict::KeyConflict;
pub use contract::{AlterContract, ContractAltered, ContractError};
pub use erase::{Erase, Erased};
pub use get::Get;
pub use history::{History, HistoryPages};
pub use index::{Index, IndexInfo};
pub use mismatch::TypeMismatch;
pub use omission::Omission;
pub use query::{FieldValue, Query, QueryCursor, QueryPages};
pub use rejection::{Rejection, UpdateError};
pub use republish::{Republish, Republished};
pub use retry::IfDiffers;
pub use scan::{Scan, ScanPages};
pub use step::Step;
pub use transaction::{
    RefusalReason, RefusedStep, StepResult, Transacted, Transaction, TransactionError,
};
pub use update::{Update, Updated};
pub use value_check::{CheckedPage, Inferred, Misfit, ValueCheck};
pub use write::{Receipt, Write};

/// Default rows or versions per page.
const PAGE_SIZE_DEFAULT: u32 = 1000;

type Boxed<T> = Pin<Box<dyn Future<Output = Result<T, ClientError>> + Send>>;

/// Options of every request.
#[derive(Clone, Copy, Debug, Default)]
struct Options {
    level: Option<Level>,
    timeout: Option<Duration>,
    coordinator: Option<NodeId>,
}

/// The setters that all builders share.
macro_rules! shared_options {
    () => {
        /// Sets how many home replicas must answer. Default: the level of the keyspace.
        pub fn level(mut self, level: Level) -> Self {
            self.options.level = Some(level);
            self
        }

        shared_options!(without_level);
    };
    (without_level) => {
        /// Sets how long to wait, including retries. In a paged read, the timeout applies to each
        /// page. Default: the client's `request_timeout`.
        pub fn timeout(mut self, timeout: Duration) -> Self {
            self.options.timeout = Some(timeout);
            self
        }

        /// Sends the request only to this node, whether or not the node holds the key. Meant for
        /// tests and tools.
        pub fn coordinator(mut self, node: NodeId) -> Self {
            self.options.coordinator = Some(node);
            self
        }
    };
}
use shared_options;

/// The keyspace that a request is about.
#[derive(Clone, Debug)]
pub(crate) struct Handle {
    pub(crate) client: Arc<Inner>,
    pub(crate) name: Text,
}

impl Handle {
    pub(crate) fn new(client: Arc<Inner>, name: String) -> Self {
        Self { client, name: Text(name) }
    }

    /// Adds the [`EventInfo`] to rows that were just read.
    fn with_info(&self, rows: Vec<starling_wire::Row>) -> Vec<(Row, EventInfo)> {
        let now_ms = self.client.time_ms();
        let with_info = |row: starling_wire::Row| {
            let info = EventInfo::of_read(&row.version, now_ms);
            (row.into(), info)
        };
        rows.into_iter().map(with_info).collect()
    }

    fn call<'a>(
        &'a self,
        request: &'a Request,
        key: Option<&'a [u8]>,
        options: Options,
    ) -> Call<'a> {
        let target = match (options.coordinator, key) {
            (Some(node), _) => Target::Node(node),
            (None, Some(key)) => Target::Key(&self.name, key),
            (None, None) => Target::Any,
        };
        self.client.call(request, target).timeout(options.timeout)
    }
}

/// Refuses keys that no node accepts.
fn check_key(key: &Blob) -> Result<(), ClientError> {
    if key.is_empty() {
        return refuse(ErrorCode::KeyEmpty, "the key is empty: a key has 1 to 4096 bytes");
    }
    if key.len() > KEY_SIZE_MAX {
        let problem = format!(
            "the key has {} bytes, the limit is {KEY_SIZE_MAX}: use a shorter key, or its hash",
            key.len()
        );
        return refuse(ErrorCode::KeyTooLarge, problem);
    }
    Ok(())
}

fn encode_attributes(attributes: &Attributes) -> Result<WireAttributes, ClientError> {
    attributes.encode().map(WireAttributes).map_err(|problem| {
        let problem = format!("{problem}: shorten them, or put them into the payload");
        ClientError::refused(ErrorCode::Malformed, problem)
    })
}

pub(crate) fn refuse<T>(code: ErrorCode, problem: impl Into<String>) -> Result<T, ClientError> {
    Err(ClientError::refused(code, problem))
}

fn check_page_size(size: u32) -> Result<(), ClientError> {
    if (1..=PAGE_ROWS_MAX).contains(&size) {
        Ok(())
    } else {
        refuse(ErrorCode::OutOfBounds, format!("a page of {size} is not from 1 to {PAGE_ROWS_MAX}"))
    }
}
