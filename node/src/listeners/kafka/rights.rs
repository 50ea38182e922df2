//! Users and their rights as Kafka's ACLs and SCRAM credentials.
//!
//! Invariants:
//!
//! - These are views. Kafka's ACLs are finer than our rights, so a change would grant more or less
//!   than it says, and is refused.
//! - Only those who may read the users' keyspace see them, and nobody sees a key.

use std::collections::{BTreeMap, BTreeSet};

use super::messages::{
    Acl, AclFilter, AclResource, AlterUsersRequest, AlterUsersResponse, AlteredUser,
    ChangeAclsRequest, Code, CreateAclsResponse, CreatedAcl, DeleteAclsResponse, DeletedAcls,
    DescribeAclsResponse, DescribeUsersRequest, DescribeUsersResponse, DescribedUser,
    ScramCredential,
};
use super::topics::Outcome;
use super::{Kafka, code_of};
use crate::access::{GROUP_PREFIX, Right, USERS, User};

/// In a filter, this stands for all kinds, patterns, operations or permissions.
const ANY: i8 = 1;
/// Kinds of resources.
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
/// Kinds of patterns. The first is for filters: all patterns that apply to a name.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
/// Operations.
const ALL: i8 = 2;
const READ: i8 = 3;
const WRITE: i8 = 4;
/// The only permission that there is here.
const ALLOW: i8 = 3;
/// All resources of a kind, or all hosts.
const WILDCARD: &str = "*";
/// SCRAM-SHA-256 and SCRAM-SHA-512.
const MECHANISMS: [i8; 2] = [1, 2];

const ACLS_ARE_A_VIEW: &str = "ACLs only show rights: change them with `starling user grant`";
const USERS_ARE_A_VIEW: &str = "passwords are set with `starling user`";

/// The kind of resources, their name, and the kind of pattern that it is.
type Resource = (i8, String, i8);

/// Whether the client may see all users, and the node knows them.
fn check(kafka: &Kafka) -> Result<(), Outcome> {
    kafka.check(Right::Read, USERS).map_err(|error| {
        let is_final = code_of(&error) == Code::TopicAuthorizationFailed;
        let code = if is_final { Code::ClusterAuthorizationFailed } else { Code::RequestTimedOut };
        (code, Some(error.message.0))
    })?;
    let text = "the node has not read all users yet".to_owned();
    if kafka.handle.access().has_users() {
        Ok(())
    } else {
        Err((Code::RequestTimedOut, Some(text)))
    }
}

/// The operations that a user may carry out on resources.
fn acls_of(user: &User, needs_group_grants: bool) -> BTreeSet<(Resource, i8)> {
    let mut acls = BTreeSet::new();
    for (granted, rights) in &user.grants {
        let group = granted.strip_prefix(GROUP_PREFIX);
        let (kind, name) = group.map_or((TOPIC, granted.as_str()), |name| (GROUP, name));
        let resource = match name.strip_suffix('*') {
            Some(prefix) if !prefix.is_empty() => (kind, prefix.to_owned(), PREFIXED),
            _ => (kind, name.to_owned(), LITERAL),
        };
        let operation = |right: &Right| match right {
            Right::Read => READ,
            Right::Write => WRITE,
            Right::Admin => ALL,
        };
        acls.extend(rights.iter().map(|right| (resource.clone(), operation(right))));
    }
    let groups = (GROUP, WILDCARD.to_owned(), LITERAL);
    if user.has(Right::Admin, None) {
        acls.extend([(groups, ALL), ((CLUSTER, "kafka-cluster".to_owned(), LITERAL), ALL)]);
    } else if !needs_group_grants && user.has_anywhere(Right::Read) {
        acls.insert((groups, READ));
    }
    acls
}

impl AclFilter {
    fn matches(&self, (kind, name, pattern): &Resource, acl: &Acl) -> bool {
        let is = |wanted: i8, found: i8| wanted == ANY || wanted == found;
        let is_text = |wanted: Option<&str>, found: &str| wanted.is_none_or(|it| it == found);
        let is_named = match (self.pattern, self.name.as_deref()) {
            (MATCH, None) => true,
            (MATCH, Some(wanted)) if *pattern == PREFIXED => wanted.starts_with(name),
            (MATCH, Some(wanted)) => wanted == name || name == WILDCARD,
            (_, wanted) => is(self.pattern, *pattern) && is_text(wanted, name),
        };
        is_named
            && is(self.kind, *kind)
            && is(self.operation, acl.operation)
            && is(self.permission, acl.permission)
            && is_text(self.principal.as_deref(), &acl.principal)
            && is_text(self.host.as_deref(), &acl.host)
    }
}

