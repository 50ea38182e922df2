//! Samples of facts, and of the requirement of logins.

use starling_wire::{Fact, Request, Response};

pub(crate) fn requests() -> [Request; 3] {
    let of_keyspace = Request::KeyspaceFacts { keyspace: "orders".into() };
    [Request::Health, of_keyspace, Request::RequireLogins(true)]
}

pub(crate) fn responses() -> [Response; 2] {
    let facts = vec![
        Fact::number("certificate", "node", 1_800_000_000),
        Fact::text("setting", "access.enabled", "true"),
    ];
    [Response::Facts(facts.into()), Response::LoginsSet { nodes: 3 }]
}
