//! Times to live as nodes take them.

use std::time::Duration;

use starling_wire::{Attributes, ErrorCode, TTL_HEADER, TTL_MS_MAX, Ttl};

use crate::error::ClientError;

/// Rounded up, so that nothing expires early.
pub(crate) fn milliseconds(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

/// Gives a put this time to live, instead of any that its headers name.
pub(crate) fn set(attributes: &mut Attributes, ttl: Ttl) -> Result<(), ClientError> {
    if matches!(ttl, Ttl::Ms(ms) if !(1..=TTL_MS_MAX).contains(&ms)) {
        let problem = "a time to live is from 1 ms to 36,500 days";
        return Err(ClientError::refused(ErrorCode::OutOfBounds, problem));
    }
    attributes.headers.retain(|(name, _)| name != TTL_HEADER);
    attributes.headers.push((TTL_HEADER.to_owned(), Some(ttl.to_string().into())));
    Ok(())
}
