//! Tests `PROTOCOL.md` against the code: messages are decoded by the document alone, which must
//! give the same fields and variants as the code's own values.

use std::collections::{BTreeMap, BTreeSet};

use starling_wire::codec::{self, bincode};
use starling_wire::{ChangesItem, KeyspaceSetting, Level, LogItem, Request, Response};

mod backup;
mod contracts;
mod counts;
mod erasing;
mod facts;
mod fields;
#[path = "../../../../scripts/releases/frozen.rs"]
mod frozen;
mod options;
mod queues;
mod retries;
mod ring;
mod samples;
mod selections;
mod standbys;
mod transactions;

use samples::Visitor;

const DOCUMENT: &str = include_str!("../../../PROTOCOL.md");

/// A type as the document defines it.
#[derive(Clone, Debug)]
enum Type {
    Named(String),
    Optional(Box<Type>),
    List(Box<Type>),
    Tuple(Vec<Type>),
}

type Fields = Vec<(String, Type)>;

#[derive(Debug)]
enum Definition {
    Record(Fields),
    /// Variants by number.
    Choice(BTreeMap<u64, (String, Fields)>),
}

/// Parses the document's notation for types.
struct Parser<'a> {
    tokens: std::iter::Peekable<std::vec::IntoIter<&'a str>>,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str) -> Self {
        let mut tokens = Vec::new();
        let mut rest = text.trim_start();
        while let Some(first) = rest.chars().next() {
            let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
            let end = if is_word(first) {
                rest.find(|c| !is_word(c)).unwrap_or(rest.len())
            } else {
                first.len_utf8()
            };
            tokens.push(&rest[..end]);
            rest = rest[end..].trim_start();
        }
        Self { tokens: tokens.into_iter().peekable() }
    }

    fn next(&mut self) -> &'a str {
        self.tokens.next().expect("the layout goes on")
    }

    fn take(&mut self, token: &str) -> bool {
        self.tokens.next_if_eq(&token).is_some()
    }

    fn expect(&mut self, token: &str) {
        assert_eq!(self.next(), token);
    }

    fn definition(&mut self) -> Definition {
        let is_choice = |token: &&str| token.starts_with(|c: char| c.is_ascii_digit());
        if !self.tokens.peek().is_some_and(is_choice) {
            return Definition::Record(self.fields());
        }
        let mut variants = BTreeMap::new();
        loop {
            let number = self.next().parse().expect("a variant's number");
            let name = self.next().to_owned();
            let fields = if self.take("(") { self.fields() } else { Vec::new() };
            if !fields.is_empty() {
                self.expect(")");
            }
            assert!(variants.insert(number, (name, fields)).is_none(), "{number} is there twice");
            if !self.take("|") {
                return Definition::Choice(variants);
            }
        }
    }

    fn fields(&mut self) -> Fields {
        let mut fields = Vec::new();
        loop {
            let mut ahead = self.tokens.clone();
            let is_named = ahead.nth(1) == Some(":");
            let name = if is_named { self.next() } else { "" };
            if is_named {
                self.expect(":");
            }
            fields.push((name.to_owned(), self.type_of()));
            if !self.take(",") {
                return fields;
            }
        }
    }

    fn type_of(&mut self) -> Type {
        let found = match self.next() {
            "[" => {
                let element = self.type_of();
                self.expect("]");
                Type::List(Box::new(element))
            }
            "(" => {
                let mut elements = vec![self.type_of()];
                while self.take(",") {
                    elements.push(self.type_of());
                }
                self.expect(")");
                Type::Tuple(elements)
            }
            name => Type::Named(name.to_owned()),
        };
        if self.take("?") { Type::Optional(Box::new(found)) } else { found }
    }
}

/// The types in the document, and the parts of them that were used.
struct Layout {
    definitions: BTreeMap<String, Definition>,
    errors: BTreeMap<u64, String>,
    met: BTreeSet<(String, u64)>,
}

impl Layout {
    fn of_document() -> Self {
        let (_, block) = DOCUMENT.split_once("```layout\n").expect("the document has a layout");
        let (block, _) = block.split_once("```").expect("the layout ends");
        let mut texts: Vec<(String, String)> = Vec::new();
        for line in block.lines() {
            match line.split_once(" =") {
                Some((name, rest)) if !line.starts_with([' ', '|']) => {
                    texts.push((name.to_owned(), rest.to_owned()));
                }
                _ => {
                    let (_, text) = texts.last_mut().expect("a name comes first");
                    *text = format!("{text} {line}");
                }
            }
        }
        let definition = |(name, text): (String, String)| {
            let mut parser = Parser::new(&text);
            let definition = parser.definition();
            assert!(parser.tokens.next().is_none(), "{name}: something is left over");
            (name, definition)
        };
        let definitions = texts.into_iter().map(definition).collect();
        let cells = |line: &str| -> Option<(u64, String)> {
            let mut cells = line.trim_matches('|').split('|').map(str::trim);
            let number = cells.next()?.parse().ok()?;
            let name = cells.next()?.to_owned();
            (cells.count() == 2).then_some((number, name))
        };
        let errors = DOCUMENT.lines().filter(|line| line.starts_with('|')).filter_map(cells);
        Self { definitions, errors: errors.collect(), met: BTreeSet::new() }
    }

    /// Decodes a value, and appends the names of its fields and variants to `names`.
    fn read(&mut self, wanted: &Type, bytes: &mut &[u8], names: &mut Vec<String>) {
        match wanted {
            Type::Optional(inner) => match take(bytes, 1) {
                [0] => {}
                [1] => self.read(inner, bytes, names),
                other => panic!("{other:?} is neither there nor missing"),
            },
            Type::List(inner) => {
                for _ in 0..number(bytes) {
                    self.read(inner, bytes, names);
                }
            }
            Type::Tuple(elements) => {
                for element in elements {
                    self.read(element, bytes, names);
                }
            }
            Type::Named(name) => self.read_named(name, bytes, names),
        }
    }

