//! What a request names in its path and query, as bytes: keys need not be UTF-8.

use std::borrow::Cow;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{Method, Uri};
use percent_encoding::percent_decode;
use starling_client::{Bytes, Client, Keyspace};

use super::Data;
use super::problem::Problem;
use crate::access::{Need, Right};

/// The keyspace and the key in the path: `/v1/keyspaces/{keyspace}/keys/{key}`. A client without
/// the right to use the request's method there is refused early: before its body is read, and before it
/// learns anything about the keyspace.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) data: Data,
    pub(super) client: Client,
    pub(super) keyspace: Keyspace,
    /// Empty if the path names none, until [`Self::find_key`].
    pub(super) key: Bytes,
}

impl FromRequestParts<Data> for Target {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, data: &Data) -> Result<Self, Problem> {
        let mut segments = parts.uri.path().split('/').skip(3);
        let mut next = || decode(segments.next().unwrap_or_default());
        let (keyspace, below, key) = (next(), next(), next());
        let client = data.client().await?;
        let keyspace = client.keyspace(text("the keyspace", &keyspace)?);
        let is_keyspace = below.is_empty();
        let is_schema = below == "schema" && key.is_empty();
        let target = Self { data: data.clone(), client, keyspace, key };
        match parts.method {
            Method::PUT | Method::DELETE if is_keyspace => target.check(Right::Admin)?,
            Method::PUT | Method::DELETE => target.check(Right::Write)?,
            // A batch is not even read without a right. Each operation then needs its own.
            Method::POST => target.check(Right::Read).or_else(|_| target.check(Right::Write))?,
            // A writer has to know the schema too.
            _ if is_schema => target.check(Right::Read).or_else(|_| target.check(Right::Write))?,
            _ => target.check(Right::Read)?,
        }
        Ok(target)
    }
}

impl Target {
    /// Takes the key from `?key=`, unless it is in the path. Clients resolve `.` and `..` in paths,
    /// even if they are percent-encoded.
    pub(super) fn find_key(&mut self, query: &mut Parameters) -> Result<(), Problem> {
        if self.key.is_empty() {
            let missing = || Problem::malformed("there is no key: use /keys/KEY, or ?key=KEY");
            self.key = query.take_bytes("key").ok_or_else(missing)?;
        }
        Ok(())
    }

    /// Whether the client has this right in the keyspace.
    pub(super) fn check(&self, right: Right) -> Result<(), Problem> {
        self.data.check(Need::In(right, self.keyspace.name()))
    }
}

/// The parameters of the query. Handlers take those that they know, and [`end`](Self::end) refuses
/// the others, so that a misspelt name never passes for a default.
#[derive(Debug)]
pub(super) struct Parameters(Vec<(Bytes, Bytes)>);

impl<S: Sync> FromRequestParts<S> for Parameters {
    type Rejection = Problem;

    fn from_request_parts(parts: &mut Parts, _: &S) -> impl Future<Output = Result<Self, Problem>> {
        std::future::ready(Ok(Self::parse(parts.uri.query().unwrap_or_default())))
    }
}

