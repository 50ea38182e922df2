//! [`Omission`]: explains why an index lacks rows that its user may expect in it.

use std::fmt;

use starling_wire::{IndexRequest, IndexResponse, split_fields};

use super::mismatch::PROBE_TIMEOUT;
use super::{Handle, Options};

/// An index has none of its keyspace's keys, or leaves out elements of their arrays. The text says
/// what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Omission {
    fields: Vec<String>,
    /// The number of keys of which elements are left out. If it is 0, no key has the first field.
    partial: u64,
}

impl Omission {
    /// `None` if the index omits nothing, or the node does not tell in time.
    pub(super) async fn find(keyspace: &Handle, index: &str) -> Option<Self> {
        let request = IndexRequest::Coverage { name: index.into() };
        let asked = keyspace.ask_index(request, Options::default());
        let answer = tokio::time::timeout(PROBE_TIMEOUT, asked).await.ok()?.ok()?;
        let IndexResponse::Coverage { field, indexed, skipped, partial } = answer else {
            return None;
        };
        let fields = split_fields(&field).into_iter().map(str::to_owned).collect();
        (partial > 0 || (indexed == 0 && skipped > 0)).then_some(Self { fields, partial })
    }
}

impl fmt::Display for Omission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SPELLING: &str =
            "For the elements of an array, write a field as in $.tags[*] or $.items[*].sku";
        let keys = match self.partial {
            0 => {
                let field = &self.fields[0];
                return write!(
                    f,
                    "no value has a string, a number or a boolean in the field {field:?}. {SPELLING}"
                );
            }
            1 => "1 key has".to_owned(),
            count => format!("{count} keys have"),
        };
        if self.fields.iter().any(|field| field.starts_with("$.")) {
            write!(
                f,
                "{keys} elements that the index lacks: it has only the first 100 of one array, and no arrays within or beside that"
            )
        } else {
            write!(f, "{keys} an array in a field of the index, which leaves it out. {SPELLING}")
        }
    }
}
