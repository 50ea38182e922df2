//! Samples of the messages about standbys.

use starling_wire::{
    KeyspaceStage, KeyspaceState, Request, Response, StandbyPhase, StandbyRequest, StandbySource,
    StandbyState,
};

pub(crate) fn requests() -> Vec<Request> {
    let source = StandbySource {
        name: "orders".into(),
        former: 300,
        source: 1 << 40,
        settings: vec![2].into(),
        replication: Some(3),
        ttl_ms: None,
    };
    let requests = [
        StandbyRequest::List,
        StandbyRequest::Begin(source),
        StandbyRequest::Reached(vec![(300, 1 << 40)].into()),
        StandbyRequest::Enter(vec![300].into(), StandbyPhase::Stopped),
        StandbyRequest::Enter(vec![300, 7].into(), StandbyPhase::Ending),
    ];
    requests.map(Request::Standby).into()
}

pub(crate) fn responses() -> Vec<Response> {
    let keyspace = KeyspaceState {
        id: 7,
        name: "orders".into(),
        partitions: 16,
        settings: vec![2].into(),
        created_ms: 1 << 40,
        stage: KeyspaceStage::Restoring,
        is_protected: false,
        source: Some(9),
        former: Some(300),
        ttl_ms: None,
    };
    let phase = StandbyPhase::Following;
    let standby = StandbyState { keyspace, until_ms: 1 << 40, phase, has_lost_disk: true };
    vec![Response::Standbys(vec![standby].into())]
}
