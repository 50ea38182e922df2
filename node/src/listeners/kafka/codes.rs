//! Which of Kafka's error codes a client is told.
//!
//! Invariants:
//!
//! - A state that may pass gets a code that clients retry *for that request*. Each request has its own
//!   few, and clients pass any other code on to the application, even one that Kafka calls retriable.

use starling_wire::{ErrorCode, ErrorKind, WireError};

use super::messages::Code;

/// What a producer is told about an error.
pub(super) fn code_of(error: &WireError) -> Code {
    match error.code {
        ErrorCode::KeyspaceUnknown | ErrorCode::KeyspaceDropped => Code::UnknownTopicOrPartition,
        ErrorCode::NotHome
        | ErrorCode::Incomplete
        | ErrorCode::NotReady
        | ErrorCode::WrongEpoch
        | ErrorCode::SubscriptionsMax => Code::NotLeaderOrFollower,
        ErrorCode::Unavailable => Code::NotEnoughReplicas,
        ErrorCode::Overloaded | ErrorCode::Timeout | ErrorCode::ReadTimeout | ErrorCode::Failed => {
            Code::RequestTimedOut
        }
        ErrorCode::KeyEmpty | ErrorCode::KeyTooLarge => Code::InvalidRecord,
        ErrorCode::OutOfBounds if error.message.as_str() == starling_event::ParseDueError::TEXT => {
            Code::InvalidRecord
        }
        ErrorCode::PayloadTooLarge => Code::MessageTooLarge,
        ErrorCode::ConditionalOnly => Code::PolicyViolation,
        ErrorCode::KeyspaceNameInvalid => Code::InvalidTopic,
        ErrorCode::Forbidden => Code::TopicAuthorizationFailed,
        ErrorCode::KeyspaceExists => Code::TopicAlreadyExists,
        ErrorCode::KeyspaceSettingsInvalid => Code::InvalidConfig,
        ErrorCode::DiskFull
        | ErrorCode::StoragePoisoned
        | ErrorCode::Damaged
        | ErrorCode::ClockSkew => Code::StorageError,
        ErrorCode::Gap => Code::OffsetOutOfRange,
        ErrorCode::LevelTooLarge
        | ErrorCode::LevelNotForReads
        | ErrorCode::Malformed
        | ErrorCode::OutOfBounds => Code::InvalidRequest,
    }
}

/// What a tool is told about an error in changing a topic.
pub(super) fn admin_code_of(error: &WireError) -> Code {
    // A retry would be refused if the change has happened.
    if error.kind() == ErrorKind::Unknown {
        Code::RequestTimedOut
    } else {
        code_of(error).for_admin()
    }
}

impl Code {
    /// `retried`, if this stands for a state that may pass.
    fn or_retry(self, retried: Self) -> Self {
        match self {
            Self::NotLeaderOrFollower
            | Self::NotController
            | Self::NotEnoughReplicas
            | Self::RequestTimedOut
            | Self::StorageError => retried,
            _ => self,
        }
    }

    /// For requests about a partition's log. Java's consumer throws if a fetch has timed out.
    pub(super) fn for_log(self) -> Self {
        self.or_retry(Self::NotLeaderOrFollower)
    }

    /// For requests that create, alter or delete topics.
    pub(super) fn for_admin(self) -> Self {
        self.or_retry(Self::NotController)
    }

    /// For requests about a group's offsets.
    pub(super) fn for_commits(self) -> Self {
        self.or_retry(Self::CoordinatorLoadInProgress)
    }

    /// For a topic in the metadata.
    pub(super) fn for_metadata(self) -> Self {
        self.or_retry(Self::LeaderNotAvailable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_transient_states_are_retried() {
        let told = |code| {
            let error = WireError::new(code, "");
            let code = code_of(&error);
            [code.for_log(), code.for_commits(), code.for_metadata(), admin_code_of(&error)]
                .map(|it| it as i16)
        };
        for code in [ErrorCode::NotReady, ErrorCode::Overloaded, ErrorCode::Unavailable] {
            assert_eq!(told(code), [6, 14, 5, 41], "{code:?}");
        }
        assert_eq!(told(ErrorCode::Timeout), [6, 14, 5, 7]);
        assert_eq!(told(ErrorCode::Forbidden), [29; 4]);
    }
}
