//! [`Patch`]: what an update does to a value. Members keep their order, and new ones come last.
//!
//! Invariant: however many steps name a part of the value, that part is parsed once for each object
//! around it, and once for itself.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use starling_event::{Operator, Rejected, RejectionReason, UPDATE_STEPS_MAX};

use super::array::Array;
use super::conditions::OldValue;
use super::{DEPTH_MAX, Field, Number, Parser, text};

/// The steps of an update. Conditions apply to the old value, then come the initial fields and the
/// changes in their order, and bounds apply to the result.
#[derive(Debug)]
pub struct Patch {
    steps: Vec<Step>,
    /// The limit on the value before and after, in bytes.
    size_max: usize,
}

#[derive(Debug)]
enum Step {
    Merge(Merge),
    Add(Field, Number),
    Min(Field, Number),
    Max(Field, Number),
    Exists,
    /// The operand of these two is the text of a value.
    IfEqual(Field, String),
    IfNotEqual(Field, String),
    /// The operand of these three is the text of an array.
    Append(Field, String),
    Include(Field, String),
    Remove(Field, String),
    Initial(Merge),
    InitialTtl,
}

impl Step {
    /// Steps apply in the order of their stages.
    fn stage(&self) -> u8 {
        match self {
            Self::Exists | Self::IfEqual(..) | Self::IfNotEqual(..) => 0,
            Self::Initial(_) | Self::InitialTtl => 1,
            Self::Merge(_)
            | Self::Add(..)
            | Self::Append(..)
            | Self::Include(..)
            | Self::Remove(..) => 2,
            Self::Min(..) | Self::Max(..) => 3,
        }
    }
}

/// A merge patch.
#[derive(Debug)]
struct Merge(Vec<(String, Change)>);

#[derive(Debug)]
enum Change {
    Remove,
    Set(String),
    Merge(Merge),
}

/// A part of a value.
enum Node<'a> {
    Text(Cow<'a, str>),
    Object(Object<'a>),
    Array(Array<'a>),
}

#[derive(Default)]
struct Object<'a> {
    /// Each with its rank in the text.
    members: BTreeMap<String, (usize, Node<'a>)>,
    next: usize,
}

/// The sort keys of the numbers that bounds have read, by field. Bounds come after all changes, so
/// these numbers stay as they are.
type SortKeys<'a> = BTreeMap<&'a [String], Vec<u8>>;

impl Patch {
    /// The form in which a patch waits for its cut. A step is an operator, a field and an operand.
    pub fn encode(steps: &[(Operator, &str, &str)], size_max: usize) -> Vec<u8> {
        let steps: Vec<_> = steps.iter().map(|it| (it.0 as usize, it.1, it.2)).collect();
        serde_json::to_vec(&(size_max, steps)).expect("numbers and strings")
    }

    /// Reads the result of [`Self::encode`].
    ///
    /// # Errors
    /// What is wrong with it, for people.
    pub fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        Self::decode_with(bytes, &mut Parser::default())
    }

    pub(crate) fn decode_with(bytes: &[u8], parser: &mut Parser) -> Result<Self, &'static str> {
        const MALFORMED: &str = "the update is malformed";
        let (size_max, steps) = parser.steps(bytes).ok_or(MALFORMED)?;
        if UPDATE_STEPS_MAX < steps.len() {
            return Err("an update has at most 128 steps");
        }
        let step = |(operator, field, operand): &(usize, String, String)| {
            let number = |parser: &mut Parser| {
                parser.number(operand).ok_or("expected a JSON number, such as 1, -2 or 0.5")
            };
            let merge = |parser: &mut Parser| {
                Merge::parse(operand.trim_start_matches('\u{feff}'), 1, parser)
            };
            let value = |parser: &mut Parser| {
                let expected = r#"expected a JSON value, such as 7 or "placed""#;
                parser.value(operand).map(str::to_owned).ok_or(expected)
            };
            let array = |parser: &mut Parser| {
                let expected = r#"expected a JSON array of elements, such as ["red"]"#;
                parser.elements(operand).map(|_| operand.clone()).ok_or(expected)
            };
            Ok(match Operator::ALL.get(*operator).ok_or(MALFORMED)? {
                Operator::Merge => Step::Merge(merge(parser)?),
                Operator::Add => Step::Add(field.parse()?, number(parser)?),
                Operator::Min => Step::Min(field.parse()?, number(parser)?),
                Operator::Max => Step::Max(field.parse()?, number(parser)?),
                Operator::Exists => Step::Exists,
                Operator::IfEqual => Step::IfEqual(field.parse()?, value(parser)?),
                Operator::IfNotEqual => Step::IfNotEqual(field.parse()?, value(parser)?),
                Operator::Append => Step::Append(field.parse()?, array(parser)?),
                Operator::Include => Step::Include(field.parse()?, array(parser)?),
                Operator::Remove => Step::Remove(field.parse()?, array(parser)?),
                Operator::Initial => Step::Initial(merge(parser)?),
                Operator::InitialTtl => Step::InitialTtl,
            })
        };
        Ok(Self { steps: steps.iter().map(step).collect::<Result<_, &str>>()?, size_max })
    }

    /// Whether the update's time to live is only for a key that has no value.
    pub(crate) fn has_initial_ttl(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::InitialTtl))
    }

    /// The new value. A key without one has the empty object.
    pub(crate) fn apply(
        &self,
        value: Option<&[u8]>,
        parser: &mut Parser,
    ) -> Result<String, Rejected> {
        if value.is_none() && self.steps.iter().any(|step| matches!(step, Step::Exists)) {
            return Err(RejectionReason::NoValue.into());
        }
        let is_new = value.is_none();
        let value = value.unwrap_or(b"{}");
        self.check_size(value.len())?;
        let value = text(value).ok_or(RejectionReason::NotJson)?;
        let mut root = Object::parse(value, parser).ok_or_else(|| match parser.value(value) {
            Some(_) => RejectionReason::NotObject,
            None => RejectionReason::NotJson,
        })?;
        let mut steps: Vec<_> = self.steps.iter().zip(0..).collect();
        steps.retain(|(step, _)| is_new || !matches!(step, Step::Initial(_)));
        steps.sort_by_key(|(step, _)| step.stage());
        let mut old = OldValue::new(value);
        let mut sort_keys = SortKeys::new();
        for (step, number) in steps {
            root.apply(step, &mut old, &mut sort_keys, parser)
                .map_err(|reason| Rejected { reason, step: Some(number) })?;
        }
        let mut new = String::with_capacity(value.len());
        root.write(&mut new);
        self.check_size(new.len())?;
        Ok(new)
    }

    fn check_size(&self, size: usize) -> Result<(), RejectionReason> {
        if size <= self.size_max { Ok(()) } else { Err(RejectionReason::TooLarge) }
    }
}