impl Parameters {
    fn parse(query: &str) -> Self {
        let pairs = query.split('&').filter(|pair| !pair.is_empty());
        let pair = |pair: &str| {
            let pair = pair.replace('+', " ");
            let (name, value) = pair.split_once('=').unwrap_or((&pair, ""));
            (decode(name), decode(value))
        };
        Self(pairs.map(pair).collect())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(other, _)| other == name)
    }

    pub(super) fn take_bytes(&mut self, name: &str) -> Option<Bytes> {
        let at = self.0.iter().position(|(other, _)| other == name)?;
        Some(self.0.remove(at).1)
    }

    pub(super) fn take<T: FromStr<Err: Display>>(
        &mut self,
        name: &str,
    ) -> Result<Option<T>, Problem> {
        let Some(value) = self.take_bytes(name) else { return Ok(None) };
        let value = text(name, &value)?;
        let wrong = |error| Problem::malformed(format!("{name}: {error}, not {value:?}"));
        value.parse().map(Some).map_err(wrong)
    }

    pub(super) fn require<T: FromStr<Err: Display>>(&mut self, name: &str) -> Result<T, Problem> {
        self.take(name)?
            .ok_or_else(|| Problem::malformed(format!("the parameter {name} is missing")))
    }

    /// A number of milliseconds within bounds.
    pub(super) fn take_ms(
        &mut self,
        name: &str,
        bounds: RangeInclusive<u64>,
    ) -> Result<Option<Duration>, Problem> {
        match self.take(name)? {
            Some(ms) if !bounds.contains(&ms) => Err(Problem::malformed(format!(
                "{name}: expected {} to {}, not {ms}",
                bounds.start(),
                bounds.end()
            ))),
            ms => Ok(ms.map(Duration::from_millis)),
        }
    }

    /// `true` or `false`, in any letter case: Python writes `True`.
    pub(super) fn take_flag(&mut self, name: &str) -> Result<Option<bool>, Problem> {
        Ok(self.take(name)?.map(|Flag(flag)| flag))
    }

    /// A list whose elements are separated by commas.
    pub(super) fn take_list<T: FromStr<Err: Display>>(
        &mut self,
        name: &str,
    ) -> Result<Option<Vec<T>>, Problem> {
        let Some(List(list)) = self.take(name)? else { return Ok(None) };
        Ok(Some(list))
    }

    /// Refuses what was not taken.
    pub(super) fn end(self) -> Result<(), Problem> {
        let Some((name, _)) = self.0.first() else { return Ok(()) };
        let name = String::from_utf8_lossy(name);
        let problem = format!("there is no parameter {name:?} here, or it was given twice");
        Err(Problem::malformed(problem))
    }
}

struct Flag(bool);

impl FromStr for Flag {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, &'static str> {
        text.to_ascii_lowercase().parse().map(Self).map_err(|_| "expected true or false")
    }
}

struct List<T>(Vec<T>);

impl<T: FromStr> FromStr for List<T> {
    type Err = T::Err;

    fn from_str(text: &str) -> Result<Self, T::Err> {
        text.split(',').map(str::parse).collect::<Result<_, _>>().map(Self)
    }
}

/// The segment of a path at this index, as text; `name` is for the error.
pub(super) fn segment(uri: &Uri, index: usize, name: &str) -> Result<String, Problem> {
    let segment = decode(uri.path().split('/').nth(index + 1).unwrap_or_default());
    text(name, &segment).map(str::to_owned)
}

fn decode(text: &str) -> Bytes {
    match Cow::from(percent_decode(text.as_bytes())) {
        Cow::Borrowed(bytes) => Bytes::copy_from_slice(bytes),
        Cow::Owned(bytes) => bytes.into(),
    }
}

fn text<'a>(name: &str, value: &'a [u8]) -> Result<&'a str, Problem> {
    std::str::from_utf8(value).map_err(|_| Problem::malformed(format!("{name} is not UTF-8")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_taken_once_and_known() {
        let mut query = Parameters::parse("limit=7&prefix=a%2Fb+%FF&partition=1,2&x&y=&limit=8");
        assert_eq!(query.take_bytes("prefix").unwrap(), &b"a/b \xff"[..]);
        assert_eq!(query.take::<u32>("limit").unwrap(), Some(7));
        assert_eq!(query.take_list::<u32>("partition").unwrap(), Some(vec![1, 2]));
        assert_eq!(query.take::<u32>("absent").unwrap(), None);
        assert_eq!(query.take::<String>("x").unwrap(), Some(String::new()));
        assert!(query.take::<u32>("y").unwrap_err().json()["detail"].is_string());
        assert!(query.end().unwrap_err().json()["detail"].as_str().unwrap().contains("\"limit\""));
        assert!(Parameters::parse("").end().is_ok());
    }
}
