//! Keys: a value as the body of its own resource, and pages of keys and versions as JSON.

use std::str::FromStr;

use axum::body::{Body, HttpBody};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde_json::{Map, Value, json};
use starling_client::{
    Action, Bytes, Cursor, Durability, EventInfo, IfDiffers, Level, Receipt, RequestId, Row,
    ScanPages, Stamp, Version, Write,
};

use super::conditions::Conditions;
use super::idempotency::{IdempotencyKey, tell_difference};
use super::parameters::{Parameters, Target};
use super::problem::Problem;
use super::{headers, json_response};
use crate::io::time::utc;
use crate::json::selections::Where;
use crate::json::{self, JsonDue};
use crate::when::When;

pub(super) fn etag(stamp: Stamp) -> HeaderValue {
    HeaderValue::try_from(format!("\"{stamp}\"")).expect("digits and a few signs")
}

/// A page of keys, or the value of `?key=`.
pub(super) async fn list_or_get(target: Target, query: Parameters) -> Result<Response, Problem> {
    if query.has("key") { get(target, query).await } else { list(target, query).await }
}

pub(super) async fn get(mut target: Target, mut query: Parameters) -> Result<Response, Problem> {
    target.find_key(&mut query)?;
    let mut get = target.keyspace.get(target.key.clone()).with_deletes();
    if let Some(level) = query.take("level")? {
        get = get.level(level);
    }
    if let Some(at) = query.take::<When>("at")? {
        get = get.at(at.last());
    }
    let is_row = query.take_flag("row")?.unwrap_or(false);
    query.end()?;
    let Some((version, info)) = get.send_with_info().await? else { return Err(unknown_key()) };
    let tag = etag(version.stamp);
    if version.action == Action::Delete {
        return Err(deleted_key(version.stamp, info));
    }
    let room = &target.data.0.room;
    let mut response;
    if is_row {
        let text = Value::from(row(&(Row { key: target.key, version }, info))).to_string();
        response = json_response(room.hold_value(text.into()).await?);
    } else {
        response = Body::from(room.hold_value(version.payload.clone()).await?).into_response();
        headers::describe(&version, info, response.headers_mut());
    }
    response.headers_mut().insert(header::ETAG, tag);
    Ok(response)
}

/// The fields of a key and its value.
pub(super) fn row(read: &(Row, EventInfo)) -> Map<String, Value> {
    let mut json = json::read_row(read);
    json.extend(read.1.revision.map(|it| ("revision".to_owned(), it.into())));
    json
}

pub(super) fn unknown_key() -> Problem {
    Problem::new(StatusCode::NOT_FOUND, "KeyUnknown", "the key was never written")
}

pub(super) fn deleted_key(deleted: Stamp, info: EventInfo) -> Problem {
    let problem = match json::expires_ms(info) {
        Some(ms) => Problem::new(
            StatusCode::NOT_FOUND,
            "KeyExpired",
            format!("the value expired at {}", utc(ms)),
        ),
        None => Problem::new(StatusCode::NOT_FOUND, "KeyDeleted", "the key is deleted"),
    };
    problem.newest(Some(deleted)).revision(info.revision)
}

/// How to write.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct WriteOptions {
    pub(super) level: Option<Level>,
    durability: Option<Durability>,
}

impl WriteOptions {
    pub(super) fn of_query(mut query: Parameters) -> Result<Self, Problem> {
        let (level, durability) = (query.take("level")?, query.take("durability")?);
        query.end()?;
        Ok(Self { level, durability })
    }

    pub(super) fn apply(self, mut write: Write) -> Write {
        if let Some(level) = self.level {
            write = write.level(level);
        }
        if let Some(durability) = self.durability {
            write = write.durability(durability);
        }
        write
    }
}

/// A put or a delete, as far as the head of its request says.
struct Writing {
    target: Target,
    options: WriteOptions,
    conditions: Conditions,
    repeated: Option<RequestId>,
}

impl Writing {
    fn of(
        mut target: Target,
        mut query: Parameters,
        headers: &HeaderMap,
        action: Action,
    ) -> Result<Self, Problem> {
        target.find_key(&mut query)?;
        let (options, conditions) =
            (WriteOptions::of_query(query)?, Conditions::of_write(headers)?);
        let repeated = IdempotencyKey::of(headers).map(|name| name.id(&target, action.name()));
        Ok(Self { target, options, conditions, repeated })
    }

