//! What a keyspace's schema says about the columns of a table.

use std::collections::BTreeMap;

use starling_client::{Field, Schema, ShapeKind};

use super::Type;

/// What becomes of a cell without a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EmptyCell {
    Null,
    LeftOut,
}

/// The type of each column, and what its empty cells become. The default is that of a keyspace without a schema.
#[derive(Clone, Debug, Default)]
pub(in crate::import) struct Declared {
    /// A field that may have several types is not among them.
    pub(super) types: BTreeMap<String, Type>,
    /// A field that needs a value is not among them.
    pub(super) empty_cells: BTreeMap<String, EmptyCell>,
}

impl Declared {
    pub(in crate::import) fn of(schema: &Schema) -> Self {
        let ShapeKind::Object(fields) = &schema.shape().kind else { return Self::default() };
        let types = fields.iter().filter_map(|it| Some((it.name.clone(), type_of(it)?)));
        let empty_cells =
            fields.iter().filter_map(|it| Some((it.name.clone(), empty_cell_of(it)?)));
        Self { types: types.collect(), empty_cells: empty_cells.collect() }
    }

    pub(in crate::import) fn is_empty(&self) -> bool {
        self.types.is_empty() && self.empty_cells.is_empty()
    }

    pub(in crate::import) fn has_numbers(&self) -> bool {
        self.types.values().any(|it| *it == Type::Number)
    }
}

fn type_of(field: &Field) -> Option<Type> {
    match field.shape.kind {
        ShapeKind::Boolean => Some(Type::Boolean),
        ShapeKind::Integer | ShapeKind::Number => Some(Type::Number),
        ShapeKind::String { .. } => Some(Type::Text),
        ShapeKind::Array(_) | ShapeKind::Object(_) | ShapeKind::Map(_) => Some(Type::Json),
        _ => None,
    }
}

fn empty_cell_of(field: &Field) -> Option<EmptyCell> {
    if field.shape.is_nullable {
        Some(EmptyCell::Null)
    } else {
        (!field.is_required).then_some(EmptyCell::LeftOut)
    }
}