    fn read_named(&mut self, name: &str, bytes: &mut &[u8], names: &mut Vec<String>) {
        match name {
            "byte" => _ = take(bytes, 1),
            "bool" => assert!(take(bytes, 1)[0] <= 1),
            "number" | "signed" => _ = number(bytes),
            "stamp" => _ = take(bytes, 16),
            "text" | "bytes" => {
                let size = number(bytes);
                take(bytes, usize::try_from(size).expect("it is here"));
            }
            "ErrorCode" => names.push(self.errors[&number(bytes)].clone()),
            _ => {
                let definition = self.definitions.remove(name);
                let definition = definition.unwrap_or_else(|| panic!("{name} is not explained"));
                let fields = match &definition {
                    Definition::Record(fields) => {
                        names.push(name.to_owned());
                        fields
                    }
                    Definition::Choice(variants) => {
                        let number = number(bytes);
                        self.met.insert((name.to_owned(), number));
                        let (variant, fields) = &variants[&number];
                        names.push(variant.clone());
                        fields
                    }
                };
                for (field, wanted) in fields {
                    if !field.is_empty() {
                        names.push(field.clone());
                    }
                    self.read(wanted, bytes, names);
                }
                self.definitions.insert(name.to_owned(), definition);
            }
        }
    }
}

impl Visitor for Layout {
    /// Decodes a message by the document, and asserts that it has the fields and variants of the
    /// code's value and uses all bytes.
    fn visit<T: bincode::Encode + std::fmt::Debug>(&mut self, name: &'static str, message: &T) {
        let mut bytes = Vec::new();
        codec::encode(message, &mut bytes);
        let (mut rest, mut names) = (&bytes[..], Vec::new());
        self.read(&Type::Named(name.to_owned()), &mut rest, &mut names);
        assert_eq!(names, names_in(&format!("{message:?}")), "{message:?}");
        assert!(rest.is_empty(), "{} bytes of {message:?} are not explained", rest.len());
    }
}

fn take<'a>(bytes: &mut &'a [u8], size: usize) -> &'a [u8] {
    let (taken, rest) = bytes.split_at(size);
    *bytes = rest;
    taken
}

fn number(bytes: &mut &[u8]) -> u64 {
    let size = match take(bytes, 1)[0] {
        0xfb => 2,
        0xfc => 4,
        0xfd => 8,
        small => return small.into(),
    };
    let mut number = [0; 8];
    number[..size].copy_from_slice(take(bytes, size));
    u64::from_le_bytes(number)
}

/// The words in a value's `Debug` output, without those of its texts and of wrapper types.
fn names_in(debug: &str) -> Vec<String> {
    const WRAPPERS: [&str; 13] = [
        "Text",
        "Blob",
        "Some",
        "None",
        "WireAttributes",
        "WireStamp",
        "WireNode",
        "WireMarks",
        "Marks",
        "NodeId",
        "true",
        "false",
        "b",
    ];
    let outside = debug.split('"').step_by(2).collect::<Vec<_>>().join(" ");
    // A request is called the same.
    let outside = outside.replace("List([", "([");
    let words = outside.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let words = words.filter(|word| word.starts_with(|c: char| c.is_ascii_alphabetic()));
    words.filter(|word| !WRAPPERS.contains(word)).map(str::to_owned).collect()
}

#[test]
fn messages_are_laid_out_as_documented() {
    let mut layout = Layout::of_document();
    samples::show_all(&mut layout);
    let all = layout.definitions.iter().flat_map(|(name, definition)| {
        let variants = match definition {
            Definition::Record(_) => Vec::new(),
            Definition::Choice(variants) => variants.keys().copied().collect(),
        };
        variants.into_iter().map(|number| (name.clone(), number))
    });
    assert_eq!(all.collect::<BTreeSet<_>>(), layout.met, "variants without an example here");
}

#[test]
fn there_are_no_more_variants_than_documented() {
    let layout = Layout::of_document();
    let next = |name: &str| match &layout.definitions[name] {
        Definition::Choice(variants) => u8::try_from(variants.len()).unwrap(),
        Definition::Record(_) => panic!("{name} has no variants"),
    };
    let refused = [
        codec::decode::<Request>(&[next("Request")]).unwrap_err(),
        codec::decode::<Response>(&[next("Response")]).unwrap_err(),
        codec::decode::<ChangesItem>(&[next("ChangesItem")]).unwrap_err(),
        codec::decode::<LogItem>(&[next("LogItem")]).unwrap_err(),
        codec::decode::<Level>(&[next("Level")]).unwrap_err(),
        codec::decode::<KeyspaceSetting>(&[next("KeyspaceSetting")]).unwrap_err(),
    ];
    for error in refused {
        assert!(error.to_string().contains("UnexpectedVariant"), "{error}");
    }
}

impl Visitor for Vec<(&str, Vec<u8>)> {
    fn visit<T: bincode::Encode>(&mut self, name: &'static str, message: &T) {
        let mut bytes = Vec::new();
        codec::encode(message, &mut bytes);
        self.push((name, bytes));
    }
}

#[test]
fn messages_are_sent_as_every_release_sent_them() {
    let mut encoded = Vec::new();
    samples::show_all(&mut encoded);
    samples::show_codes(&mut encoded);
    frozen::check("client", &encoded);
}
