//! The options that select rows and jobs by the fields of their values.

use clap::Args;
use starling_client::{Conditions, EventKind, JobFilter};
use starling_node::json::fields::{Amount, Operand};

/// Conditions on a value.
#[derive(Debug, Args)]
pub(crate) struct ConditionArgs {
    /// Only values in which this field has this value, such as state=paid. The value is JSON, or else
    /// a string. A missing field counts as null. All conditions can be repeated.
    #[arg(long, value_name = "FIELD=VALUE")]
    if_equal: Vec<Operand>,
    /// Only values in which this field has another value.
    #[arg(long, value_name = "FIELD=VALUE")]
    if_not_equal: Vec<Operand>,
    /// Only values in which this field is a number, and at least this one.
    #[arg(long, value_name = "FIELD=NUMBER")]
    min: Vec<Amount>,
    /// Only values in which this field is a number, and at most this one.
    #[arg(long, value_name = "FIELD=NUMBER")]
    max: Vec<Amount>,
}

impl ConditionArgs {
    pub(crate) fn conditions(&self) -> Conditions {
        conditions([&self.if_equal, &self.if_not_equal], [&self.min, &self.max])
    }
}

fn conditions([equal, not_equal]: [&[Operand]; 2], [min, max]: [&[Amount]; 2]) -> Conditions {
    let mut all = Conditions::new();
    all = equal.iter().fold(all, |all, it| all.if_equal(&it.field, it.json.clone()));
    all = not_equal.iter().fold(all, |all, it| all.if_not_equal(&it.field, it.json.clone()));
    all = min.iter().fold(all, |all, it| all.min(&it.field, &it.number));
    max.iter().fold(all, |all, it| all.max(&it.field, &it.number))
}

/// The filter of a queue.
#[derive(Debug, Args)]
pub(crate) struct FilterArgs {
    /// Only keys with this prefix. This and the following options are the filter of the queue, which is
    /// fixed when the queue is created.
    #[arg(long, allow_hyphen_values = true)]
    prefix: Option<String>,
    /// Only these kinds of events, separated by commas: put, delete, expire or erase.
    #[arg(long, value_name = "KINDS", value_delimiter = ',')]
    kinds: Vec<EventKind>,
    /// Only the events that give this field this value, such as state=paid.
    #[arg(long, value_name = "FIELD=VALUE")]
    became: Vec<Operand>,
    #[command(flatten)]
    new: ConditionArgs,
    /// Like --if-equal, for the value before the event.
    #[arg(long, value_name = "FIELD=VALUE")]
    was: Vec<Operand>,
    /// Like --if-not-equal, for the value before the event.
    #[arg(long, value_name = "FIELD=VALUE")]
    was_not: Vec<Operand>,
    /// Like --min, for the value before the event.
    #[arg(long, value_name = "FIELD=NUMBER")]
    was_min: Vec<Amount>,
    /// Like --max, for the value before the event.
    #[arg(long, value_name = "FIELD=NUMBER")]
    was_max: Vec<Amount>,
}

impl FilterArgs {
    /// `None` if no option was given.
    pub(crate) fn filter(&self) -> Option<JobFilter> {
        let filter = JobFilter::new()
            .prefix(self.prefix.clone().unwrap_or_default())
            .kinds(self.kinds.iter().copied())
            .new_value(self.new.conditions())
            .previous_value(conditions([&self.was, &self.was_not], [&self.was_min, &self.was_max]));
        let filter =
            self.became.iter().fold(filter, |all, it| all.became(&it.field, it.json.clone()));
        (!filter.is_empty()).then_some(filter)
    }
}
