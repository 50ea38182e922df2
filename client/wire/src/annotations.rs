//! Removes [`Annotation`]s from what is sent to a client of protocol 1, which would take them for
//! malformed attributes.

use starling_event::Annotation;

use crate::{ChangesItem, LogItem, Response, Version};

fn strip<'a>(versions: impl IntoIterator<Item = &'a mut Version>) {
    for version in versions.into_iter().filter(|it| Annotation::is_in(&it.attributes)) {
        version.attributes.0 = Annotation::strip(&version.attributes.0);
    }
}

impl Response {
    /// Leaves its events the attributes that their producers sent.
    pub fn strip_annotations(&mut self) {
        match self {
            Self::Value { version } => strip(version),
            Self::History { versions, .. } => strip(&mut versions.0),
            Self::Page { rows, .. } => strip(rows.0.iter_mut().map(|row| &mut row.version)),
            _ => {}
        }
    }
}

impl LogItem {
    /// Leaves its events the attributes that their producers sent.
    pub fn strip_annotations(&mut self) {
        if let Self::Batches(batches) = self {
            let events = batches.0.iter_mut().flat_map(|batch| &mut batch.events.0);
            strip(events.map(|event| &mut event.version));
        }
    }
}

impl ChangesItem {
    /// Leaves its events the attributes that their producers sent.
    pub fn strip_annotations(&mut self) {
        if let Self::Batch { changes, .. } = self {
            strip(changes.0.iter_mut().map(|change| &mut change.version));
        }
    }
}
