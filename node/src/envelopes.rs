//! The names of topics that show a keyspace's log in Debezium's envelopes. Consumer groups commit
//! offsets under them, so rights, metrics and the command line know them too.

/// Follows the name of the keyspace.
pub const SUFFIX: &str = starling_core::keyspaces::settings::ENVELOPES_SUFFIX;

/// The keyspace that a topic of envelopes shows, unless a keyspace has the topic's own name.
pub fn keyspace_of(topic: &str) -> Option<&str> {
    topic.strip_suffix(SUFFIX)
}
