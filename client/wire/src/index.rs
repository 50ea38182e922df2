//! Secondary indexes: their definitions, their progress, and queries. Scans with conditions are here
//! too, because the thread of the indexes serves them.

use bincode::{BorrowDecode, Encode};

use crate::codec::{Blob, List, Text, WireStamp};
use crate::{Conditions, Cursor, Row, ScanPage};

/// A request about the indexes of a keyspace.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum IndexRequest {
    /// Creates one, unless it exists with this field.
    Create {
        /// Its name.
        name: Text,
        /// Its fields, as [`join_fields`] writes them.
        field: Text,
    },
    /// Drops one, if it exists.
    Drop {
        /// Its name.
        name: Text,
    },
    /// Lists them.
    List,
    /// Reads a page of rows.
    Query(Box<IndexQuery>),
    /// Waits until all indexes are this fresh, and erases their replaced and deleted entries.
    Forget(Freshness),
    /// Reads a page of the rows whose first fields have these values. The query's bounds are about
    /// the next field.
    QueryWithin(List<Scalar>, Box<IndexQuery>),
    /// Asks how much of its keyspace one index has.
    Coverage {
        /// Its name.
        name: Text,
    },
    /// As `QueryWithin`, but selects among the rows. Answer: `Page`, or `Counted`.
    SelectInQuery(List<Scalar>, Box<IndexQuery>, Selection),
    /// Selects among the rows of a scan. It needs no index. Answer: `Scanned`, or `NotKept`.
    SelectInScan(Box<ScanPage>, Selection),
}

/// Which of the rows of a scan or a query are wanted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, BorrowDecode)]
pub struct Selection {
    /// What must hold for a row's value.
    pub conditions: Conditions,
    /// Whether only the number of those rows is wanted. The page's limit then does not apply.
    pub only_count: bool,
}

/// The fields of an index as one text. DO NOT CHANGE: it is stored.
///
/// A single field stays as it is. Several get commas between them and a dot before the first, with
/// which no single field begins.
///
/// # Errors
/// Why the fields cannot be joined.
pub fn join_fields(fields: &[&str]) -> Result<String, &'static str> {
    match fields {
        [] => Err("an index has 1 to 4 fields"),
        [field] if field.starts_with('.') => Err("a field does not begin with a dot"),
        [field] => Ok((*field).to_owned()),
        _ if fields.iter().any(|field| field.contains(',')) => {
            Err("in an index of several fields, no field has a comma")
        }
        _ => Ok(format!(".{}", fields.join(","))),
    }
}

/// The reverse of [`join_fields`].
pub fn split_fields(joined: &str) -> Vec<&str> {
    let several = joined.strip_prefix('.').filter(|fields| fields.contains(','));
    several.map_or(vec![joined], |fields| fields.split(',').collect())
}

impl IndexRequest {
    /// The first version of the protocol that has it.
    pub(crate) fn protocol(&self) -> u16 {
        match self {
            Self::Coverage { .. } | Self::SelectInQuery(..) | Self::SelectInScan(..) => 5,
            _ => 3,
        }
    }

    /// Whether it creates or drops an index.
    pub fn is_change(&self) -> bool {
        matches!(self, Self::Create { .. } | Self::Drop { .. })
    }

    /// Whether it reads rows.
    pub fn is_query(&self) -> bool {
        matches!(
            self,
            Self::Query(_)
                | Self::QueryWithin(..)
                | Self::SelectInQuery(..)
                | Self::SelectInScan(..)
        )
    }

