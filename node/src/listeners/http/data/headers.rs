//! What an event has beside its value, in the headers of HTTP.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};
use starling_client::{Attributes, Bytes, EventInfo, Version};
use starling_wire::Ttl;

use super::problem::Problem;
use crate::io::time::utc;
use crate::json::bounded::{self, NoText};
use crate::when::When;
use crate::{json, units};

/// Headers that describe a value, and are kept under their own names.
const OF_VALUE: [HeaderName; 2] = [header::CONTENT_TYPE, header::CONTENT_ENCODING];
/// Begins the names of all other headers of an event.
const HEADER_PREFIX: &str = "starling-header-";
/// What `curl -d` says of every body.
const FORM: &[u8] = b"application/x-www-form-urlencoded";
/// The time to live of a put.
const TTL: &str = "starling-ttl";
/// When the value of a get expires, and in how many milliseconds.
const EXPIRES: HeaderName = HeaderName::from_static("starling-expires");
const TIME_LEFT: HeaderName = HeaderName::from_static("starling-time-left-ms");
const REVISION: HeaderName = HeaderName::from_static("starling-revision");
/// Any headers of an event, as JSON. Those of HTTP lose their order and the case of their names, and take only some bytes.
const LIST: &str = "starling-headers";
/// When the event happened.
const PRODUCED: &str = "starling-produced";

/// Adds the headers of an event, as far as HTTP can express them.
pub(super) fn describe(version: &Version, info: EventInfo, headers: &mut HeaderMap) {
    if let (Some(at_ms), Some(left)) = (json::expires_ms(info), info.time_left) {
        headers.insert(EXPIRES, utc(at_ms).try_into().expect("digits and a few signs"));
        headers.insert(TIME_LEFT, json::milliseconds(left).into());
    }
    headers.extend(info.revision.map(|it| (REVISION, HeaderValue::from(it))));
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    for (name, value) in &version.attributes.headers {
        let Some(value) = value.as_ref().and_then(|value| HeaderValue::from_bytes(value).ok())
        else {
            continue;
        };
        if name.eq_ignore_ascii_case(header::CONTENT_TYPE.as_str()) {
            headers.insert(header::CONTENT_TYPE, value);
        } else if name.eq_ignore_ascii_case(header::CONTENT_ENCODING.as_str()) {
            headers.append(header::CONTENT_ENCODING, value);
        } else if let Ok(name) = HeaderName::try_from(format!("{HEADER_PREFIX}{name}")) {
            headers.append(name, value);
        }
    }
}

/// The headers of the event that a request writes.
fn event_headers(headers: &HeaderMap) -> impl Iterator<Item = (String, Bytes)> {
    headers.iter().filter_map(|(name, value)| {
        if name == header::CONTENT_TYPE && value.as_bytes() == FORM {
            return None;
        }
        let is_of_value = OF_VALUE.contains(name);
        let name = name.as_str();
        let name = if is_of_value { name } else { name.strip_prefix(HEADER_PREFIX)? };
        Some((name.to_owned(), Bytes::copy_from_slice(value.as_bytes())))
    })
}

/// The time to live that a put asks for.
pub(super) fn ttl(headers: &HeaderMap) -> Result<Option<Ttl>, Problem> {
    // It is a natural guess beside Starling-TTL, and ignoring it would hand out the job at once.
    if headers.contains_key("starling-due") {
        return Err(Problem::malformed("there is no header Starling-Due: use the parameter due"));
    }
    // Join repeated headers, so that parsing rejects them.
    let lines = headers.get_all(TTL).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
    let text = headers.contains_key(TTL).then(|| lines.collect::<Vec<_>>().join(";"));
    let ttl = text.as_deref().map(units::ttl).transpose();
    ttl.map_err(|error| Problem::malformed(format!("Starling-TTL: {error}")))
}

/// Refuses `Starling-TTL` where it would have no effect.
pub(super) fn check_no_ttl(headers: &HeaderMap) -> Result<(), Problem> {
    if headers.contains_key(TTL) {
        return Err(Problem::malformed(
            "Starling-TTL is for a single value: give each put the field ttl",
        ));
    }
    Ok(())
}

/// The attributes of a delete, and the first ones of a put.
pub(super) fn of_write(headers: &HeaderMap) -> Result<Attributes, Problem> {
    let mut attributes = Attributes::default();
    for line in headers.get_all(LIST) {
        let wrong = |error| {
            Problem::malformed(format!(
                "Starling-Headers: expected pairs of names and values: {error}"
            ))
        };
        let NoText(list) = serde_json::from_slice(line.as_bytes()).map_err(wrong)?;
        attributes.headers.extend(bounded::attributes(list, None, None).headers);
    }
    if let Some(line) = headers.get(PRODUCED) {
        let wrong = |error| Problem::malformed(format!("Starling-Produced: {error}"));
        let when: When = String::from_utf8_lossy(line.as_bytes()).parse().map_err(wrong)?;
        attributes.produced_ms = Some(when.first().time.physical_ms());
    }
    Ok(attributes)
}

pub(super) fn of_put(headers: &HeaderMap) -> Result<Attributes, Problem> {
    let mut attributes = of_write(headers)?;
    attributes.headers.extend(event_headers(headers).map(|(name, value)| (name, Some(value))));
    if let Some(ttl) = ttl(headers)? {
        json::set_ttl(&mut attributes, ttl);
    }
    Ok(attributes)
}
