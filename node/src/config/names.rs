//! Lists of names that requests are compared with: origins, hosts and admins.
//!
//! Invariant: each name has the form in which a request has it, or is an error. A name that can
//! match nobody is not accepted.

use std::net::IpAddr;

use axum::http::uri::Authority;

use super::{Config, ConfigError, Names};

/// Converts the names in place.
pub(super) fn normalize(config: &mut Config) -> Result<(), ConfigError> {
    let expected = "* or origins without a path or a wildcard, such as https://example.com:8443";
    convert(&mut config.http.origins, "http.origins", origin, expected)?;
    let expected = "host names without a scheme or a wildcard, such as db.example.com";
    convert(&mut config.http.hosts, "http.hosts", host, expected)?;
    let expected = "a list of names without wildcards, such as [\"ann\", \"bob\"]";
    convert(&mut config.access.admins, "access.admins", admin, expected)
}

fn convert(
    names: &mut Names,
    setting: &'static str,
    convert: fn(&str) -> Option<String>,
    expected: &str,
) -> Result<(), ConfigError> {
    for name in &mut names.0 {
        *name = convert(name.trim()).ok_or_else(|| ConfigError::Range {
            setting,
            found: format!("{name:?}"),
            expected: expected.to_owned(),
        })?;
    }
    Ok(())
}

/// As browsers send it (RFC 6454): in lower case, without a slash or a default port.
fn origin(text: &str) -> Option<String> {
    if matches!(text, "*" | "null") {
        return Some(text.to_owned());
    }
    let (scheme, rest) = text.split_once("://")?;
    let (scheme, rest) = (scheme.to_ascii_lowercase(), rest.trim_end_matches('/'));
    let default_port = match scheme.as_str() {
        "http" => 80,
        "https" => 443,
        // Extensions and apps have origins of their own making.
        _ => return (!text.contains('*')).then(|| format!("{scheme}://{rest}")),
    };
    let authority = authority(rest)?;
    let host = authority.host().to_ascii_lowercase();
    Some(match authority.port_u16().filter(|port| *port != default_port) {
        Some(port) => format!("{scheme}://{host}:{port}"),
        None => format!("{scheme}://{host}"),
    })
}

/// Without a port, because hosts are compared without theirs.
fn host(text: &str) -> Option<String> {
    if text.parse::<IpAddr>().is_ok() {
        return Some(text.to_owned());
    }
    authority(text).map(|authority| authority.host().to_owned())
}

fn authority(text: &str) -> Option<Authority> {
    let fits = |byte: u8| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte);
    let authority = text.parse::<Authority>().ok().filter(|_| text.bytes().all(fits))?;
    let has_bad_port = authority.port().is_none() && authority.host() != text;
    (!has_bad_port && !authority.host().is_empty()).then_some(authority)
}

fn admin(text: &str) -> Option<String> {
    (!text.contains(['*', ',', ';', '[', ']', '"'])).then(|| text.to_owned())
}
