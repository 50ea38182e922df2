//! Refuses bodies that are not what they would be taken for.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, header};

use super::problem::Problem;

/// Refuses a request whose body is not the whole content.
pub(super) fn check_whole(request: &Request) -> Result<(), Problem> {
    let headers = request.headers();
    // RFC 9110, section 14.5.
    if request.method() == Method::PUT && headers.contains_key(header::CONTENT_RANGE) {
        let detail = "Content-Range: a part cannot be written; send the whole value";
        return Err(Problem::malformed(detail));
    }
    // RFC 9112, section 6.1.
    if !has_only(headers, header::TRANSFER_ENCODING, "chunked") {
        let detail = "Transfer-Encoding: only chunked is understood";
        return Err(Problem::new(StatusCode::NOT_IMPLEMENTED, "Malformed", detail));
    }
    Ok(())
}

/// Refuses compressed JSON. Values need no such check: they are kept with their encoding.
pub(super) fn check_plain(headers: &HeaderMap) -> Result<(), Problem> {
    let is_compressed = ["gzip", "deflate", "br", "zstd"].iter().any(|coding| {
        elements(headers, header::CONTENT_ENCODING).any(|it| it.eq_ignore_ascii_case(coding))
    });
    if is_compressed {
        let detail = "Content-Encoding: send the JSON without compression";
        return Err(Problem::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, "Malformed", detail));
    }
    Ok(())
}

fn has_only(headers: &HeaderMap, name: HeaderName, element: &str) -> bool {
    elements(headers, name).all(|other| other.eq_ignore_ascii_case(element))
}

/// The elements of a header that is a list.
pub(super) fn elements(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim).filter(|element| !element.is_empty())
}