/// The rights that match a filter.
pub(super) fn acls(kafka: &Kafka, filter: &AclFilter) -> DescribeAclsResponse {
    let access = kafka.handle.access();
    let checked = if access.is_enabled() {
        check(kafka)
    } else {
        Err((Code::SecurityDisabled, Some("access.enabled is not set".to_owned())))
    };
    if let Err((error, message)) = checked {
        return DescribeAclsResponse { error, message, ..DescribeAclsResponse::default() };
    }
    let mut found = BTreeMap::<Resource, Vec<Acl>>::new();
    for (name, user) in access.users() {
        for (resource, operation) in acls_of(&user, access.needs_group_grants()) {
            let (principal, host) = (format!("User:{name}"), WILDCARD.to_owned());
            let acl = Acl { principal, host, operation, permission: ALLOW };
            if filter.matches(&resource, &acl) {
                found.entry(resource).or_default().push(acl);
            }
        }
    }
    let resource = |((kind, name, pattern), acls)| AclResource { kind, name, pattern, acls };
    let resources = found.into_iter().map(resource).collect();
    DescribeAclsResponse { resources, ..DescribeAclsResponse::default() }
}

/// The code and the words with which a change of ACLs is refused.
fn refusal(kafka: &Kafka) -> Outcome {
    let is_enabled = kafka.handle.access().is_enabled();
    let code = if is_enabled { Code::PolicyViolation } else { Code::SecurityDisabled };
    (code, Some(ACLS_ARE_A_VIEW.to_owned()))
}

pub(super) fn create_acls(kafka: &Kafka, request: &ChangeAclsRequest) -> CreateAclsResponse {
    let (error, message) = refusal(kafka);
    let results = vec![CreatedAcl { error, message }; request.acls.len()];
    CreateAclsResponse { throttle_ms: 0, results }
}

pub(super) fn delete_acls(kafka: &Kafka, request: &ChangeAclsRequest) -> DeleteAclsResponse {
    let (error, message) = refusal(kafka);
    let results = vec![DeletedAcls { error, message, acls: Vec::new() }; request.acls.len()];
    DeleteAclsResponse { throttle_ms: 0, results }
}

/// The users that have a password. Each password works with both kinds of SCRAM.
pub(super) fn users(kafka: &Kafka, request: DescribeUsersRequest) -> DescribeUsersResponse {
    let access = kafka.handle.access();
    let mut iterations = BTreeMap::new();
    // Otherwise no password counts at this node.
    if access.needs_users() {
        if let Err((error, message)) = check(kafka) {
            return DescribeUsersResponse { error, message, ..DescribeUsersResponse::default() };
        }
        let users = access.users().into_iter();
        iterations.extend(users.filter_map(|(name, it)| Some((name, it.password?.iterations))));
    }
    let mut names: BTreeSet<_> = request.users.into_iter().flatten().map(|it| it.name).collect();
    if names.is_empty() {
        names.extend(iterations.keys().cloned());
    }
    let describe = |name: String| {
        let Some(iterations) = iterations.get(&name).map(|it| it.get().cast_signed()) else {
            let (error, message) = (Code::ResourceNotFound, Some("it has no password".to_owned()));
            return DescribedUser { name, error, message, credentials: Vec::new() };
        };
        let credentials = MECHANISMS.map(|mechanism| ScramCredential { mechanism, iterations });
        DescribedUser { name, credentials: credentials.into(), ..DescribedUser::default() }
    };
    let users = names.into_iter().map(describe).collect();
    DescribeUsersResponse { users, ..DescribeUsersResponse::default() }
}

pub(super) fn alter_users(request: AlterUsersRequest) -> AlterUsersResponse {
    let deleted = request.deletions.into_iter().map(|it| it.name);
    let names: BTreeSet<_> =
        request.upsertions.into_iter().map(|it| it.name).chain(deleted).collect();
    let message = Some(USERS_ARE_A_VIEW.to_owned());
    let refuse =
        |name| AlteredUser { name, error: Code::PolicyViolation, message: message.clone() };
    AlterUsersResponse { throttle_ms: 0, users: names.into_iter().map(refuse).collect() }
}
