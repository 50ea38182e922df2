//! Shows a value whose time is over as deleted, although the log may not have its expiry yet.

use starling_mutation::{self as mutation, Mutation};
use starling_storage::{Annotation, Event};

use super::answer::ReadValue;
use super::key::KeyQuery;
use super::route::Subject;
use crate::runtime::kernel::Kernel;

/// Replaces the expired values of a result, and gives its deadlines in cluster time.
pub(super) fn apply(kernel: &Kernel, subject: &Subject, value: &mut ReadValue) {
    let mut now_ms =
        if mutation::is(Mutation::ReadExpired) { 0 } else { kernel.time.ttl_ms(kernel.now) };
    let shows_deletes = match subject {
        Subject::Key(_, KeyQuery::Newest { at }) => {
            now_ms = now_ms.min(kernel.time.ttl_at(*at));
            true
        }
        Subject::Key(..) => true,
        Subject::Page(page) => page.deletes,
        Subject::Range(range) => range.wanted.deletes,
    };
    let expire = |event: &mut Event| match event.expired(now_ms) {
        Some(tombstone) => {
            *event = tombstone;
            shows_deletes
        }
        None => true,
    };
    let events = match value {
        ReadValue::Newest(newest) => {
            newest.as_mut().map(expire);
            newest.as_mut_slice()
        }
        ReadValue::Page { rows, .. } => {
            rows.retain_mut(expire);
            rows
        }
        ReadValue::Versions { events, .. } => events,
        ReadValue::NotKept { .. } => return,
    };
    let jumped_ms = kernel.time.cluster.jumped_ms();
    for event in events.iter_mut().filter(|_| jumped_ms > 0) {
        let mut annotation = Annotation::of(&event.attributes);
        if let Some(deadline_ms) = &mut annotation.deadline_ms {
            *deadline_ms = deadline_ms.saturating_add(jumped_ms);
            event.attributes = annotation.attach(&event.attributes).expect("it has the same size");
        }
    }
}
