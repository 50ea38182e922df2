//! [`Query`]: a read of rows by a secondary index, page by page.

use std::fmt::{self, Display};
use std::str::FromStr;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use starling_clock::NodeId;
use starling_wire::codec::Blob;
use starling_wire::{
    Conditions, ErrorCode, Freshness, IndexQuery, IndexRequest, IndexResponse, Scalar, Selection,
};

use super::{Handle, Options, PAGE_SIZE_DEFAULT, check_page_size, shared_options};
use crate::error::ClientError;
use crate::event::{EventInfo, Row};
use crate::time::Deadline;

const BUILDING: &str = "the index is still being built (starling index list)";
const BEHIND: &str = "the index is behind its keyspace: try again, or query without waiting";

/// A string, a number or a boolean to look for. The number 1 equals 1.0, but not the string "1".
#[derive(Clone, Debug)]
pub struct FieldValue(pub(super) Scalar);

impl FieldValue {
    /// Creates a number from any type that is displayed as a JSON number.
    pub fn number(number: impl Display) -> Self {
        Self(Scalar::Number(number.to_string().into()))
    }
}

macro_rules! field_values {
    ($make:expr => $($from:ty),+) => {$(
        impl From<$from> for FieldValue {
            fn from(value: $from) -> Self {
                $make(value)
            }
        }
    )+};
}

field_values!(|flag| Self(Scalar::Bool(flag)) => bool);
field_values!(|text| Self(Scalar::String(From::from(text))) => &str, String);
field_values!(Self::number => i32, i64, u32, u64, f64);

/// The position at which a query continues. It can be converted to a string and parsed back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueryCursor(Blob);

impl Display for QueryCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64_URL_SAFE_NO_PAD.encode(&self.0.0))
    }
}

impl FromStr for QueryCursor {
    type Err = ClientError;

    fn from_str(text: &str) -> Result<Self, ClientError> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text);
        bytes.map(|it| Self(it.into())).map_err(|_| {
            ClientError::refused(ErrorCode::Malformed, "expected the cursor of a query")
        })
    }
}

/// A read of the rows whose indexed field is in a range, ordered by the field and then by key. Read
/// them page by page with [`Query::pages`], or all at once with [`Query::collect`]. A range matches
/// only values of the same type as its bounds. A row comes once, however many elements of its array
/// match.
///
/// A row whose field changes within the range during the query is not missed, but may come out of
/// order, or more than once.
#[derive(Clone, Debug)]
#[must_use = "nothing is read until pages are asked for"]
pub struct Query {
    keyspace: Handle,
    /// The values of the first fields.
    pub(super) fixed: Vec<Scalar>,
    pub(super) wanted: IndexQuery,
    conditions: Conditions,
    options: Options,
}

impl Query {
    pub(super) fn new(keyspace: Handle, index: &str) -> Self {
        let name = index.into();
        let limit = PAGE_SIZE_DEFAULT;
        let freshness = Freshness::Now;
        let wanted = IndexQuery {
            name,
            lower: None,
            upper: None,
            descending: false,
            cursor: None,
            limit,
            freshness,
        };
        Self {
            keyspace,
            fixed: Vec::new(),
            wanted,
            conditions: Conditions::new(),
            options: Options::default(),
        }
    }

    shared_options!(without_level);

    /// In an index of several fields, matches only rows whose first field equals `value`. A further
    /// call fixes the second field, and so on. All other methods are then about the next field.
    pub fn within(mut self, value: impl Into<FieldValue>) -> Self {
        self.fixed.push(value.into().0);
        self
    }

    /// Matches only rows whose field equals `value`.
    pub fn equal_to(self, value: impl Into<FieldValue>) -> Self {
        let value = value.into();
        self.from(value.clone()).to(value)
    }

    /// Matches only rows whose field is greater than or equal to `value`.
    pub fn from(mut self, value: impl Into<FieldValue>) -> Self {
        self.wanted.lower = Some((value.into().0, true));
        self
    }

    /// Matches only rows whose field is greater than `value`.
    pub fn after(mut self, value: impl Into<FieldValue>) -> Self {
        self.wanted.lower = Some((value.into().0, false));
        self
    }

    /// Matches only rows whose field is less than or equal to `value`.
    pub fn to(mut self, value: impl Into<FieldValue>) -> Self {
        self.wanted.upper = Some((value.into().0, true));
        self
    }

    /// Matches only rows whose field is less than `value`.
    pub fn before(mut self, value: impl Into<FieldValue>) -> Self {
        self.wanted.upper = Some((value.into().0, false));
        self
    }

    /// Returns only the rows whose values also meet these conditions, on any fields. The nodes still
    /// read every row in the range, so a page may be short or empty.
    pub fn matching(mut self, conditions: Conditions) -> Self {
        self.conditions = conditions;
        self
    }

    /// Returns the greatest value first.
    pub fn descending(mut self) -> Self {
        self.wanted.descending = true;
        self
    }

    /// Sets whether the query waits until the index has all writes that were acknowledged before
    /// the query. Default: true. Without waiting, recent rows may be missing, but every returned
    /// row matches the query.
    pub fn wait(mut self, wait: bool) -> Self {
        self.wanted.freshness = if wait { Freshness::Now } else { Freshness::Any };
        self
    }

    /// Sets the maximum number of rows per page, at least 1. A page never has more than 1,000 rows,
    /// which is the default, or more than about 1 MiB. It also ends after about 250 ms.
    pub fn page_size(mut self, rows: u32) -> Self {
        self.wanted.limit = rows;
        self
    }

    /// Continues an earlier query of the same range and order from its [`QueryPages::cursor`].
    pub fn resume(mut self, cursor: QueryCursor) -> Self {
        self.wanted.cursor = Some(cursor.0);
        self
    }

