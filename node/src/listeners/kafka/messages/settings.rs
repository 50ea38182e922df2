//! The messages for the settings of topics and brokers.

use super::{Code, TopicSetting};
use crate::listeners::kafka::protocol::{Malformed, Reader, Wire, Writer, is_in, messages};

messages! {
    DescribeConfigsRequest {
        resources: Vec<ConfigResource>,
        with_synonyms: bool,
        with_documentation: bool [3..],
    }
    ConfigResource {
        kind: i8,
        name: String,
        settings: Option<Vec<String>>,
    }
    DescribeConfigsResponse {
        throttle_ms: i32,
        resources: Vec<DescribedResource>,
    }
    DescribedResource {
        error: Code,
        message: Option<String>,
        kind: i8,
        name: String,
        settings: Vec<DescribedSetting>,
    }
    DescribedSetting {
        name: String,
        value: Option<String>,
        is_read_only: bool,
        source: i8,
        is_secret: bool,
        synonyms: Vec<Synonym>,
        kind: i8 [3..],
        documentation: Option<String> [3..],
    }
    Synonym {
        name: String,
        value: Option<String>,
        source: i8,
    }

    AlterConfigsRequest {
        resources: Vec<ReplacedResource>,
        only_checks: bool,
    }
    ReplacedResource {
        kind: i8,
        name: String,
        settings: Vec<TopicSetting>,
    }
    IncrementalAlterConfigsRequest {
        resources: Vec<ChangedResource>,
        only_checks: bool,
    }
    ChangedResource {
        kind: i8,
        name: String,
        changes: Vec<SettingChange>,
    }
    SettingChange {
        name: String,
        operation: i8,
        value: Option<String>,
    }
    /// The answer to both.
    AlterConfigsResponse {
        throttle_ms: i32,
        resources: Vec<AlteredResource>,
    }
    AlteredResource {
        error: Code,
        message: Option<String>,
        kind: i8,
        name: String,
    }
}
