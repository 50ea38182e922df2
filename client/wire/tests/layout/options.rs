//! Samples of the options of keyspaces, and of the start of a group.

use starling_wire::{
    GroupRequest, GroupResponse, KeyspaceInfo, KeyspaceOption, KeyspaceSettings, KeyspaceStep,
    Layout, Request, Response,
};

fn settings() -> KeyspaceSettings {
    KeyspaceSettings { name: "orders".into(), ..KeyspaceSettings::default() }
}

pub(crate) fn requests() -> [Request; 4] {
    let options = KeyspaceOption::list(Some(300), true).into();
    let step = KeyspaceStep::Set(KeyspaceOption::compacted_log(false));
    [
        Request::KeyspaceDefine { settings: settings(), layout: Layout::default(), options },
        Request::KeyspaceDefinitions,
        Request::KeyspaceStep { name: "orders".into(), id: 300, step },
        Request::Group { group: "mail".into(), request: GroupRequest::Start { keyspace: 300 } },
    ]
}

pub(crate) fn responses() -> [Response; 2] {
    let info = KeyspaceInfo { id: 300, settings: settings(), ring_partition: 7 };
    let keyspaces = vec![(info, Layout::default(), KeyspaceOption::list(None, true).into())].into();
    [
        Response::KeyspaceDefinitions { keyspaces, is_complete: true },
        Response::Group(GroupResponse::Start(vec![0, 70_000].into())),
    ]
}
