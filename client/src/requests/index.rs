//! [`Index`]: a secondary index of a keyspace.

use starling_wire::{
    ErrorCode, IndexRequest, IndexResponse, IndexState, Request, Response, join_fields,
    split_fields,
};

use super::{Handle, Omission, Options, Query};
use crate::error::ClientError;

/// A secondary index, which finds the keys of a keyspace by a field of their JSON values (G24 in
/// `GUARANTEES.md`).
#[derive(Clone, Debug)]
pub struct Index {
    keyspace: Handle,
    name: String,
}

/// The definition of an index, and its progress.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexInfo {
    /// The name of the index.
    pub name: String,
    /// The indexed field, as it was given when the index was created. Several have commas between
    /// them.
    pub field: String,
    /// Each of the indexed fields.
    pub fields: Vec<String>,
    /// The number of partitions that are still being built.
    pub building: u32,
    /// The number of keys in the index.
    pub indexed: u64,
    /// The number of keys whose values are not JSON, or have no string, number or boolean in the
    /// first field.
    pub skipped: u64,
    /// The number of events that the index has yet to process.
    pub lag: u64,
}

impl IndexInfo {
    /// Whether the index is built and can answer queries.
    pub fn is_ready(&self) -> bool {
        self.building == 0
    }
}

impl Index {
    pub(crate) fn new(keyspace: Handle, name: String) -> Self {
        Self { keyspace, name }
    }

    /// Creates the index on a field, such as `city` or `address.city`. Succeeds if the index
    /// already exists on that field. The nodes build the index in the background, and queries wait
    /// until it is built. Needs data format 4 and the `admin` right.
    ///
    /// # Errors
    /// A [`ClientError`], whose [`kind`](ClientError::kind) says whether the index may have been
    /// created.
    pub async fn create(&self, field: &str) -> Result<(), ClientError> {
        let request = IndexRequest::Create { name: self.name.as_str().into(), field: field.into() };
        self.keyspace.ask_index(request, Options::default()).await.map(drop)
    }

    /// Like [`Self::create`], for up to four fields. One of them may stand for the elements of an
    /// array, as `$.tags[*]` or `$.items[*].sku`. Several fields and arrays need data format 5.
    ///
    /// # Errors
    /// The same as for [`Self::create`].
    pub async fn create_on(&self, fields: &[&str]) -> Result<(), ClientError> {
        let joined = join_fields(fields);
        self.create(&joined.map_err(|why| ClientError::refused(ErrorCode::OutOfBounds, why))?).await
    }

    /// Drops the index, if it exists. Needs the `admin` right.
    ///
    /// # Errors
    /// A [`ClientError`], whose [`kind`](ClientError::kind) says whether the index may have been
    /// dropped.
    pub async fn remove(&self) -> Result<(), ClientError> {
        let request = IndexRequest::Drop { name: self.name.as_str().into() };
        self.keyspace.ask_index(request, Options::default()).await.map(drop)
    }

    /// Returns the definition and progress of the index.
    ///
    /// # Errors
    /// [`ClientError::Refused`] with [`ErrorCode::KeyspaceUnknown`] if there is no such index;
    /// another [`ClientError`] if the request fails.
    pub async fn info(&self) -> Result<IndexInfo, ClientError> {
        let found = self.keyspace.indexes().await?.into_iter().find(|it| it.name == self.name);
        found.ok_or_else(|| {
            ClientError::refused(
                ErrorCode::KeyspaceUnknown,
                format!("no such index: {:?}", self.name),
            )
        })
    }

    /// Finds out whether the index has none of the keys, or leaves out elements of their arrays.
    /// `None` also if the node does not tell within a second.
    pub async fn omission(&self) -> Option<Omission> {
        Omission::find(&self.keyspace, &self.name).await
    }

    /// Starts a query, which reads rows in the order of the indexed fields.
    pub fn query(&self) -> Query {
        Query::new(self.keyspace.clone(), &self.name)
    }
}

impl Handle {
    pub(crate) async fn indexes(&self) -> Result<Vec<IndexInfo>, ClientError> {
        let IndexResponse::Indexes(states) =
            self.ask_index(IndexRequest::List, Options::default()).await?
        else {
            return Err(ClientError::unexpected());
        };
        let info = |IndexState { name, field, building, indexed, skipped, lag }| IndexInfo {
            name: name.0,
            field: split_fields(&field).join(","),
            fields: split_fields(&field).into_iter().map(str::to_owned).collect(),
            building,
            indexed,
            skipped,
            lag,
        };
        Ok(states.0.into_iter().map(info).collect())
    }

    pub(super) async fn ask_index(
        &self,
        request: IndexRequest,
        options: Options,
    ) -> Result<IndexResponse, ClientError> {
        let is_change = request.is_change();
        let request = Request::Index { keyspace: self.name.clone(), request };
        let call = self.call(&request, None, options);
        let mut call = if is_change { call.changes_something() } else { call };
        match call.run().await? {
            Response::Index(response) => Ok(response),
            other => Err(call.unexpected_response(&other)),
        }
    }
}
