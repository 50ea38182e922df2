//! Who may use data over HTTP: it depends on where a request comes from, and, if clients have
//! rights, on a password or a token.
//!
//! Invariants:
//!
//! - If clients have rights ([`Access::is_enabled`]), requests carry a user and a password, or a
//!   token. Others are [`Principal::Anonymous`].
//! - A node without `access.enabled` serves nobody if the cluster requires logins.
//! - Without [`HttpData::Everyone`], only connections over the loopback interface are served.
//! - With `http.tls`, only connections with TLS are served.
//! - Web pages of other origins can neither read nor write, unless they are allowed: their `Origin`
//!   is refused, and so is a `Host` that an attacker's DNS could point here. Answers cannot be
//!   embedded, and a stored page that is opened has no access either.
//! - A request that names another cluster is refused before its credentials are looked at. Every
//!   answer names this cluster, and tells its time.
//! - An allowed page can read every answer, refusals included.

use std::net::IpAddr;
use std::time::Duration;

use axum::extract::Request;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};

use super::Data;
use super::identity::{CLUSTER, Identity};
use super::problem::Problem;
use crate::access::{Access, Principal};
use crate::audit::{self, Act, Listener, Origin, Outcome};
use crate::config::{HttpConfig, HttpData};
use crate::listeners::http::connections::Connection;
use crate::listeners::local::acting_as;

/// How long a request waits for a new disk to learn whether the cluster requires logins.
const REQUIREMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// On every answer.
const PROTECTION: [(HeaderName, &str); 3] = [
    (header::CACHE_CONTROL, "no-cache"),
    (header::CONTENT_SECURITY_POLICY, "sandbox"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
];
const TIME: HeaderName = HeaderName::from_static("starling-time");
const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// Passes a request to `next` if its sender may use data.
pub(super) async fn guard<F: Future<Output = Response>>(
    data: &Data,
    connection: &Connection,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    // Other paths have no data, and everyone may be told where things are.
    if !request.uri().path().starts_with("/v1/") {
        return next(request).await;
    }
    let headers = request.headers();
    let origin = match foreign_origin(data.config(), headers) {
        Ok(origin) => origin,
        Err(problem) => return problem.into_response(),
    };
    let asks_first = headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
    let identity = Identity::of(&data.0.context);
    let mut response = if origin.is_some() && request.method() == Method::OPTIONS && asks_first {
        let allowed = [
            (header::ACCESS_CONTROL_ALLOW_METHODS, "GET, HEAD, PUT, POST, DELETE, PATCH"),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, "authorization, *"),
            (header::ACCESS_CONTROL_MAX_AGE, "600"),
        ];
        (StatusCode::NO_CONTENT, allowed).into_response()
    } else if let Err(problem) = identity.check(headers) {
        problem.into_response()
    } else {
        serve(data, connection, request, next).await
    };
    let headers = response.headers_mut();
    for (name, value) in PROTECTION {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.insert(CLUSTER, identity.header());
    if let Some(time_ms) = data.handle().time_ms() {
        headers.insert(TIME, time_ms.into());
    }
    headers.append(header::VARY, HeaderValue::from_static("origin"));
    if let Some(origin) = origin {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        headers.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static("*"));
    } else {
        headers.insert(RESOURCE_POLICY, HeaderValue::from_static("same-origin"));
    }
    response
}

/// Passes a request on with its [`Principal`], if it may use data.
async fn serve<F: Future<Output = Response>>(
    data: &Data,
    connection: &Connection,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    let (config, access) = (data.config(), data.handle().access());
    let admitted = admit(config, connection).and_then(|()| check_host(config, request.headers()));
    if let Err(problem) = admitted {
        return problem.into_response();
    }
    // A client asks this before it trusts the address with its credentials.
    if request.uri().path() == "/v1/hello" {
        return next(request).await;
    }
    if let Some(why) = refusal(access).await {
        return Problem::new(StatusCode::SERVICE_UNAVAILABLE, "NotReady", why).into_response();
    }
    let shown = Shown::of(request.headers());
    // Checking a password takes a while.
    let has_users = match &shown {
        Some(Shown::Password { name, .. }) => access.has_read(name),
        Some(Shown::Token(_)) | None => access.has_users(),
    };
    let origin = Origin::new(Listener::Http, connection.address);
    match identify(access, shown.as_ref()).await {
        // It may have repeated the write elsewhere, and gone on from there.
        Some(_) if connection.presence.has_left() && !request.method().is_safe() => {
            Problem::overloaded("the client left before its request was read").into_response()
        }
        Some(who) => origin.scope(serve_as(who, request, next)).await,
        None if !has_users => {
            let detail = "the node has not read the users yet: try again, or use another node";
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "NotReady", detail).into_response()
        }
        None => {
            match &shown {
                Some(Shown::Password { name, .. }) => {
                    audit::password_failed(access, origin, Some(name.as_str()));
                }
                Some(Shown::Token(_)) => audit::login_failed(origin, "token", None),
                None if request.headers().contains_key(header::AUTHORIZATION) => {
                    audit::login_failed(origin, "unreadable", None);
                }
                // Browsers first ask without credentials.
                None => {}
            }
            unknown_user(request.headers())
        }
    }
}

