//! The messages for the header of requests, versions and logins.

use bytes::Bytes;

use super::Code;
use crate::listeners::kafka::protocol::{Malformed, Reader, Wire, Writer, is_in, messages};

messages! {
    /// Precedes every request. The client's name never has a compact length: it is read apart.
    RequestHeader {
        api: i16,
        version: i16,
        correlation: i32,
    }

    ApiVersionsRequest {
        software: String [3..],
        software_version: String [3..],
        /// Where the client believes that it has connected to, if it knows.
        cluster: Option<String> [5..],
        broker: i32 [5..],
    }
    ApiVersionsResponse {
        error: Code,
        apis: Vec<ApiVersion>,
        throttle_ms: i32 [1..],
    }
    ApiVersion {
        key: i16,
        first: i16,
        last: i16,
    }

    SaslHandshakeRequest {
        mechanism: String,
    }
    SaslHandshakeResponse {
        error: Code,
        mechanisms: Vec<String>,
    }
    SaslAuthenticateRequest {
        bytes: Bytes,
    }
    SaslAuthenticateResponse {
        error: Code,
        message: Option<String>,
        bytes: Bytes,
        lifetime_ms: i64 [1..],
    }
}
