//! Clients' requests about standbys.

use starling_storage::KeyspaceId;
use starling_wire::{Header, Response, StandbyRequest, StandbySource, StandbyState};

use super::{check_disks, restored_spec};
use crate::agreement::Agreement;
use crate::base::error::Refusal;
use crate::base::limits::KEYSPACES_MAX;
use crate::base::types::Client;
use crate::keyspaces::settings::require;
use crate::keyspaces::{Change, KeyspaceSpec, StandbyChange, is_internal};
use crate::runtime::kernel::Kernel;
use crate::topology::format::Features;

pub(crate) fn handle(
    kernel: &mut Kernel,
    agreement: &mut Agreement,
    client: Client,
    header: &Header,
    request: StandbyRequest,
) -> Result<(), Refusal> {
    let change = match request {
        StandbyRequest::List => {
            let standbys = list(kernel)?;
            kernel.answer(client, Response::Standbys(standbys.into()));
            return Ok(());
        }
        StandbyRequest::Begin(source) => begin(kernel, &source)?,
        StandbyRequest::Reached(times) => {
            let times = times.iter().take(KEYSPACES_MAX).map(|&(id, ms)| (KeyspaceId(id), ms));
            StandbyChange::Reached(times.collect())
        }
        StandbyRequest::Enter(ids, phase) => {
            let ids = ids.iter().take(KEYSPACES_MAX).copied().map(KeyspaceId);
            StandbyChange::Enter(ids.collect(), phase)
        }
    };
    kernel.require(Features::has_standbys)?;
    agreement.handle_change(kernel, client, header, Change::Standby(change))
}

fn list(kernel: &Kernel) -> Result<Vec<StandbyState>, Refusal> {
    if !kernel.knows_all_keyspaces() {
        return Err(Refusal::KeyspacesMissing);
    }
    let states = kernel.keyspaces.standbys().filter_map(|(keyspace, standby)| {
        Some(StandbyState {
            keyspace: keyspace.state()?,
            until_ms: standby.until_ms,
            phase: standby.phase,
            has_lost_disk: check_disks(kernel, keyspace).is_err(),
        })
    });
    Ok(states.collect())
}

fn begin(kernel: &Kernel, from: &StandbySource) -> Result<StandbyChange, Refusal> {
    require(!is_internal(&from.name), "the cluster's own keyspaces have no standbys")?;
    let spec = restored_spec(kernel, &from.name, &from.settings, from.replication)?;
    Ok(StandbyChange::Begin {
        spec: Box::new(KeyspaceSpec { ttl_ms: from.ttl_ms, ..spec }),
        former: KeyspaceId(from.former),
        source: from.source,
        disks: kernel.storing_disks(),
    })
}
