//! [`Conditions`]: `If-Match` and `If-None-Match` (RFC 9110, section 13).
//!
//! Resources have no time of their last change, so conditions with dates are ignored, as the RFC
//! asks.

use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use starling_client::Stamp;

use super::problem::Problem;

/// A version that no key has. A write that expects it fails, unless it has happened before: then it
/// gets its first answer.
pub(super) const NO_VERSION: Stamp = Stamp::ZERO;

/// The conditions of a request.
#[derive(Clone, Debug, Default)]
pub(super) struct Conditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

/// A resource as conditions see it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Current<'a> {
    pub(super) exists: bool,
    /// Without its quotes. A deleted key has one too.
    pub(super) tag: Option<&'a str>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Tags {
    Any,
    List(Vec<Tag>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Tag {
    text: String,
    is_weak: bool,
    /// Shells swallow quotes, so tags are understood without them.
    is_quoted: bool,
}

impl Tags {
    /// All lines of a header; `None` if there is none.
    fn of(headers: &HeaderMap, name: HeaderName) -> Option<Self> {
        let mut lines = headers.get_all(name).iter().peekable();
        lines.peek()?;
        let tags: Vec<Tag> =
            lines.flat_map(|line| parse(&String::from_utf8_lossy(line.as_bytes()))).collect();
        let is_any = tags.iter().any(|tag| tag.text == "*" && !tag.is_quoted && !tag.is_weak);
        Some(if is_any { Self::Any } else { Self::List(tags) })
    }
}

fn parse(mut line: &str) -> Vec<Tag> {
    let mut tags = Vec::new();
    loop {
        line = line.trim_start_matches([',', ' ', '\t']);
        if line.is_empty() {
            return tags;
        }
        let is_weak = line.starts_with("W/");
        let tag = line.strip_prefix("W/").unwrap_or(line);
        let quoted = tag.strip_prefix('"').and_then(|tag| tag.split_once('"'));
        let (text, rest) = quoted.or_else(|| tag.split_once(',')).unwrap_or((tag, ""));
        tags.push(Tag { text: text.trim_end().to_owned(), is_weak, is_quoted: quoted.is_some() });
        line = rest;
    }
}

impl Conditions {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        Self {
            if_match: Tags::of(headers, header::IF_MATCH),
            if_none_match: Tags::of(headers, header::IF_NONE_MATCH),
        }
    }

    /// Those of a write. A mistyped `If-None-Match: *` would match nothing, and so overwrite.
    pub(super) fn of_write(headers: &HeaderMap) -> Result<Self, Problem> {
        let conditions = Self::of(headers);
        if let Some(Tags::List(tags)) = &conditions.if_none_match
            && (tags.is_empty() || tags.iter().any(|tag| !tag.is_quoted || tag.text == "*"))
        {
            let detail = "If-None-Match: expected * without quotes, or ETags with theirs";
            return Err(Problem::malformed(detail));
        }
        Ok(conditions)
    }

    /// Whether it is just `If-Match: *`.
    pub(super) fn is_only_present(&self) -> bool {
        self.if_match == Some(Tags::Any) && self.if_none_match.is_none()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    /// Whether they ask only that there is nothing yet.
    pub(super) fn is_only_absent(&self) -> bool {
        self.if_match.is_none() && self.if_none_match == Some(Tags::Any)
    }

    /// The version that they ask for, if that is all.
    pub(super) fn only_version(&self) -> Option<Stamp> {
        let (Some(Tags::List(tags)), None) = (&self.if_match, &self.if_none_match) else {
            return None;
        };
        let [Tag { text, is_weak: false, .. }] = &tags[..] else { return None };
        text.parse().ok()
    }

    /// Whether a write may go ahead.
    pub(super) fn check(&self, current: Current<'_>) -> Result<(), Problem> {
        self.check_match(current)?;
        if self.is_known(current) {
            return Err(Problem::conflict("If-None-Match: it exists, and matches"));
        }
        Ok(())
    }

    fn check_match(&self, current: Current<'_>) -> Result<(), Problem> {
        let tags = match &self.if_match {
            Some(Tags::List(tags)) => tags,
            Some(Tags::Any) if !current.exists => {
                return Err(Problem::conflict("If-Match: there is nothing that * could match"));
            }
            Some(Tags::Any) | None => return Ok(()),
        };
        let mut same = tags.iter().filter(|tag| current.tag == Some(&tag.text)).peekable();
        if same.peek().is_none() {
            return Err(Problem::conflict("If-Match: this is not the current ETag"));
        }
        if same.all(|tag| tag.is_weak) {
            return Err(Problem::conflict("If-Match: a weak tag never matches; leave out the W/"));
        }
        Ok(())
    }

    /// Whether `If-None-Match` names it.
    fn is_known(&self, current: Current<'_>) -> bool {
        current.exists
            && self.if_none_match.as_ref().is_some_and(|tags| match tags {
                Tags::Any => true,
                Tags::List(tags) => tags.iter().any(|tag| current.tag == Some(&tag.text)),
            })
    }
}

impl Conditions {
    /// Applies the conditions of a read to its answer. Handlers of writes apply their own.
    pub(super) fn apply_to_read(&self, response: Response) -> Response {
        if !response.status().is_success() {
            return response;
        }
        let etag = response.headers().get(header::ETAG);
        let tag = etag.and_then(|etag| etag.to_str().ok()).map(|etag| etag.trim_matches('"'));
        let current = Current { exists: true, tag };
        let mut instead = match self.check_match(current) {
            Err(problem) => problem.into_response(),
            Ok(()) if self.is_known(current) => StatusCode::NOT_MODIFIED.into_response(),
            Ok(()) => return response,
        };
        if let Some(etag) = etag {
            instead.headers_mut().insert(header::ETAG, etag.clone());
        }
        instead
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(name: &HeaderName, lines: &[&str]) -> HeaderMap {
        lines.iter().map(|line| (name.clone(), line.parse().unwrap())).collect()
    }

    #[test]
    fn tags_are_compared_strongly_to_match_and_weakly_to_differ() {
        let current = Current { exists: true, tag: Some("7") };
        for (lines, matches, differs) in [
            (&["*"][..], true, false),
            (&[r#""7""#], true, false),
            (&["7"], true, false),
            (&[r#"W/"7""#], false, false),
            (&[r#""1", W/"2" ,,"7""#], true, false),
            (&[r#""1""#, r#""7""#], true, false),
            (&[r#""1,7,2""#], false, true),
            (&[r#""*""#], false, true),
            (&[r#""7"#], false, true),
            (&[""], false, true),
        ] {
            let holds = |name| Conditions::of(&headers(&name, lines)).check(current).is_ok();
            assert_eq!(holds(header::IF_MATCH), matches, "{lines:?}");
            assert_eq!(holds(header::IF_NONE_MATCH), differs, "{lines:?}");
        }
    }
}
