//! Holds the stored values of a keyspace against a schema: [`ValueCheck`] finds those that do not
//! fit, and [`infer`] proposes a schema that they fit.

use std::fmt;

use bytes::Bytes;
use starling_schema::{Inference, Schema, Violation};
use starling_wire::{Cursor, Level};

use super::{Handle, Scan, ScanPages};
use crate::error::ClientError;

/// A scan for values that do not fit a schema, made by
/// [`Keyspace::check_values`](crate::Keyspace::check_values).
#[derive(Clone, Debug)]
#[must_use = "nothing is checked until pages are asked for"]
pub struct ValueCheck {
    keyspace: Handle,
    pages: ScanPages,
    schema: Schema,
    /// Values that do not fit this schema either are not reported.
    earlier: Option<Schema>,
}

/// One page of a [`ValueCheck`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckedPage {
    /// How many values were checked.
    pub checked: u64,
    /// Those that do not fit.
    pub misfits: Vec<Misfit>,
}

/// A stored value that does not fit a schema.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Misfit {
    /// Its key.
    pub key: Bytes,
    /// The first rule that it breaks.
    pub violation: Violation,
}

impl fmt::Display for Misfit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {:?}: {}", String::from_utf8_lossy(&self.key), self.violation)
    }
}

/// A schema that was proposed from stored values.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Inferred {
    /// The schema, as indented JSON.
    pub text: String,
    /// How many values were read.
    pub values: u64,
    /// How many of those are not JSON, and so fit no schema.
    pub not_json: u64,
}

fn all_values(keyspace: Handle) -> Scan {
    // A lower level could miss an acknowledged value.
    Scan::new(keyspace, Bytes::new()).level(Level::Quorum)
}

impl ValueCheck {
    pub(crate) fn new(keyspace: Handle, schema: Schema) -> Self {
        Self { pages: all_values(keyspace.clone()).pages(), keyspace, schema, earlier: None }
    }

    /// Passes over the values that did not fit before a change. The change does not harm those.
    pub(super) fn except_misfits_of(self, earlier: Option<Schema>) -> Self {
        Self { earlier, ..self }
    }

    /// Continues an earlier check from its [`cursor`](Self::cursor).
    pub fn resume(self, cursor: Cursor) -> Self {
        Self { pages: all_values(self.keyspace.clone()).resume(cursor).pages(), ..self }
    }

    /// Checks the next page of values; `None` after the last one.
    ///
    /// # Errors
    /// A [`ClientError`] if the read fails. Calling this method again retries the same page.
    pub async fn next(&mut self) -> Result<Option<CheckedPage>, ClientError> {
        let Some(rows) = self.pages.next().await? else { return Ok(None) };
        let checked = rows.len() as u64;
        let misfits = rows.into_iter().filter_map(|row| {
            let value = &row.version.payload;
            let violation = self.schema.check(value).err()?;
            let has_fitted = self.earlier.as_ref().is_none_or(|it| it.check(value).is_ok());
            // The copy lets go of the page's values.
            has_fitted.then(|| Misfit { key: Bytes::copy_from_slice(&row.key), violation })
        });
        Ok(Some(CheckedPage { checked, misfits: misfits.collect() }))
    }

    /// Where the next page begins; `None` before the first page and after the last.
    pub fn cursor(&self) -> Option<&Cursor> {
        self.pages.cursor()
    }
}

/// Proposes a schema from the first values of a scan.
pub(crate) async fn infer(keyspace: Handle, values_max: u64) -> Result<Inferred, ClientError> {
    let (mut pages, mut inference) = (all_values(keyspace).pages(), Inference::default());
    let (mut values, mut not_json) = (0, 0);
    while values < values_max
        && let Some(rows) = pages.next().await?
    {
        for (row, _) in rows.iter().zip(values..values_max) {
            values += 1;
            not_json += u64::from(!inference.add(&row.version.payload));
        }
    }
    Ok(Inferred { text: inference.proposal(), values, not_json })
}