    async fn send(self, write: Write) -> Result<Response, Problem> {
        let Self { target, options, conditions, repeated } = self;
        let mut write = options.apply(write);
        if let Some(request) = repeated {
            write = write.repeating(request).if_differs(IfDiffers::Accept);
        }
        let receipt = if conditions.is_empty() {
            write.send_for_receipt().await.map_err(Problem::from)
        } else if conditions.is_only_absent() {
            write.if_absent().send_for_receipt().await.map_err(Problem::from)
        } else if let Some(stamp) = conditions.only_version() {
            write.if_version(stamp).send_for_receipt().await.map_err(Problem::from)
        } else {
            let queue = target.data.0.queues.of(&target);
            queue.write(&target, &conditions, write, repeated.is_some()).await
        };
        let Receipt { written, differs, .. } = match receipt {
            Ok(receipt) => receipt,
            Err(problem) => return Err(problem.of_key(&target, &target.key).await),
        };
        let mut response = target.data.json(json::written(&written))?;
        response.headers_mut().insert(header::ETAG, etag(written.stamp));
        tell_difference(&mut response, differs);
        Ok(response)
    }
}

pub(super) async fn put(
    target: Target,
    mut query: Parameters,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let due = query.take("due")?;
    let writing = Writing::of(target, query, &headers, Action::Put)?;
    let mut attributes = headers::of_put(&headers)?;
    if let Some(JsonDue(due)) = due {
        due.set(&mut attributes);
    }
    let data = &writing.target.data;
    let declared = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    if (super::room::SMALL + 1..=data.handle().limits().payload_size_max).contains(&declared) {
        data.handle().memory().admit(declared).await;
    }
    let payload = data.0.room.read(body, data.handle().limits().payload_size_max).await?;
    let write = writing.target.keyspace.put(writing.target.key.clone(), payload);
    writing.send(write.attributes(attributes)).await
}

pub(super) async fn delete(
    target: Target,
    query: Parameters,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let writing = Writing::of(target, query, &headers, Action::Delete)?;
    let write = writing.target.keyspace.delete(writing.target.key.clone());
    writing.send(write.attributes(headers::of_write(&headers)?)).await
}

pub(super) async fn history(
    mut target: Target,
    mut query: Parameters,
) -> Result<Response, Problem> {
    target.find_key(&mut query)?;
    let mut history = target.keyspace.history(target.key.clone());
    let is_reverse = query.take_flag("reverse")?.unwrap_or(false);
    if is_reverse {
        history = history.newest_first();
    }
    let (from, after) =
        (query.take::<When>("from")?.map(When::first), query.take::<Stamp>("after")?);
    // Of several starts, the latest holds.
    history = match after {
        Some(after) if from.is_none_or(|from| from <= after) => history.after(after),
        _ => history.from(from.unwrap_or(Stamp::ZERO)),
    };
    let (revision, cursor) = (query.take("from_revision")?, query.take("cursor")?);
    // A cursor that leads forwards is past the revision already.
    if let Some(revision) = revision.filter(|_| is_reverse || cursor.is_none()) {
        check_revisions(&target)?;
        history = history.from_revision(revision);
    }
    if let Some(to) = query.take::<When>("to")? {
        history = history.to(to.last());
    }
    if let Some(cursor) = cursor {
        history = if is_reverse { history.to(cursor) } else { history.from(cursor) };
    }
    if let Some(limit) = query.take("limit")? {
        history = history.page_size(limit);
    }
    if let Some(level) = query.take("level")? {
        history = history.level(level);
    }
    query.end()?;
    let _turn = target.data.0.pages.acquire().await.expect("never closed");
    let mut pages = history.pages();
    let versions = pages.next_with_info().await?.unwrap_or_default();
    let cursor = pages.cursor().map(|stamp| stamp.to_string());
    let row = |(version, info): &(Version, EventInfo)| {
        json::version(version).into_iter().chain(json::info(*info)).collect()
    };
    let rows = texts(versions.iter().map(row));
    target.data.page("versions", rows, cursor).await
}

/// Refuses a request that names a revision in a keyspace that has none.
pub(super) fn check_revisions(target: &Target) -> Result<(), Problem> {
    let snapshot = target.data.handle().snapshot();
    match snapshot.keyspaces.get(target.keyspace.name()) {
        Some(keyspace) if !keyspace.settings.is_ordered() => {
            let detail = "only an ordered keyspace has revisions: name a stamp";
            Err(Problem::new(StatusCode::CONFLICT, "NoRevisions", detail))
        }
        _ => Ok(()),
    }
}

