//! The messages for ACLs, quotas and the users of SCRAM.

use bytes::Bytes;

use super::Code;
use crate::listeners::kafka::protocol::{Malformed, Reader, Wire, Writer, messages};

messages! {
    /// It is the whole request to describe ACLs. `None` matches all.
    AclFilter {
        kind: i8,
        name: Option<String>,
        pattern: i8,
        principal: Option<String>,
        host: Option<String>,
        operation: i8,
        permission: i8,
    }
    DescribeAclsResponse {
        throttle_ms: i32,
        error: Code,
        message: Option<String>,
        resources: Vec<AclResource>,
    }
    AclResource {
        kind: i8,
        name: String,
        pattern: i8,
        acls: Vec<Acl>,
    }
    Acl {
        principal: String,
        host: String,
        operation: i8,
        permission: i8,
    }

    /// To create ACLs, or to delete those that match.
    ChangeAclsRequest {
        acls: Vec<AclFilter>,
    }
    CreateAclsResponse {
        throttle_ms: i32,
        results: Vec<CreatedAcl>,
    }
    CreatedAcl {
        error: Code,
        message: Option<String>,
    }
    DeleteAclsResponse {
        throttle_ms: i32,
        results: Vec<DeletedAcls>,
    }
    DeletedAcls {
        error: Code,
        message: Option<String>,
        /// There never are any, so their layout does not matter.
        acls: Vec<i8>,
    }

    /// No client has a quota, whatever the request asks for.
    DescribeClientQuotasResponse {
        throttle_ms: i32,
        error: Code,
        message: Option<String>,
        quotas: Vec<i8>,
    }

    DescribeUsersRequest {
        /// `None` or empty: all.
        users: Option<Vec<UserName>>,
    }
    UserName {
        name: String,
    }
    DescribeUsersResponse {
        throttle_ms: i32,
        error: Code,
        message: Option<String>,
        users: Vec<DescribedUser>,
    }
    DescribedUser {
        name: String,
        error: Code,
        message: Option<String>,
        credentials: Vec<ScramCredential>,
    }
    ScramCredential {
        mechanism: i8,
        iterations: i32,
    }

    AlterUsersRequest {
        deletions: Vec<ScramDeletion>,
        upsertions: Vec<ScramUpsertion>,
    }
    ScramDeletion {
        name: String,
        mechanism: i8,
    }
    ScramUpsertion {
        name: String,
        mechanism: i8,
        iterations: i32,
        salt: Bytes,
        salted_password: Bytes,
    }
    AlterUsersResponse {
        throttle_ms: i32,
        users: Vec<AlteredUser>,
    }
    AlteredUser {
        name: String,
        error: Code,
        message: Option<String>,
    }
}
