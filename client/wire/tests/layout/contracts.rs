//! Samples of the messages about schemas and owners.

use starling_wire::{
    ContractRequest, ContractResponse, Request, Response, SchemaChange, StepRefusal, Violation,
};

pub(crate) fn requests() -> Vec<Request> {
    let alter = |schema, owner: Option<&str>| ContractRequest::Alter {
        id: 1 << 40,
        schema,
        owner: owner.map(Into::into),
        is_forced: owner.is_none(),
    };
    let requests = [
        ContractRequest::Get,
        alter(SchemaChange::Keep, Some("Billing")),
        alter(SchemaChange::Set("true".into()), None),
        alter(SchemaChange::Remove, None),
        ContractRequest::Restore { id: 300, contract: vec![1, 2].into() },
        ContractRequest::Hashes,
    ];
    requests.map(|request| Request::Contract { keyspace: "orders".into(), request }).into()
}

pub(crate) fn responses() -> Vec<Response> {
    let contract = vec![1, 2].into();
    let violation = Box::new(Violation::new("total", "minimum", "is less than 0"));
    vec![
        Response::Contract(ContractResponse::Contract {
            id: 300,
            contract,
            has_key_index: true,
            nodes: 3,
        }),
        Response::Contract(ContractResponse::Hashes(vec![(300, 1 << 40)].into())),
        Response::TransactionRefused { step: 1, reason: StepRefusal::Unfit(violation) },
    ]
}