async fn list(target: Target, mut query: Parameters) -> Result<Response, Problem> {
    let mut scan = target.keyspace.scan(query.take_bytes("prefix").unwrap_or_default());
    if let Some(key) = query.take_bytes("from") {
        scan = scan.from(key);
    }
    if let Some(key) = query.take_bytes("before") {
        scan = scan.before(key);
    }
    if query.take_flag("descending")?.unwrap_or(false) {
        scan = scan.descending();
    }
    let mut at = query.take::<When>("at")?.map(When::last);
    if let Some(ListCursor(cursor, at_first_page)) = query.take("cursor")? {
        let has_begun = cursor.partition > 0 || cursor.after.is_some();
        if has_begun && at.is_some() && at_first_page.is_none() {
            return Err(Problem::malformed(
                "the cursor is of a list without `at`: begin a new list",
            ));
        }
        // An age would name a later time for each page.
        at = at_first_page.or(at);
        scan = scan.resume(cursor);
    }
    if let Some(at) = at {
        scan = scan.at(at);
    }
    if let Some(limit) = query.take("limit")? {
        scan = scan.page_size(limit);
    }
    if query.take_flag("deletes")?.unwrap_or(false) {
        scan = scan.with_deletes();
    }
    if let Some(level) = query.take("level")? {
        scan = scan.level(level);
    }
    if let Some(Where(conditions)) = query.take("where")? {
        scan = scan.matching(conditions);
    }
    let only_counts = query.take_flag("count")?.unwrap_or(false);
    query.end()?;
    let _turn = target.data.0.pages.acquire().await.expect("never closed");
    let mut pages = scan.pages();
    let cursor_of =
        |pages: &ScanPages| pages.cursor().map(|cursor| ListCursor(cursor.clone(), at).to_string());
    if only_counts {
        let count = pages.count_next().await?.unwrap_or(0);
        return target
            .data
            .json(json!({ "keys": [], "count": count, "cursor": cursor_of(&pages) }));
    }
    let rows = texts(pages.next_with_info().await?.unwrap_or_default().iter().map(row));
    target.data.page("keys", rows, cursor_of(&pages)).await
}

/// As a whole tree, rows with many headers would take 70 times their size.
pub(super) fn texts(rows: impl Iterator<Item = Map<String, Value>>) -> Vec<String> {
    rows.map(|row| Value::from(row).to_string()).collect()
}

/// Where a list of keys continues, as text: the time if the list has one, the partition, and the last
/// key in base64url.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ListCursor(Cursor, Option<Stamp>);

impl ListCursor {
    /// The cursor of a scan of the present.
    pub(super) fn of(place: Cursor) -> Self {
        Self(place, None)
    }

    pub(super) fn into_place(self) -> Cursor {
        self.0
    }
}

impl std::fmt::Display for ListCursor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if let Some(at) = self.1 {
            write!(f, "{:x}~", at.to_bits())?;
        }
        write!(f, "{}", self.0.partition)?;
        match &self.0.after {
            Some(key) => write!(f, ".{}", BASE64_URL_SAFE_NO_PAD.encode(&**key)),
            None => Ok(()),
        }
    }
}

impl FromStr for ListCursor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        const MALFORMED: &str = "expected a cursor as an answer had it";
        let (at, place) = text.split_once('~').map_or((None, text), |(at, rest)| (Some(at), rest));
        let stamp = |digits| u128::from_str_radix(digits, 16).ok().and_then(Stamp::from_bits);
        let at = at.map(|digits| stamp(digits).ok_or(MALFORMED)).transpose()?;
        let (partition, key) =
            place.split_once('.').map_or((place, None), |(number, key)| (number, Some(key)));
        let key = key.map(|key| BASE64_URL_SAFE_NO_PAD.decode(key)).transpose();
        match (partition.parse(), key) {
            (Ok(partition), Ok(key)) => {
                Ok(Self(Cursor { partition, after: key.map(|key| Bytes::from(key).into()) }, at))
            }
            _ => Err(MALFORMED),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_are_read_as_they_are_shown() {
        for (after, text) in [(None, "7"), (Some(&b"\xff/"[..]), "7._y8"), (Some(b""), "7.")] {
            let after = after.map(|key| Bytes::from(key).into());
            let cursor = ListCursor(Cursor { partition: 7, after }, None);
            assert_eq!(cursor.to_string(), text);
            let of_past = ListCursor(cursor.0.clone(), Stamp::from_bits(0x1f));
            assert_eq!(of_past.to_string(), format!("1f~{text}"));
            assert_eq!(of_past.to_string().parse(), Ok(of_past));
            assert_eq!(text.parse(), Ok(cursor));
        }
        for text in ["", "x", "7.?", "-1"] {
            assert!(text.parse::<ListCursor>().is_err(), "{text}");
        }
    }
}
