//! [`Selector`]: decides which events are jobs of a queue, by the queue's filter.
//!
//! A put that is due later is never a job. The put that is made when it falls due is one.

use starling_mutation::{self as mutation, Mutation};
use starling_storage::json::{self, Predicate};
use starling_storage::{Action, Attributes, Event};
use starling_wire::{CONDITIONS_BYTES_MAX, Conditions, EventKind, JobFilter, Replaced};

/// A [`JobFilter`] whose conditions are parsed.
#[derive(Debug, Default)]
pub struct Selector {
    filter: JobFilter,
    new: Predicate,
    previous: Predicate,
    became: Predicate,
}

impl Selector {
    /// The error says what is wrong with the filter, for people.
    pub(crate) fn new(filter: JobFilter) -> Result<Self, &'static str> {
        let all = [&filter.new, &filter.previous, &filter.became];
        let size = all.iter().map(|conditions| conditions.size()).sum::<usize>();
        if CONDITIONS_BYTES_MAX < filter.prefix.len() + filter.kinds.len() + size {
            return Err("a queue's filter must not exceed 4 KiB");
        }
        // The JSON form of a filter keys its conditions by field, so it cannot show a repeated field.
        if all.into_iter().any(repeats_field) {
            return Err("a filter names a field only once for each kind of condition");
        }
        Ok(Self {
            new: Predicate::parse(filter.new.iter())?,
            previous: Predicate::parse(filter.previous.iter())?,
            became: Predicate::parse(filter.became.iter())?,
            filter,
        })
    }

    /// Whether an event of a log is a job. `previous` finds what its key had before, and is called
    /// only if the answer depends on that.
    pub(crate) fn selects<E>(
        &self,
        event: &Event,
        previous: impl FnOnce() -> Result<Replaced, E>,
    ) -> Result<bool, E> {
        if (event.is_due_later() && !mutation::is(Mutation::DueAtOnce)) || !self.may_select(event) {
            return Ok(false);
        }
        if (self.previous.is_empty() && self.became.is_empty())
            || mutation::is(Mutation::FilterIgnoresPrevious)
        {
            return Ok(true);
        }
        let previous = previous()?;
        let value = match &previous {
            Replaced::Value(version) => Some(&version.payload[..]),
            Replaced::Nothing => None,
            // A worker can pass over a job that it does not need, but cannot notice one that is missing.
            Replaced::NotKept => return Ok(true),
        };
        let already_matched = !self.became.is_empty() && self.became.holds_for(value);
        Ok(self.previous.holds_for(value) && !already_matched)
    }

    /// Whether an event meets the parts of the filter that do not depend on the previous value.
    pub(crate) fn may_select(&self, event: &Event) -> bool {
        let JobFilter { prefix, kinds, .. } = &self.filter;
        let value = (event.action == Action::Put).then_some(&event.payload[..]);
        event.key.starts_with(prefix)
            && (kinds.is_empty() || kinds.contains(&kind_of(event)))
            && self.new.holds_for(value)
            && self.became.holds_for(value)
    }
}

/// Whether two filters are the same, however their clients have spelt the JSON of their operands.
pub(crate) fn is_same_filter(one: &JobFilter, other: &JobFilter) -> bool {
    let are_same = |one: &Conditions, other: &Conditions| {
        one.iter().count() == other.iter().count()
            && one.iter().zip(other.iter()).all(|(one, other)| {
                (one.0, one.1) == (other.0, other.1) && json::are_equal(one.2, other.2)
            })
    };
    (&one.prefix, &one.kinds) == (&other.prefix, &other.kinds)
        && are_same(&one.new, &other.new)
        && are_same(&one.previous, &other.previous)
        && are_same(&one.became, &other.became)
}

fn repeats_field(conditions: &Conditions) -> bool {
    let mut seen = std::collections::BTreeSet::new();
    !conditions.iter().all(|(operator, field, _)| seen.insert((operator as u8, field)))
}

fn kind_of(event: &Event) -> EventKind {
    if event.action == Action::Put {
        EventKind::Put
    } else if event.role().is_expiry() {
        EventKind::Expire
    } else if Attributes::decode(&event.attributes).is_ok_and(|it| it.is_erased()) {
        EventKind::Erase
    } else {
        EventKind::Delete
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_compared_by_their_json_values() {
        let became = |json: &'static str| JobFilter::new().became("tags", json);
        assert!(is_same_filter(&became(r#"["\u00e9", 1.0]"#), &became(r#"["é",1]"#)));
        assert!(!is_same_filter(&became("1"), &became(r#""1""#)));
        assert!(!is_same_filter(&became("1"), &became("1").became("z", "1")));
        assert!(!is_same_filter(&became("1"), &became("1").prefix("a")));
    }
}