/// Serves a known client. Routes refuse a client that lacks a right before they make a request of
/// the node, so the audit trail learns of that here.
async fn serve_as<F: Future<Output = Response>>(
    who: Principal,
    request: Request,
    next: impl FnOnce(Request) -> F,
) -> Response {
    if request.method().is_safe() {
        return acting_as(who, next(request)).await;
    }
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let response = acting_as(who.clone(), next(request)).await;
    if response.status() == StatusCode::FORBIDDEN {
        let act = Act::new("request").about(&format!("{method} {}", path_without_key(&uri)));
        audit::record(&who, vec![act], Outcome::FORBIDDEN);
    }
    response
}

/// At most `/v1/keyspaces/{keyspace}/{resource}`.
fn path_without_key(uri: &Uri) -> String {
    uri.path().split('/').take(5).collect::<Vec<_>>().join("/")
}

/// See [`Access::refusal`]. A node with a new disk usually learns the requirement within moments.
async fn refusal(access: &Access) -> Option<&'static str> {
    access.refusal()?;
    let known = access.requirement().until(|_| true);
    // After the timeout, the refusal says that the node does not know.
    let _ = tokio::time::timeout(REQUIREMENT_TIMEOUT, known).await;
    access.refusal()
}

/// What a client shows to say who it is.
enum Shown {
    Token(String),
    Password { name: String, password: String },
}

impl Shown {
    fn of(headers: &HeaderMap) -> Option<Self> {
        let (scheme, shown) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Self::Token(shown.trim().to_owned()));
        }
        let decoded = BASE64_STANDARD.decode(shown.trim()).ok();
        let text = String::from_utf8(decoded.filter(|_| scheme.eq_ignore_ascii_case("basic"))?);
        let (name, password) = text.as_ref().ok()?.split_once(':')?;
        Some(Self::Password { name: name.to_owned(), password: password.to_owned() })
    }
}

/// The client; `None` if it has to show another password or token.
async fn identify(access: &Access, shown: Option<&Shown>) -> Option<Principal> {
    if !access.is_enabled() {
        return Some(Principal::Anonymous);
    }
    match shown? {
        Shown::Token(token) => access.user_of(token).map(Principal::Named),
        Shown::Password { name, password } => {
            access.is_password(name, password).await.then(|| Principal::Named(name.clone()))
        }
    }
}

fn unknown_user(headers: &HeaderMap) -> Response {
    let detail = "expected a user's name and password (starling user add --password), \
                  or a token (starling user token); or those shown are wrong";
    let problem = Problem::new(StatusCode::UNAUTHORIZED, "Unauthorized", detail);
    // For `Basic`, a browser would open its own dialog over the form of the console.
    let schemes = if headers.contains_key("x-requested-with") {
        "Bearer realm=\"starling\""
    } else {
        "Basic realm=\"starling\", Bearer realm=\"starling\""
    };
    ([(header::WWW_AUTHENTICATE, schemes)], problem).into_response()
}

fn admit(config: &HttpConfig, connection: &Connection) -> Result<(), Problem> {
    match config.data {
        HttpData::Off => Err(forbidden("data is not served over HTTP (http.data)")),
        HttpData::Loopback if !connection.is_local => {
            Err(forbidden("data is served only to programs on the node's machine (http.data)"))
        }
        _ if connection.lacks_tls => {
            Err(forbidden("data is served only with TLS (http.tls): use https://"))
        }
        _ if connection.is_spare => Err(Problem::overloaded(
            "the node has too many HTTP connections (http.connections_max) for its memory (node.memory_bytes)",
        )),
        _ => Ok(()),
    }
}

