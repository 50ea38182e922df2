//! [`TopicId`]: how later versions of Kafka's protocol name a topic.
//!
//! Invariants:
//!
//! - An id is made of that of the keyspace. So all nodes agree on it, and a keyspace that is dropped
//!   and created again has another.

use starling_event::KeyspaceId;

use super::Kafka;
use super::messages::{Code, ProduceByIdResponse, ProduceRequest, ProduceResponse, ProducedById};
use super::protocol::{Malformed, Reader, Wire, Writer};
use crate::envelopes;

/// The first half of the id of a keyspace's own topic, and of those with its envelopes.
const OWN: i64 = i64::from_be_bytes(*b"starling");
const ENVELOPES: i64 = i64::from_be_bytes(*b"debezium");
const TYPED: i64 = i64::from_be_bytes(*b"typedrow");
/// The first version of producers' requests that has ids.
pub(super) const PRODUCE_BY_ID: i16 = 13;

/// The id of a topic. The default stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TopicId {
    form: i64,
    keyspace: u64,
}

impl TopicId {
    pub(super) fn is_given(self) -> bool {
        self != Self::default()
    }
}

impl Wire for TopicId {
    fn read(reader: &mut Reader, version: i16) -> Result<Self, Malformed> {
        let form = i64::read(reader, version)?;
        Ok(Self { form, keyspace: i64::read(reader, version)?.cast_unsigned() })
    }

    fn write(&self, writer: &mut Writer, version: i16) {
        self.form.write(writer, version);
        self.keyspace.cast_signed().write(writer, version);
    }
}

impl Kafka {
    /// The id of a topic; none if there is no such topic.
    pub(super) fn topic_id(&self, topic: &str) -> TopicId {
        let form = match self.table_of(topic) {
            Some(_) if topic.ends_with(envelopes::TYPED_SUFFIX) => TYPED,
            Some(_) => ENVELOPES,
            None => OWN,
        };
        self.id_of(topic).map_or_default(|keyspace| TopicId { form, keyspace })
    }

    /// The name of the topic that a request means, which has either a name or an id.
    pub(super) fn topic_name(&self, name: &str, id: TopicId) -> Result<String, Code> {
        if !id.is_given() {
            return Ok(name.to_owned());
        }
        let snapshot = self.handle.snapshot();
        let Some(keyspace) = snapshot.keyspaces.get_id(KeyspaceId(id.keyspace)) else {
            let is_known = snapshot.knows_all_keyspaces;
            return Err(if is_known { Code::UnknownTopicId } else { Code::NotLeaderOrFollower });
        };
        let suffix = match id.form {
            ENVELOPES => envelopes::SUFFIX,
            TYPED => envelopes::TYPED_SUFFIX,
            _ => "",
        };
        let name = format!("{}{suffix}", keyspace.settings.name.0);
        if self.topic_id(&name) == id { Ok(name) } else { Err(Code::UnknownTopicId) }
    }
}

/// Gives the topics of a producer's request their names. Returns what gives the answer their ids.
pub(super) fn name_topics(
    kafka: &Kafka,
    request: &mut ProduceRequest,
) -> impl FnOnce(ProduceResponse) -> ProduceByIdResponse + use<> {
    let mut asked = Vec::with_capacity(request.topics.len());
    for topic in &mut request.topics {
        let name = kafka.topic_name("", topic.id);
        asked.push((topic.id, name.as_ref().err().copied()));
        // No keyspace has the empty name, so nothing is written.
        topic.name = name.unwrap_or_default();
    }
    move |response| {
        let mut topics = Vec::with_capacity(asked.len());
        for (mut topic, (id, unknown)) in response.topics.into_iter().zip(asked) {
            topic.partitions.iter_mut().for_each(|it| it.error = unknown.unwrap_or(it.error));
            topics.push(ProducedById { id, partitions: topic.partitions });
        }
        ProduceByIdResponse { topics, throttle_ms: response.throttle_ms }
    }
}
