//! Draws transactions, and makes their requests.

use std::collections::BTreeSet;

use rand::RngExt;
use starling_wire::codec::Blob;
use starling_wire::{
    Level, Operator, Request, StepCondition, StepOperation, TransactionStep, UpdateRequest,
    UpdateStep,
};

use super::{Awaited, Call, KEYSPACES, LISTS, ListLoad};
use crate::history::{ListStep, ListTransaction, ListValue};
use crate::world::World;

/// The keyspace and the key of a list.
pub(crate) fn place_of(list: usize) -> (&'static str, Blob) {
    (KEYSPACES[list % KEYSPACES.len()].0, format!("list-{list}").into_bytes().into())
}

/// The update with which a transaction appends itself, unless the list would get longer than `most`.
pub(crate) fn append(index: usize, most: Option<usize>) -> UpdateRequest {
    let step = |operator, field: &str, operand: String| UpdateStep {
        operator,
        field: field.into(),
        operand: operand.into_bytes().into(),
    };
    let mut steps = vec![
        step(Operator::Add, ListValue::COUNT, "1".to_owned()),
        step(Operator::Merge, "", ListValue::patch(index)),
    ];
    steps.extend(most.map(|most| step(Operator::Max, ListValue::COUNT, most.to_string())));
    UpdateRequest {
        steps: steps.into(),
        attributes: starling_wire::WireAttributes::default(),
        version: None,
    }
}

impl World {
    /// Records a new transaction of one to four steps, and returns its index.
    pub(super) fn draw_transaction(&mut self) -> usize {
        if self.transactions.load == ListLoad::Updates {
            let list = self.random.random_range(0..LISTS);
            return self.plan_transaction(vec![ListStep { list, appends: true, seen: Vec::new() }]);
        }
        let only_reads = self.random.random_ratio(1, 4);
        let count = self.random.random_range(1..=4);
        let lists: BTreeSet<usize> =
            (0..count).map(|_| self.random.random_range(0..LISTS)).collect();
        let step = |list| {
            let appends = !only_reads && self.random.random_ratio(3, 4);
            ListStep { list, appends, seen: Vec::new() }
        };
        let steps = lists.into_iter().map(step).collect();
        self.plan_transaction(steps)
    }

    /// Records a transaction that reads all lists, and returns its index.
    pub(super) fn plan_reading_all(&mut self) -> usize {
        self.plan_transaction(
            (0..LISTS).map(|list| ListStep { list, ..ListStep::default() }).collect(),
        )
    }

    fn plan_transaction(&mut self, steps: Vec<ListStep>) -> usize {
        let index = self.history.lists.transactions.len();
        let mut asked: Vec<TransactionStep> =
            steps.iter().map(|it| self.step_of(index, it)).collect();
        let log_of = |it: &TransactionStep| {
            (it.keyspace.0.clone(), self.history.ring_partition(&it.keyspace, &it.key))
        };
        let logs: BTreeSet<_> = asked.iter().map(log_of).collect();
        let has_status = 1 < logs.len() && steps.iter().any(|step| step.appends);
        let is_single = asked.len() == 1
            && (self.transactions.load == ListLoad::Updates || self.random.random_ratio(2, 3));
        let request =
            match asked.remove(0) {
                TransactionStep {
                    keyspace, key, operation: StepOperation::Update(update), ..
                } if is_single => Request::Update { keyspace, key, update },
                first => Request::Transaction { steps: [first].into_iter().chain(asked).collect() },
            };
        let name = self.new_request();
        self.transactions.calls.push(Call { name, request, has_status, attempts: 1, void: 0 });
        let transaction =
            ListTransaction { steps, from_us: self.now_us, ..ListTransaction::default() };
        self.history.lists.transactions.push(transaction);
        index
    }

    fn step_of(&mut self, index: usize, step: &ListStep) -> TransactionStep {
        let (keyspace, key) = place_of(step.list);
        let operation = if step.appends {
            // Such an append is refused if another one comes first, as a retry's first attempt
            // does.
            let most =
                self.random.random_ratio(1, 5).then(|| self.transactions.lengths[step.list] + 1);
            StepOperation::Update(append(index, most))
        } else {
            StepOperation::Read
        };
        TransactionStep { keyspace: keyspace.into(), key, condition: StepCondition::Any, operation }
    }

    pub(super) fn get_list(&mut self, list: usize) {
        let (keyspace, key) = place_of(list);
        let request =
            Request::Get { keyspace: keyspace.into(), key, at: None, level: Some(Level::Quorum) };
        let name = self.new_request();
        self.post_to_any((name, 0), request, Awaited::Get { list, from_us: self.now_us });
    }
}