    /// The bytes of its parts whose sizes vary.
    pub fn size(&self) -> usize {
        let (fixed, query) = match self {
            Self::Create { name, field } => return name.len() + field.len(),
            Self::Drop { name } | Self::Coverage { name } => return name.len(),
            Self::Forget(Freshness::Offsets(offsets)) => return 8 * offsets.len(),
            Self::List | Self::Forget(_) => return 0,
            Self::Query(query) => (&[][..], query),
            Self::QueryWithin(fixed, query) | Self::SelectInQuery(fixed, query, _) => {
                (&fixed[..], query)
            }
            Self::SelectInScan(scan, selection) => {
                return scan.size() + selection.conditions.size();
            }
        };
        let conditions = if let Self::SelectInQuery(.., selection) = self {
            selection.conditions.size()
        } else {
            0
        };
        let bounds = query.lower.iter().chain(&query.upper).map(|(bound, _)| bound);
        let bounds = bounds.chain(fixed).map(|bound| match bound {
            Scalar::Bool(_) => 1,
            Scalar::Number(text) | Scalar::String(text) => text.len(),
        });
        let offsets = if let Freshness::Offsets(it) = &query.freshness { it.len() } else { 0 };
        query.name.len()
            + bounds.sum::<usize>()
            + query.cursor.as_ref().map_or(0, |it| it.len())
            + 8 * offsets
            + conditions
    }
}

/// A page of the rows whose field is in a range.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct IndexQuery {
    /// The name of the index.
    pub name: Text,
    /// The lower bound, and whether it is included.
    pub lower: Option<(Scalar, bool)>,
    /// The upper bound, and whether it is included.
    pub upper: Option<(Scalar, bool)>,
    /// Greatest value first.
    pub descending: bool,
    /// That of the page before.
    pub cursor: Option<Blob>,
    /// Most rows.
    pub limit: u32,
    /// What the index must have.
    pub freshness: Freshness,
}

/// A value that an index can have.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Scalar {
    /// `true` or `false`.
    Bool(bool),
    /// As JSON writes it.
    Number(Text),
    /// Without quotes or escapes.
    String(Text),
}

/// Which writes a query waits for.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum Freshness {
    /// None.
    Any,
    /// Those that were acknowledged before it.
    Now,
    /// Those before these offsets, by partition. A node may add numbers of its own after them.
    Offsets(List<u64>),
}

/// An index, and how far it is.
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub struct IndexState {
    /// Its name.
    pub name: Text,
    /// Its fields, as [`join_fields`] writes them.
    pub field: Text,
    /// The partitions that are still being built.
    pub building: u32,
    /// Keys that it has.
    pub indexed: u64,
    /// Keys whose values lack the field.
    pub skipped: u64,
    /// Events that it has yet to process.
    pub lag: u64,
}

/// The answer to an [`IndexRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, BorrowDecode)]
pub enum IndexResponse {
    /// It is created or dropped, or the entries are erased.
    Done,
    /// By name.
    Indexes(List<IndexState>),
    /// A page of a query.
    Page {
        /// In the order of their fields, then of their keys.
        rows: List<Row>,
        /// `None` after the last page.
        cursor: Option<Blob>,
    },
    /// The node has waited a while for the index in vain.
    Behind {
        /// To ask again with, so that later writes do not count.
        freshness: Freshness,
        /// The index is being built.
        is_building: bool,
    },
    /// How much of its keyspace an index has.
    Coverage {
        /// Its fields, as [`join_fields`] writes them.
        field: Text,
        /// Keys that it has.
        indexed: u64,
        /// Keys whose values lack the field.
        skipped: u64,
        /// Keys of which it leaves out elements of an array.
        partial: u64,
    },
    /// A page of a query that only counts.
    Counted {
        /// The number of selected rows.
        count: u64,
        /// `None` after the last page.
        cursor: Option<Blob>,
    },
    /// A page of a scan with a selection.
    Scanned {
        /// The selected rows; none if only their number was wanted.
        rows: List<Row>,
        /// The number of selected rows.
        count: u64,
        /// `None` after the last page.
        cursor: Option<Cursor>,
    },
    /// As [`Response::NotKept`](crate::Response::NotKept).
    NotKept {
        /// The oldest stamp that can be read.
        oldest: WireStamp,
    },
}
