//! The hash by which a repeated update is compared with the first one under its id.

use starling_event::Operator;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::Parser;
use super::identity::Identity;

/// The hash of an update's steps and attributes. The steps must be those of a valid
/// [`Patch`](super::Patch). Their order does not count, and neither does that of the members of a
/// merge patch, because programs take both from hash maps. DO NOT CHANGE: it is stored.
pub fn patch_hash(steps: &[(Operator, &str, &str)], attributes: &[u8]) -> u64 {
    let hashes = steps.iter().map(|&(operator, field, operand)| {
        let operand = match operator {
            Operator::Merge | Operator::Initial => {
                merge_hash(operand.trim_start_matches('\u{feff}'))
            }
            Operator::IfEqual
            | Operator::IfNotEqual
            | Operator::Append
            | Operator::Include
            | Operator::Remove => {
                xxh3_64(&Identity::of(operand.trim(), &mut Parser::default()).0.to_le_bytes())
            }
            Operator::Add
            | Operator::Min
            | Operator::Max
            | Operator::Exists
            | Operator::InitialTtl => xxh3_64(operand.as_bytes()),
        };
        xxh3_64_with_seed(field.as_bytes(), operand.wrapping_add(operator as u64))
    });
    xxh3_64_with_seed(attributes, hashes.fold(0, u64::wrapping_add))
}

fn merge_hash(text: &str) -> u64 {
    let Some(object) = Parser::default().members(text) else { return xxh3_64(text.as_bytes()) };
    let hashes =
        object.iter().map(|(name, value)| xxh3_64_with_seed(name.as_bytes(), merge_hash(value)));
    hashes.fold(0, u64::wrapping_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_an_update_does_counts() {
        let merge = |text| patch_hash(&[(Operator::Merge, "", text)], b"");
        let nested = merge(r#"{"a":1,"b":{"c":2,"d":3}}"#);
        assert_eq!(nested, merge(r#" {"b": {"d": 3, "c": 2}, "a": 1}"#));
        assert_ne!(nested, merge(r#"{"a":1,"b":{"c":3,"d":2}}"#));
        let [one, other] = [(Operator::Add, "a", "-30"), (Operator::Min, "a", "0")];
        let both = patch_hash(&[one, other], b"");
        assert_eq!(both, patch_hash(&[other, one], b""));
        assert_ne!(both, patch_hash(&[(Operator::Add, "a", "30"), other], b""));
        assert_ne!(both, patch_hash(&[one, other], b"ttl"));
    }
}