fn forbidden(detail: impl Into<String>) -> Problem {
    Problem::new(StatusCode::FORBIDDEN, "Forbidden", detail)
}

/// Refuses names that somebody else may have given to this address.
fn check_host(config: &HttpConfig, headers: &HeaderMap) -> Result<(), Problem> {
    let Some(value) = headers.get(header::HOST) else { return Ok(()) };
    let authority = Authority::try_from(value.as_bytes()).ok();
    let host = authority.as_ref().map_or("", Authority::host);
    let is_address = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let mut names = config.hosts.0.iter().map(String::as_str).chain(["localhost"]);
    if is_address || names.any(|name| name.eq_ignore_ascii_case(host)) {
        return Ok(());
    }
    Err(forbidden(format!(
        "the node does not know itself as {host:?}: use its IP address, or add the name to http.hosts"
    )))
}

/// The origin of the web page that sent the request; `None` for the node itself and other programs.
fn foreign_origin(
    config: &HttpConfig,
    headers: &HeaderMap,
) -> Result<Option<HeaderValue>, Problem> {
    let Some(origin) = headers.get(header::ORIGIN) else { return Ok(None) };
    let host = headers.get(header::HOST).map_or(&b""[..], HeaderValue::as_bytes);
    let scheme = origin.as_bytes().strip_suffix(host).filter(|_| !host.is_empty());
    // A proxy may have replaced the host. No page can set this header, and browsers send it only
    // with TLS or to their own machine, so not to a name that an attacker's DNS points here.
    let is_own = headers.get("sec-fetch-site").is_some_and(|site| site == "same-origin");
    if is_own || matches!(scheme, Some(b"http://" | b"https://")) {
        return Ok(None);
    }
    let is_same = |allowed: &str| allowed.as_bytes().eq_ignore_ascii_case(origin.as_bytes());
    if config.origins.0.iter().any(|allowed| allowed == "*" || is_same(allowed)) {
        return Ok(Some(origin.clone()));
    }
    Err(forbidden(format!(
        "web pages of {} may not use the node: allow them with http.origins",
        String::from_utf8_lossy(origin.as_bytes())
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Names;

    fn headers(host: &str, origin: Option<&str>) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(header::HOST, host.parse().unwrap());
        if let Some(origin) = origin {
            headers.insert(header::ORIGIN, origin.parse().unwrap());
        }
        headers
    }

    #[test]
    fn names_that_anybody_can_point_here_are_refused() {
        let hosts = Names(vec!["db.example.com".to_owned()]);
        let config = HttpConfig { hosts, ..HttpConfig::default() };
        let is_known = |host: &str| check_host(&config, &headers(host, None)).is_ok();
        for host in
            ["127.0.0.1:7400", "[::1]:7400", "192.0.2.1", "LocalHost:1", "db.example.com:80"]
        {
            assert!(is_known(host), "{host}");
        }
        for host in
            ["evil.example", "127.0.0.1.evil.example:7400", "localhost.evil.example", "", "a b"]
        {
            assert!(!is_known(host), "{host}");
        }
    }

    #[test]
    fn behind_a_proxy_the_browser_tells_whose_page_it_is() {
        for (site, is_own) in [("same-origin", true), ("same-site", false), ("cross-site", false)] {
            let mut headers = headers("127.0.0.1:7400", Some("https://db.example.com"));
            headers.insert("sec-fetch-site", site.parse().unwrap());
            assert_eq!(foreign_origin(&HttpConfig::default(), &headers).is_ok(), is_own);
        }
    }

    #[test]
    fn web_pages_of_other_origins_are_refused_unless_they_are_allowed() {
        let origins = Names(vec!["https://console.example".to_owned()]);
        let config = HttpConfig { origins, ..HttpConfig::default() };
        let origin = |origin| foreign_origin(&config, &headers("localhost:7400", origin)).ok();
        assert_eq!(origin(None), Some(None));
        assert_eq!(origin(Some("http://localhost:7400")), Some(None));
        let allowed = "https://console.example";
        assert_eq!(origin(Some(allowed)), Some(Some(HeaderValue::from_static(allowed))));
        for other in [
            "null",
            "http://localhost:8000",
            "http://evil.example",
            "http://evil-localhost:7400",
            "",
        ] {
            assert_eq!(origin(Some(other)), None, "{other}");
        }
    }
}
