//! Clients that create the indexes, and query them page by page. Each request goes to a random node.

use std::ops::RangeInclusive;

use rand::RngExt;
use starling_core::keyspaces::IndexSpec;
use starling_index::Error;
use starling_wire::{Freshness, IndexQuery, IndexRequest, IndexResponse, Scalar};

use super::writers::{NUMBERS, write_of};
use super::{PEOPLE, TIMEOUT_MS};
use crate::history::RecordedQuery;
use crate::world::World;

/// The name and the field of each index, in the order of `IndexedWrite::fields`.
const DEFINITIONS: [(&str, &str); 2] = [("by-age", "age"), ("by-tag", "$.tags[*]")];
/// How many queries may be in progress.
const OPEN_QUERIES_MAX: usize = 4;
/// The pause before a page that has failed is asked for again, in microseconds.
const PAUSE_US: u64 = 50_000;

/// What a request to a node's service is for. Indexes and queries have their numbers in the history.
#[derive(Clone, Copy, Debug)]
pub(super) enum Asked {
    Creation { index: usize },
    Page { query: usize, attempt: u64 },
}

/// A query that has not had its last page.
pub(super) struct OpenQuery {
    next_page: IndexQuery,
    /// Counts the requests, so that the answer to an abandoned one is ignored.
    attempt: u64,
    /// When to send the next request.
    repeat_at_us: u64,
}

impl World {
    /// Asks for the indexes that are due, until a node has acknowledged each.
    pub(super) fn create_indexes(&mut self) {
        self.declare_index_keyspaces();
        let due = self.indexes.creations_due.iter().filter(|(_, due_us)| **due_us <= self.now_us);
        for index in due.map(|(index, _)| *index).collect::<Vec<_>>() {
            self.indexes.creations_due.insert(index, self.now_us + 4 * PAUSE_US);
            let (name, field) = DEFINITIONS[index];
            let request = IndexRequest::Create { name: name.into(), field: field.into() };
            self.ask_service(request, Asked::Creation { index });
        }
    }

    /// Tells the checkers about the keyspaces that will store the indexes. Their names contain the id of the
    /// indexed keyspace, so they are known only once that exists.
    fn declare_index_keyspaces(&mut self) {
        let mut cores = self.nodes.iter().filter_map(|node| Some(&node.running.as_ref()?.core));
        let source = cores.find_map(|core| core.keyspaces().get(PEOPLE)).cloned();
        let is_declared = self.history.indexing.keyspaces.len() > 1;
        let Some(source) = source.filter(|_| !is_declared) else { return };
        for (name, field) in DEFINITIONS {
            let spec = IndexSpec { source: source.id, name: name.into(), field: field.into() };
            let definition = starling_index::keyspace_for(&source, &spec);
            self.declare_keyspace(&spec.keyspace(), definition, source.partitions());
            self.history.indexing.keyspaces.push(spec.keyspace());
        }
    }

    pub(super) fn begin_queries(&mut self) {
        let index = self.random.random_range(0..DEFINITIONS.len());
        if self.indexes.open_queries.len() >= OPEN_QUERIES_MAX
            || self.indexes.creations_due.contains_key(&index)
            || !self.random.random_ratio(1, 2)
        {
            return;
        }
        let least = self.random.random_range(0..NUMBERS);
        let range = match self.random.random_range(0..3) {
            0 => least..=least,
            1 => least..=self.random.random_range(least..NUMBERS),
            _ => 0..=NUMBERS,
        };
        self.begin_query(index, range, false);
    }

    /// Queries all of each index, unless that has been done. Returns whether it has begun now.
    pub(super) fn begin_final_queries(&mut self) -> bool {
        let is_first_call = !self.history.indexing.queries.iter().any(|query| query.is_final);
        if is_first_call {
            (0..DEFINITIONS.len()).for_each(|index| self.begin_query(index, 0..=NUMBERS, true));
        }
        is_first_call
    }

    fn begin_query(&mut self, index: usize, range: RangeInclusive<u32>, is_final: bool) {
        let bound = |number: &u32| Some((Scalar::Number(number.to_string().into()), true));
        let next_page = IndexQuery {
            name: DEFINITIONS[index].0.into(),
            lower: bound(range.start()),
            upper: bound(range.end()),
            descending: self.random.random(),
            cursor: None,
            limit: [2, 5, 100][self.random.random_range(0..3)],
            freshness: Freshness::Now,
        };
        let query = self.history.indexing.queries.len();
        let from_us = self.now_us;
        let recorded =
            RecordedQuery { index, range, from_us, to_us: None, rows: Vec::new(), is_final };
        self.history.indexing.queries.push(recorded);
        self.indexes
            .open_queries
            .insert(query, OpenQuery { next_page, attempt: 0, repeat_at_us: 0 });
        self.ask_for_page(query);
    }

    pub(super) fn repeat_overdue_pages(&mut self) {
        let overdue =
            self.indexes.open_queries.iter().filter(|(_, open)| open.repeat_at_us <= self.now_us);
        for query in overdue.map(|(query, _)| *query).collect::<Vec<_>>() {
            self.ask_for_page(query);
        }
    }

    fn ask_for_page(&mut self, query: usize) {
        let open = self.indexes.open_queries.get_mut(&query).expect("the query is open");
        open.attempt += 1;
        open.repeat_at_us = self.now_us + 1000 * u64::from(TIMEOUT_MS) + PAUSE_US;
        let asked = Asked::Page { query, attempt: open.attempt };
        let request = IndexRequest::Query(Box::new(open.next_page.clone()));
        self.ask_service(request, asked);
    }

    pub(super) fn take_service_answer(
        &mut self,
        asked: Asked,
        result: Result<IndexResponse, Error>,
    ) {
        self.trace.note(self.now_us, 0, 47, 0, || format!("{asked:?} is answered {result:?}"));
        match asked {
            Asked::Creation { index } if result.is_ok() => {
                _ = self.indexes.creations_due.remove(&index);
            }
            Asked::Creation { .. } => {}
            Asked::Page { query, attempt } => self.take_page(query, attempt, result),
        }
    }

    /// Records a page, and prepares the next request as the client library does.
    fn take_page(&mut self, query: usize, attempt: u64, result: Result<IndexResponse, Error>) {
        let open = self.indexes.open_queries.get_mut(&query);
        let Some(open) = open.filter(|open| open.attempt == attempt) else { return };
        match result {
            Ok(IndexResponse::Page { rows, cursor }) => {
                let recorded = &mut self.history.indexing.queries[query];
                recorded.rows.extend(rows.iter().map(write_of));
                if cursor.is_none() {
                    recorded.to_us = Some(self.now_us);
                    self.indexes.open_queries.remove(&query);
                    return;
                }
                open.next_page.cursor = cursor;
                open.next_page.freshness = Freshness::Any;
                // The next tick asks for the next page, so that writes come in between.
                open.repeat_at_us = self.now_us;
            }
            Ok(IndexResponse::Behind { freshness, .. }) => {
                open.next_page.freshness = freshness;
                self.ask_for_page(query);
            }
            Ok(other) => unreachable!("a query was answered with {other:?}"),
            Err(_) => open.repeat_at_us = self.now_us + PAUSE_US,
        }
    }
}
