//! [`Patch`]: what an update does to a value. Members keep their order, and new ones come last.
//!
//! Invariant: however many steps name a part of the value, that part is parsed once for each object
//! around it, and once for itself.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use serde_json::value::RawValue;
use starling_event::{Operator, Rejected, RejectionReason, UPDATE_STEPS_MAX};

use super::array::Array;
use super::conditions::OldValue;
use super::field::members;
use super::identity::Identity;
use super::{DEPTH_MAX, Field, Number, text};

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
    IfEqual(Field, Identity),
    IfNotEqual(Field, Identity),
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
        const MALFORMED: &str = "the update is malformed";
        let (size_max, steps): (usize, Vec<(usize, String, String)>) =
            serde_json::from_slice(bytes).map_err(|_| MALFORMED)?;
        if UPDATE_STEPS_MAX < steps.len() {
            return Err("an update has at most 128 steps");
        }
        let step = |(operator, field, operand): &(usize, String, String)| {
            let number =
                || Number::parse(operand).ok_or("expected a JSON number, such as 1, -2 or 0.5");
            let merge = || Merge::parse(operand.trim_start_matches('\u{feff}'), 1);
            let identity = || {
                let json = serde_json::from_str::<&RawValue>(operand);
                let json = json.map_err(|_| r#"expected a JSON value, such as 7 or "placed""#);
                json.map(|json| Identity::of(json.get(), &mut 0))
            };
            let array = || {
                let expected = r#"expected a JSON array of elements, such as ["red"]"#;
                Array::parse(operand).map(|_| operand.clone()).ok_or(expected)
            };
            Ok(match Operator::ALL.get(*operator).ok_or(MALFORMED)? {
                Operator::Merge => Step::Merge(merge()?),
                Operator::Add => Step::Add(field.parse()?, number()?),
                Operator::Min => Step::Min(field.parse()?, number()?),
                Operator::Max => Step::Max(field.parse()?, number()?),
                Operator::Exists => Step::Exists,
                Operator::IfEqual => Step::IfEqual(field.parse()?, identity()?),
                Operator::IfNotEqual => Step::IfNotEqual(field.parse()?, identity()?),
                Operator::Append => Step::Append(field.parse()?, array()?),
                Operator::Include => Step::Include(field.parse()?, array()?),
                Operator::Remove => Step::Remove(field.parse()?, array()?),
                Operator::Initial => Step::Initial(merge()?),
                Operator::InitialTtl => Step::InitialTtl,
            })
        };
        Ok(Self { steps: steps.iter().map(step).collect::<Result<_, &str>>()?, size_max })
    }

    /// Whether the update's time to live is only for a key that has no value.
    pub(crate) fn has_initial_ttl(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::InitialTtl))
    }

    /// The new value. A key without one has the empty object. Adds the bytes that it parses to
    /// `parsed`, also if the patch is rejected.
    pub(crate) fn apply(
        &self,
        value: Option<&[u8]>,
        parsed: &mut usize,
    ) -> Result<String, Rejected> {
        if value.is_none() && self.steps.iter().any(|step| matches!(step, Step::Exists)) {
            return Err(RejectionReason::NoValue.into());
        }
        let is_new = value.is_none();
        let value = value.unwrap_or(b"{}");
        self.check_size(value.len())?;
        let value = text(value).ok_or(RejectionReason::NotJson)?;
        *parsed += value.len();
        let mut root =
            Object::parse(value).ok_or_else(|| match serde_json::from_str::<&RawValue>(value) {
                Ok(_) => RejectionReason::NotObject,
                Err(_) => RejectionReason::NotJson,
            })?;
        let mut steps: Vec<_> = self.steps.iter().zip(0..).collect();
        steps.retain(|(step, _)| is_new || !matches!(step, Step::Initial(_)));
        steps.sort_by_key(|(step, _)| step.stage());
        let mut old = OldValue::new(value);
        let mut sort_keys = SortKeys::new();
        for (step, number) in steps {
            root.apply(step, &mut old, &mut sort_keys, parsed)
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

fn members_in_order(object: &str) -> Option<Vec<(String, &str)>> {
    let mut members: Vec<_> =
        members(object)?.into_iter().map(|(name, it)| (name, it.get())).collect();
    // They are slices of the one text.
    members.sort_unstable_by_key(|(_, text)| text.as_ptr());
    Some(members)
}

impl Merge {
    fn parse(object: &str, depth: usize) -> Result<Self, &'static str> {
        if DEPTH_MAX < depth {
            return Err("a merge patch is at most 16 objects deep");
        }
        let change = |text: &str| match text {
            "null" => Ok(Change::Remove),
            _ if text.starts_with('{') => Self::parse(text, depth + 1).map(Change::Merge),
            _ => Ok(Change::Set(text.to_owned())),
        };
        let members = members_in_order(object)
            .ok_or(r#"a merge patch is a JSON object, such as {"state":"paid"}"#)?;
        members
            .into_iter()
            .map(|(name, text)| Ok((name, change(text)?)))
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

impl<'a> Node<'a> {
    fn as_object(&mut self, parsed: &mut usize) -> Option<&mut Object<'a>> {
        if let Self::Text(Cow::Borrowed(text)) = *self {
            *parsed += text.len();
            *self = Self::Object(Object::parse(text)?);
        }
        if let Self::Object(object) = self { Some(object) } else { None }
    }

    /// `null` counts as the empty array.
    fn as_array(&mut self, parsed: &mut usize) -> Result<&mut Array<'a>, RejectionReason> {
        if let Self::Text(Cow::Borrowed(text)) = *self {
            *parsed += text.len();
            let array = if text == "null" { Some(Array::default()) } else { Array::parse(text) };
            *self = Self::Array(array.ok_or(RejectionReason::NotArray)?);
        }
        if let Self::Array(array) = self { Ok(array) } else { Err(RejectionReason::NotArray) }
    }

    fn as_number(&self, parsed: &mut usize) -> Result<Number, RejectionReason> {
        let Self::Text(text) = self else { return Err(RejectionReason::NotNumber) };
        *parsed += text.len();
        Number::parse(text).ok_or(RejectionReason::NotNumber)
    }
}

impl<'a> Object<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let mut object = Self::default();
        for (name, text) in members_in_order(text)? {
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
        parsed: &mut usize,
    ) -> Result<&mut Node<'a>, RejectionReason> {
        let (last, parents) = field.0.split_last().expect("a field has a name");
        let parent = parents
            .iter()
            .try_fold(self, |object, name| object.member(name.clone(), "{}").as_object(parsed));
        Ok(parent.ok_or(RejectionReason::NotObject)?.member(last.clone(), missing))
    }

    fn apply(
        &mut self,
        step: &'a Step,
        old: &mut OldValue<'a>,
        sort_keys: &mut SortKeys<'a>,
        parsed: &mut usize,
    ) -> Result<(), RejectionReason> {
        let elements = |text| Array::parse(text).expect("it was checked");
        match step {
            Step::IfEqual(field, wanted) if old.identity(field, parsed) != *wanted => {
                return Err(RejectionReason::ConditionFailed);
            }
            Step::IfNotEqual(field, unwanted) if old.identity(field, parsed) == *unwanted => {
                return Err(RejectionReason::ConditionFailed);
            }
            Step::Merge(merge) | Step::Initial(merge) => self.merge(merge, parsed)?,
            Step::Append(field, text) => self.array(field, parsed)?.append(elements(text)),
            Step::Include(field, text) => {
                self.array(field, parsed)?.include(elements(text), parsed);
            }
            Step::Remove(field, text) => self.array(field, parsed)?.remove(elements(text), parsed),
            Step::Add(field, amount) => {
                let node = self.field(field, "0", parsed)?;
                let sum = node.as_number(parsed)?.plus(amount).ok_or(RejectionReason::Overflow)?;
                *node = Node::Text(sum.into());
            }
            Step::Min(field, least) if self.compare(field, least, sort_keys, parsed)?.is_lt() => {
                return Err(RejectionReason::BelowMinimum);
            }
            Step::Max(field, most) if self.compare(field, most, sort_keys, parsed)?.is_gt() => {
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
        parsed: &mut usize,
    ) -> Result<&mut Array<'a>, RejectionReason> {
        self.field(field, "[]", parsed)?.as_array(parsed)
    }

    /// Compares the number in a field with a bound.
    fn compare(
        &mut self,
        field: &'a Field,
        bound: &Number,
        sort_keys: &mut SortKeys<'a>,
        parsed: &mut usize,
    ) -> Result<Ordering, RejectionReason> {
        let sort_key = match sort_keys.entry(field.0.as_slice()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => {
                let number = self.field(field, "null", parsed)?.as_number(parsed)?;
                new.insert(number.sort_key(usize::MAX))
            }
        };
        Ok(sort_key.as_slice().cmp(bound.sort_key(usize::MAX).as_slice()))
    }

    fn merge(&mut self, merge: &'a Merge, parsed: &mut usize) -> Result<(), RejectionReason> {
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
                    node.as_object(parsed).ok_or(RejectionReason::NotJson)?.merge(inner, parsed)?;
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
            out.extend((0 < at).then_some(','));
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