    /// Reads page by page.
    pub fn pages(self) -> QueryPages {
        QueryPages { query: self, done: false }
    }

    /// Reads all rows into memory. If there are none, logs the [likely reason](Self::why_empty) as a
    /// warning.
    ///
    /// # Errors
    /// The [`ClientError`] of the first page that fails.
    pub async fn collect(self) -> Result<Vec<Row>, ClientError> {
        let mut pages = self.clone().pages();
        let mut all = Vec::new();
        while let Some(page) = pages.next().await? {
            all.extend(page);
        }
        if all.is_empty()
            && let Some(reason) = Box::pin(self.why_empty()).await
        {
            tracing::warn!(index = self.wanted.name.as_str(), "{reason}");
        }
        Ok(all)
    }

    /// Counts the rows, without fetching them. A row whose field changes meanwhile may count twice.
    ///
    /// # Errors
    /// The [`ClientError`] of the first page that fails.
    pub async fn count(self) -> Result<u64, ClientError> {
        let mut pages = self.pages();
        let mut count = 0;
        while let Some(rows) = pages.count_next().await? {
            count += rows;
        }
        Ok(count)
    }

    /// The request for the next page.
    fn request(&self, only_count: bool) -> IndexRequest {
        let (fixed, query) = (self.fixed.clone().into(), Box::new(self.wanted.clone()));
        if only_count || !self.conditions.is_empty() {
            let selection = Selection { conditions: self.conditions.clone(), only_count };
            IndexRequest::SelectInQuery(fixed, query, selection)
        } else if self.fixed.is_empty() {
            IndexRequest::Query(query)
        } else {
            IndexRequest::QueryWithin(fixed, query)
        }
    }

    /// Explains to people why the query may have found nothing although rows match: by a
    /// [mismatch of types](Self::type_mismatch), or an [omission](super::Index::omission) of the index.
    pub async fn why_empty(&self) -> Option<String> {
        if let Some(mismatch) = self.type_mismatch().await {
            return Some(mismatch.to_string());
        }
        Some(super::Omission::find(&self.keyspace, &self.wanted.name).await?.to_string())
    }

    /// A query of the same index, without values and bounds.
    pub(super) fn unbounded(&self) -> Self {
        Self { options: self.options, ..Self::new(self.keyspace.clone(), &self.wanted.name) }
    }
}

/// The pages of a [`Query`].
#[derive(Clone, Debug)]
pub struct QueryPages {
    query: Query,
    done: bool,
}

impl QueryPages {
    /// Reads the next page, which may be empty; `None` after the last one.
    ///
    /// # Errors
    /// [`ClientError::NothingHappened`] if the index is still being built or still lags behind when
    /// the timeout passes; another [`ClientError`] if the read fails. Calling this method again
    /// retries the same page.
    pub async fn next(&mut self) -> Result<Option<Vec<Row>>, ClientError> {
        Ok(self.next_with_info().await?.map(|rows| rows.into_iter().map(|(row, _)| row).collect()))
    }

    /// Like [`Self::next`], but also returns each version's revision and expiry time.
    ///
    /// # Errors
    /// The same as for [`Self::next`].
    pub async fn next_with_info(&mut self) -> Result<Option<Vec<(Row, EventInfo)>>, ClientError> {
        Ok(self.page(false).await?.map(|(rows, _)| self.query.keyspace.with_info(rows)))
    }

    /// Counts the rows of the next page, whatever the page size; `None` after the last page.
    ///
    /// # Errors
    /// The same as for [`Self::next`].
    #[doc(hidden)] // for nodes
    pub async fn count_next(&mut self) -> Result<Option<u64>, ClientError> {
        Ok(self.page(true).await?.map(|(_, count)| count))
    }

    /// The rows of the next page, or with `only_count` their number.
    async fn page(
        &mut self,
        only_count: bool,
    ) -> Result<Option<(Vec<starling_wire::Row>, u64)>, ClientError> {
        if self.done {
            return Ok(None);
        }
        let query = &mut self.query;
        check_page_size(query.wanted.limit)?;
        let timeout = query.options.timeout.unwrap_or(query.keyspace.client.config.request_timeout);
        let deadline = Deadline::after(timeout);
        let mut delay = None;
        let (rows, count, cursor) = loop {
            let options = Options { timeout: Some(deadline.remaining()), ..query.options };
            match query.keyspace.ask_index(query.request(only_count), options).await {
                Ok(IndexResponse::Page { rows, cursor }) => break (rows.0, 0, cursor),
                Ok(IndexResponse::Counted { count, cursor }) => break (Vec::new(), count, cursor),
                Ok(IndexResponse::Behind { freshness, is_building })
                    if !deadline.remaining().is_zero() =>
                {
                    query.wanted.freshness = freshness;
                    delay = Some(if is_building { BUILDING } else { BEHIND });
                }
                Ok(IndexResponse::Behind { is_building, .. }) => {
                    let problem = if is_building { BUILDING } else { BEHIND }.to_owned();
                    return Err(ClientError::NothingHappened { timeout, problem, last: None });
                }
                Ok(_) => return Err(ClientError::unexpected()),
                Err(ClientError::NothingHappened { problem, last, .. }) => {
                    let problem = delay.map_or(problem, str::to_owned);
                    return Err(ClientError::NothingHappened { timeout, problem, last });
                }
                Err(error) => return Err(error),
            }
        };
        self.done = cursor.is_none();
        query.wanted.cursor = cursor;
        query.wanted.freshness = Freshness::Any;
        Ok(Some((rows, count)))
    }

    /// Where the next page begins; `None` before the first page and after the last.
    pub fn cursor(&self) -> Option<QueryCursor> {
        self.query.wanted.cursor.clone().map(QueryCursor)
    }
}
