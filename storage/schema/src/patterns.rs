//! What a regular expression in a schema may use, and what matching it costs.
//!
//! Most patterns run in linear time. Those with lookarounds, which Zod and Pydantic write, need some
//! backtracking, and get a small fixed amount of it. Backreferences are refused.

use fancy_regex::{Assertion, Expr};
use jsonschema::{FancyRegex, PatternOptions};

/// How often one match may backtrack.
const BACKTRACKS_MAX: usize = 200;
/// The most bytes of one compiled pattern, and of its cache.
const COMPILED_SIZE_MAX: usize = 256 << 10;
/// The least cost of a match with lookarounds at fixed places, in steps.
const LOOKAROUND_STEPS: u64 = 128;
/// The cost of all the backtracking that one match may do.
const BACKTRACKING_STEPS: u64 = 3 * BACKTRACKS_MAX as u64;

pub(crate) fn options() -> PatternOptions<FancyRegex> {
    PatternOptions::fancy_regex()
        .backtrack_limit(BACKTRACKS_MAX)
        .size_limit(COMPILED_SIZE_MAX)
        .dfa_size_limit(COMPILED_SIZE_MAX)
}

/// The cost of matching a pattern, in the steps of [`crate::work`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct PatternCost {
    /// How many characters of the pattern may be compared with one byte of the text.
    width: u64,
    lookarounds: Lookarounds,
}

/// How often the lookarounds of a pattern may be tried in one match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lookarounds {
    Never,
    /// Each is at a fixed place, as at the start of `^(?=.*\d).{8,}$`.
    Once,
    AtAnyByte,
}

impl PatternCost {
    pub(crate) fn of(pattern: &str) -> Result<Self, String> {
        let shown = &pattern[..pattern.floor_char_boundary(100)];
        let tree = Expr::parse_tree(pattern)
            .map_err(|error| format!("the pattern {shown:?} is invalid: {error}"))?;
        let mut scan =
            Scan { is_ambiguous: !is_anchored(&tree.expr), lookarounds: Lookarounds::Never };
        let width = scan.width(&tree.expr).ok_or_else(|| {
            format!("the pattern {shown:?} needs unbounded backtracking, as backreferences do")
        })?;
        Ok(Self { width: width.max(1), lookarounds: scan.lookarounds })
    }

    /// The steps for a text of this many bytes.
    pub(crate) fn steps(self, size: usize) -> u64 {
        let comparisons = self.width.saturating_mul(size as u64);
        let overhead = match self.lookarounds {
            Lookarounds::Never => 4,
            Lookarounds::Once => LOOKAROUND_STEPS,
            // A lookaround may start at every byte and read to the end, so the cost is quadratic.
            Lookarounds::AtAnyByte => BACKTRACKING_STEPS + (size as u64).saturating_pow(2) / 4,
        };
        overhead.saturating_add(comparisons / 2)
    }
}

fn is_anchored(expr: &Expr) -> bool {
    match expr {
        Expr::Assertion(assertion) => *assertion == Assertion::StartText,
        Expr::Concat(parts) => parts.first().is_some_and(is_anchored),
        Expr::Alt(choices) => choices.iter().all(is_anchored),
        Expr::Group(inner) => is_anchored(inner),
        _ => false,
    }
}

/// The number of characters that an expression matches, if that is always the same.
fn fixed_length(expr: &Expr) -> Option<usize> {
    match expr {
        Expr::Empty | Expr::Assertion(_) | Expr::LookAround(..) => Some(0),
        Expr::Any { .. } | Expr::Literal { .. } | Expr::Delegate { .. } => Some(1),
        Expr::Concat(parts) => {
            parts.iter().try_fold(0_usize, |sum, it| sum.checked_add(fixed_length(it)?))
        }
        Expr::Alt(choices) => {
            let mut lengths = choices.iter().map(fixed_length);
            lengths.next()?.filter(|first| lengths.all(|other| other == Some(*first)))
        }
        Expr::Group(inner) => fixed_length(inner),
        Expr::Repeat { child, lo, hi, .. } if lo == hi => fixed_length(child)?.checked_mul(*lo),
        _ => None,
    }
}

/// A pass over a pattern from left to right.
struct Scan {
    /// Whether the pattern so far matches texts of different lengths. Until it does, each byte of the
    /// text meets only a fixed place in the pattern, which is as good as free.
    is_ambiguous: bool,
    lookarounds: Lookarounds,
}

impl Scan {
    /// The number of characters that follow the first ambiguity, with repetitions written out. `None`
    /// if the expression is not allowed.
    fn width(&mut self, expr: &Expr) -> Option<u64> {
        match expr {
            Expr::Empty | Expr::Assertion(_) => Some(0),
            Expr::Any { .. } | Expr::Literal { .. } | Expr::Delegate { .. } => {
                Some(self.is_ambiguous.into())
            }
            Expr::Concat(parts) | Expr::Alt(parts) => {
                let add = |sum: u64, part| Some(sum.saturating_add(self.width(part)?));
                let width = parts.iter().try_fold(0, add);
                self.is_ambiguous |= fixed_length(expr).is_none();
                width
            }
            Expr::Group(inner) => self.width(inner),
            Expr::LookAround(inner, _) => {
                let was_ambiguous = self.is_ambiguous;
                let tries = if was_ambiguous { Lookarounds::AtAnyByte } else { Lookarounds::Once };
                self.lookarounds = self.lookarounds.max(tries);
                let width = self.width(inner);
                // A lookaround consumes nothing.
                self.is_ambiguous = was_ambiguous;
                width
            }
            &Expr::Repeat { ref child, lo, hi, .. } => {
                // A first repetition of one character, as in `^.{1,500}$`, is at one place at a time.
                let is_first = !self.is_ambiguous
                    && matches!(
                        **child,
                        Expr::Any { .. } | Expr::Literal { .. } | Expr::Delegate { .. }
                    );
                self.is_ambiguous |= fixed_length(expr).is_none();
                let copies = if is_first {
                    1
                } else if hi == usize::MAX {
                    lo.max(1)
                } else {
                    hi
                };
                Some(self.width(child)?.saturating_mul(copies as u64))
            }
            _ => None,
        }
    }
}
