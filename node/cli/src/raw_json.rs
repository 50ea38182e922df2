//! Reads JSON without building a tree, so fields keep their order and numbers every digit.

use std::fmt::{self, Write as _};

use serde::de::{Deserializer as _, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// Visits the fields of an object, or the elements of an array under their indexes.
/// Returns `false` for other values, and after stopping at malformed JSON or at a name with half a
/// character.
pub(crate) fn for_each_child<'a>(json: &'a str, visit: impl FnMut(&str, &'a str)) -> bool {
    struct Children<F>(F);
    impl<'a, F: FnMut(&str, &'a str)> Visitor<'a> for Children<F> {
        type Value = ();

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object or an array")
        }

        fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<(), A::Error> {
            while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
                self.0(&name, value.get());
            }
            Ok(())
        }

        fn visit_seq<A: SeqAccess<'a>>(mut self, mut list: A) -> Result<(), A::Error> {
            let (mut name, mut index) = (String::new(), 0_usize);
            while let Some(value) = list.next_element::<&RawValue>()? {
                name.clear();
                // Writing to a String does not fail.
                let _ = write!(name, "{index}");
                self.0(&name, value.get());
                index += 1;
            }
            Ok(())
        }
    }
    let mut parser = serde_json::Deserializer::from_str(json);
    json.starts_with(['{', '['])
        && parser.deserialize_any(Children(visit)).is_ok()
        && parser.end().is_ok()
}
