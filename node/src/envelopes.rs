//! The names of topics that show a keyspace's log in Debezium's envelopes. Consumer groups commit
//! offsets under them, so rights, metrics and the command line know them too.

/// Follows the name of the keyspace, for envelopes without schemas.
pub const SUFFIX: &str = starling_core::keyspaces::settings::ENVELOPES_SUFFIX;
/// The same for envelopes with schemas. Unlike [`SUFFIX`] it is not reserved: the name of a new
/// keyspace may end with it.
pub const TYPED_SUFFIX: &str = ".typed";

/// The keyspace that a topic of envelopes shows, unless a keyspace has the topic's own name.
pub fn keyspace_of(topic: &str) -> Option<&str> {
    topic.strip_suffix(SUFFIX).or_else(|| topic.strip_suffix(TYPED_SUFFIX))
}

/// The keyspace whose rights apply to a topic. `exists` tells whether a keyspace has a name.
pub(crate) fn rights_from(topic: &str, exists: impl Fn(&str) -> bool) -> &str {
    let typed = || topic.strip_suffix(TYPED_SUFFIX).filter(|it| exists(it) && !exists(topic));
    topic.strip_suffix(SUFFIX).or_else(typed).unwrap_or(topic)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keyspace_whose_name_ends_with_typed_has_its_own_rights() {
        let exists = |name: &str| ["a", "b", "b.typed"].contains(&name);
        let topics = ["a", "a.debezium", "a.typed", "b.typed", "c.typed"];
        let expected = ["a", "a", "a", "b.typed", "c.typed"];
        assert_eq!(topics.map(|topic| rights_from(topic, exists)), expected);
    }
}