fn members_in_order<'a>(object: &'a str, parser: &mut Parser) -> Option<Vec<(String, &'a str)>> {
    let mut members: Vec<_> = parser.members(object)?.into_iter().collect();
    // They are slices of the one text.
    members.sort_unstable_by_key(|(_, text)| text.as_ptr());
    Some(members)
}

impl Merge {
    fn parse(object: &str, depth: usize, parser: &mut Parser) -> Result<Self, &'static str> {
        if DEPTH_MAX < depth {
            return Err("a merge patch is at most 16 objects deep");
        }
        let members = members_in_order(object, parser)
            .ok_or(r#"a merge patch is a JSON object, such as {"state":"paid"}"#)?;
        let mut change = |text: &str| match text {
            "null" => Ok(Change::Remove),
            _ if text.starts_with('{') => Self::parse(text, depth + 1, parser).map(Change::Merge),
            _ => Ok(Change::Set(text.to_owned())),
        };
        members
            .into_iter()
            .map(|(name, text)| Ok((name, change(text)?)))
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

impl<'a> Node<'a> {
    fn as_object(&mut self, parser: &mut Parser) -> Option<&mut Object<'a>> {
        if let Self::Text(Cow::Borrowed(text)) = *self {
            *self = Self::Object(Object::parse(text, parser)?);
        }
        if let Self::Object(object) = self { Some(object) } else { None }
    }

    /// `null` counts as the empty array.
    fn as_array(&mut self, parser: &mut Parser) -> Result<&mut Array<'a>, RejectionReason> {
        if let Self::Text(Cow::Borrowed(text)) = *self {
            let elements = if text == "null" { Some(Vec::new()) } else { parser.elements(text) };
            *self = Self::Array(Array::new(elements.ok_or(RejectionReason::NotArray)?));
        }
        if let Self::Array(array) = self { Ok(array) } else { Err(RejectionReason::NotArray) }
    }

    fn as_number(&self, parser: &mut Parser) -> Result<Number, RejectionReason> {
        let Self::Text(text) = self else { return Err(RejectionReason::NotNumber) };
        parser.number(text).ok_or(RejectionReason::NotNumber)
    }
}

impl<'a> Object<'a> {
    fn parse(text: &'a str, parser: &mut Parser) -> Option<Self> {
        let mut object = Self::default();
        for (name, text) in members_in_order(text, parser)? {
            object.member(name, text);
        }
        Some(object)
    }

