//! The messages for the sizes of logs.

use super::Code;
use crate::listeners::kafka::protocol::{Malformed, Reader, Wire, Writer, is_in, messages};

messages! {
    DescribeLogDirsRequest {
        /// `None`: all.
        topics: Option<Vec<LogDirWanted>>,
    }
    LogDirWanted {
        name: String,
        partitions: Vec<i32>,
    }
    DescribeLogDirsResponse {
        throttle_ms: i32,
        error: Code [3..],
        dirs: Vec<LogDir>,
    }
    LogDir {
        error: Code,
        name: String,
        topics: Vec<LogDirTopic>,
        total_bytes: i64 [4..],
        usable_bytes: i64 [4..],
        is_cordoned: bool [5..],
    }
    LogDirTopic {
        name: String,
        partitions: Vec<LogDirPartition>,
    }
    LogDirPartition {
        partition: i32,
        bytes: i64,
        lag: i64,
        is_future: bool,
    }
}