    /// A member, which is `missing` if there was none.
    fn member(&mut self, name: String, missing: &'a str) -> &mut Node<'a> {
        self.next += 1;
        &mut self.members.entry(name).or_insert((self.next, Node::Text(missing.into()))).1
    }

    fn field(
        &mut self,
        field: &Field,
        missing: &'a str,
        parser: &mut Parser,
    ) -> Result<&mut Node<'a>, RejectionReason> {
        let (last, parents) = field.0.split_last().expect("a field has a name");
        let parent = parents
            .iter()
            .try_fold(self, |object, name| object.member(name.clone(), "{}").as_object(parser));
        Ok(parent.ok_or(RejectionReason::NotObject)?.member(last.clone(), missing))
    }

    fn apply(
        &mut self,
        step: &'a Step,
        old: &mut OldValue<'a>,
        sort_keys: &mut SortKeys<'a>,
        parser: &mut Parser,
    ) -> Result<(), RejectionReason> {
        let elements = |text, parser: &mut Parser| parser.elements(text).expect("it was checked");
        match step {
            Step::IfEqual(field, wanted) if !old.has(field, wanted, parser) => {
                return Err(RejectionReason::ConditionFailed);
            }
            Step::IfNotEqual(field, unwanted) if old.has(field, unwanted, parser) => {
                return Err(RejectionReason::ConditionFailed);
            }
            Step::Merge(merge) | Step::Initial(merge) => self.merge(merge, parser)?,
            Step::Append(field, text) => self.array(field, parser)?.append(elements(text, parser)),
            Step::Include(field, text) => {
                self.array(field, parser)?.include(elements(text, parser), parser);
            }
            Step::Remove(field, text) => {
                self.array(field, parser)?.remove(&elements(text, parser), parser);
            }
            Step::Add(field, amount) => {
                let node = self.field(field, "0", parser)?;
                let sum = node.as_number(parser)?.plus(amount).ok_or(RejectionReason::Overflow)?;
                *node = Node::Text(sum.into());
            }
            Step::Min(field, least) if self.compare(field, least, sort_keys, parser)?.is_lt() => {
                return Err(RejectionReason::BelowMinimum);
            }
            Step::Max(field, most) if self.compare(field, most, sort_keys, parser)?.is_gt() => {
                return Err(RejectionReason::AboveMaximum);
            }
            Step::Min(..)
            | Step::Max(..)
            | Step::Exists
            | Step::IfEqual(..)
            | Step::IfNotEqual(..)
            | Step::InitialTtl => {}
        }
        Ok(())
    }

    fn array(
        &mut self,
        field: &Field,
        parser: &mut Parser,
    ) -> Result<&mut Array<'a>, RejectionReason> {
        self.field(field, "[]", parser)?.as_array(parser)
    }

    /// Compares the number in a field with a bound.
    fn compare(
        &mut self,
        field: &'a Field,
        bound: &Number,
        sort_keys: &mut SortKeys<'a>,
        parser: &mut Parser,
    ) -> Result<Ordering, RejectionReason> {
        let sort_key = match sort_keys.entry(field.0.as_slice()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let number = self.field(field, "null", parser)?.as_number(parser)?;
                new.insert(number.sort_key(usize::MAX))
            }
        };
        Ok(sort_key.as_slice().cmp(bound.sort_key(usize::MAX).as_slice()))
    }

    fn merge(&mut self, merge: &'a Merge, parser: &mut Parser) -> Result<(), RejectionReason> {
        for (name, change) in &merge.0 {
            match change {
                Change::Remove => _ = self.members.remove(name),
                Change::Set(text) => *self.member(name.clone(), text) = Node::Text(text.into()),
                Change::Merge(inner) => {
                    let node = self.member(name.clone(), "{}");
                    if matches!(node, Node::Array(_))
                        || matches!(node, Node::Text(text) if !text.starts_with('{'))
                    {
                        *node = Node::Object(Self::default());
                    }
                    // A name with half of a surrogate pair shows only now.
                    node.as_object(parser).ok_or(RejectionReason::NotJson)?.merge(inner, parser)?;
                }
            }
        }
        Ok(())
    }

    fn write(&self, out: &mut String) {
        let mut members: Vec<_> = self.members.iter().collect();
        members.sort_unstable_by_key(|(_, (rank, _))| *rank);
        out.push('{');
        for (at, (name, (_, node))) in members.into_iter().enumerate() {
            out.extend((at > 0).then_some(','));
            out.push_str(&serde_json::to_string(name).expect("a string"));
            out.push(':');
            match node {
                Node::Text(text) => out.push_str(text),
                Node::Object(object) => object.write(out),
                Node::Array(array) => array.write(out),
            }
        }
        out.push('}');
    }
}
