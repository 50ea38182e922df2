//! Clients' requests to list, create, alter and drop keyspaces, and to require logins.
//!
//! Each of several released requests becomes the same [`Change`] here. What is invalid whatever
//! keyspaces exist is refused without asking other members.

use std::sync::Arc;

use starling_clock::HybridTime;
use starling_storage::KeyspaceId;
use starling_wire::{
    Header, KeyspaceInfo, KeyspaceOption, KeyspaceSettings, KeyspaceStep, Layout, Request, Response,
};

use super::{Agreement, contracts, nodes_for_keyspaces};
use crate::base::error::Refusal;
use crate::base::types::Client;
use crate::keyspaces::settings::ENVELOPES_SUFFIX;
use crate::keyspaces::settings::require;
use crate::keyspaces::{
    Alteration, Change, Fingerprint, Keyspace, KeyspaceSpec, LifecycleStep, WriteRule, is_internal,
};
use crate::runtime::kernel::{Kernel, known_part};
use crate::topology::format::Features;

impl Agreement {
    pub(crate) fn handle_request(
        &mut self,
        kernel: &mut Kernel,
        client: Client,
        header: &Header,
        request: Request,
    ) -> Result<(), Refusal> {
        if let Request::Contract { keyspace, request } = &request
            && let Some(response) = contracts::inquire(kernel, keyspace, request)?
        {
            kernel.answer(client, response);
            return Ok(());
        }
        let response = match request {
            Request::KeyspaceList | Request::KeyspaceLayouts | Request::KeyspaceDefinitions => {
                list(kernel, &request)
            }
            Request::KeyspaceStates => states(kernel)?,
            request => {
                let fingerprint = Fingerprint::of(header.request, &request);
                let change = change_of(kernel, request)?;
                return self.admit_change(kernel, client, header, change, fingerprint);
            }
        };
        kernel.answer(client, response);
        Ok(())
    }
}

fn list(kernel: &Kernel, request: &Request) -> Response {
    let info = |keyspace: &Arc<Keyspace>| {
        let partitioning = kernel.cluster.partitioning(keyspace);
        // A topic that has grown has partitions before its first one.
        let ring_partition = partitioning.ring_partition(0) % partitioning.step();
        KeyspaceInfo {
            id: keyspace.id.0,
            settings: keyspace.settings.to_settings(),
            ring_partition,
        }
    };
    let (keyspaces, is_complete) = (kernel.keyspaces.iter(), kernel.knows_all_keyspaces());
    match request {
        Request::KeyspaceLayouts => Response::KeyspaceLayouts {
            keyspaces: keyspaces
                .map(|it| (info(it), it.settings.to_layout(), it.settings.ttl_ms))
                .collect(),
            is_complete,
        },
        Request::KeyspaceDefinitions => Response::KeyspaceDefinitions {
            keyspaces: keyspaces
                .map(|it| (info(it), it.settings.to_layout(), it.settings.to_options().into()))
                .collect(),
            is_complete,
        },
        _ => Response::Keyspaces { keyspaces: keyspaces.map(info).collect(), is_complete },
    }
}

fn states(kernel: &Kernel) -> Result<Response, Refusal> {
    if !kernel.knows_all_keyspaces() {
        return Err(Refusal::KeyspacesMissing);
    }
    let keyspaces = kernel.keyspaces.stored().filter_map(|keyspace| keyspace.state()).collect();
    Ok(Response::KeyspaceStates { keyspaces, time_ms: latest_time_ms(kernel) })
}

/// No event that this node has seen is stamped after this.
pub(crate) fn latest_time_ms(kernel: &Kernel) -> u64 {
    kernel.time.clock.last().physical_ms().max(kernel.time.known_ms(kernel.now))
}

/// The time before which the events of a restore must be stamped; `None` for any other keyspace.
pub(crate) fn restores_before(kernel: &Kernel, keyspace: &Keyspace) -> Option<HybridTime> {
    let began = keyspace.import.filter(|_| keyspace.is_restoring())?.began;
    // A standby takes events that are newer than itself, but none that are ahead of the cluster.
    let now_ms = keyspace.lifecycle.standby.map_or(0, |_| latest_time_ms(kernel));
    Some(began.max(HybridTime::new(now_ms.min(HybridTime::PHYSICAL_MS_MAX), 0)))
}

fn change_of(kernel: &Kernel, request: Request) -> Result<Change, Refusal> {
    match request {
        Request::KeyspaceCreate { settings } => create(kernel, settings, Layout::default(), &[]),
        Request::KeyspaceCreateWith { settings, layout } => create(kernel, settings, layout, &[]),
        Request::KeyspaceCreateExpiring { settings, layout, ttl_ms } => {
            let ttl = Setting::Ttl(Some(ttl_ms));
            create(kernel, settings, layout, &[ttl])
        }
        Request::KeyspaceDefine { settings, layout, options } => {
            let options = options.iter().map(|option| Setting::of(kernel, *option));
            create(kernel, settings, layout, &options.collect::<Result<Vec<_>, _>>()?)
        }
        Request::KeyspaceAlter { name, settings } => {
            let (known, node_ms) = (kernel.keyspaces.get(&name), kernel.limits.topic_history_ms);
            let implied = known.and_then(|it| it.settings.implied_change(&settings.0, node_ms));
            let alteration = Alteration::Settings(settings.0.into_iter().chain(implied).collect());
            Ok(Change::Alter { name: known_part(&name), id: None, alteration })
        }
        Request::KeyspaceStep { name, id, step } => {
            change_of_step(kernel, name.0, KeyspaceId(id), step)
        }
        Request::KeyspaceDrop { name, id } => {
            let is_kept = kernel.features().has_keyspace_lifecycle();
            Ok(Change::Drop { name: known_part(&name), id: id.map(KeyspaceId), is_kept })
        }
        Request::Contract { keyspace, request } => contracts::change_of(kernel, &keyspace, request),
        Request::RequireLogins(are_required) => {
            kernel.require(Features::has_login_requirement)?;
            Ok(Change::RequireLogins(are_required))
        }
        _ => unreachable!("it changes no keyspace"),
    }
}

/// A [`KeyspaceOption`] that this node knows.
#[derive(Clone, Copy, Debug)]
enum Setting {
    Ttl(Option<u64>),
    CompactedLog(bool),
    Ordered(bool),
    ConditionalOnly(bool),
    ReadOnly(bool),
}

impl Setting {
    fn of(kernel: &Kernel, KeyspaceOption { tag, value }: KeyspaceOption) -> Result<Self, Refusal> {
        let sealing = |setting| kernel.require(Features::has_seals).map(|()| setting);
        match (tag, value) {
            (KeyspaceOption::TTL_MS, _) => Ok(Self::Ttl(Some(value).filter(|ms| *ms != 0))),
            (KeyspaceOption::COMPACTED_LOG, 0 | 1) => {
                kernel.require(Features::has_compacted_logs)?;
                Ok(Self::CompactedLog(value == 1))
            }
            (KeyspaceOption::ORDERED, 0 | 1) => sealing(Self::Ordered(value == 1)),
            (KeyspaceOption::CONDITIONAL_ONLY, 0 | 1) => sealing(Self::ConditionalOnly(value == 1)),
            (KeyspaceOption::READ_ONLY, 0 | 1) => sealing(Self::ReadOnly(value == 1)),
            _ => Err(Refusal::KeyspaceSettingsInvalid(
                "the node does not know an option of the keyspace: upgrade the nodes",
            )),
        }
    }
}

fn create(
    kernel: &Kernel,
    mut settings: KeyspaceSettings,
    layout: Layout,
    options: &[Setting],
) -> Result<Change, Refusal> {
    let is_new = kernel.keyspaces.get(&settings.name).is_none();
    let table = settings.name.strip_suffix(ENVELOPES_SUFFIX);
    if is_new && table.is_some_and(|table| kernel.keyspaces.get(table).is_some()) {
        return Err(Refusal::KeyspaceSettingsInvalid(
            "this name would hide the envelopes of the keyspace without .debezium from Kafka's clients",
        ));
    }
    let mut ttl_ms = None;
    let mut is_compacted = false;
    let mut is_ordered = false;
    for option in options {
        match *option {
            Setting::Ttl(ms) => ttl_ms = ms,
            Setting::CompactedLog(is_on) => is_compacted = is_on,
            Setting::Ordered(is_on) => is_ordered = is_on,
            Setting::ConditionalOnly(is_on) => settings.conditional_only = is_on,
            Setting::ReadOnly(is_on) => require(!is_on, "a new keyspace cannot be read-only")?,
        }
    }
    if ttl_ms.is_some() {
        kernel.require(Features::has_expiry)?;
    }
    if layout != Layout::default() {
        kernel.require(Features::has_key_layouts)?;
    }
    let members = nodes_for_keyspaces(kernel, &kernel.keyspaces);
    let mut spec = KeyspaceSpec::from_request(settings, layout, ttl_ms, members)?;
    if spec.history_versions_max.is_none() && spec.history_age_ms_max.is_none() {
        spec.history_age_ms_max = spec.default_history_ms(kernel.limits.topic_history_ms);
    }
    if is_compacted {
        spec.set_compaction(true, kernel.limits.topic_history_ms);
    }
    if is_ordered && !spec.is_ordered() {
        require(!is_internal(&spec.name), "the cluster's own keyspaces cannot be ordered")?;
        spec.writes = WriteRule::Ordered;
    }
    // The defaults stay open, because the members may change before this is decided.
    check_partitions(kernel, spec.clone().complete(members)?.log_count())?;
    Ok(Change::Create(spec))
}

fn change_of_step(
    kernel: &Kernel,
    name: String,
    id: KeyspaceId,
    step: KeyspaceStep,
) -> Result<Change, Refusal> {
    let alteration = match step {
        // A purge adds nothing that an earlier release would not know.
        KeyspaceStep::Purge => {
            return Ok(Change::Lifecycle { name, id, step: LifecycleStep::Purge });
        }
        KeyspaceStep::Undrop => {
            kernel.require(Features::has_keyspace_lifecycle)?;
            return Ok(Change::Lifecycle { name, id, step: LifecycleStep::Undrop });
        }
        KeyspaceStep::Protect(is_protected) => Alteration::Protect(is_protected),
        KeyspaceStep::Ttl(ttl_ms) => Alteration::Ttl(ttl_ms),
        KeyspaceStep::Set(option) => match Setting::of(kernel, option)? {
            Setting::Ttl(ttl_ms) => Alteration::Ttl(ttl_ms),
            Setting::Ordered(is_on) => Alteration::Ordered(is_on),
            Setting::ConditionalOnly(is_on) => Alteration::ConditionalOnly(is_on),
            Setting::ReadOnly(is_on) => Alteration::ReadOnly(is_on),
            Setting::CompactedLog(is_compacted) => {
                Alteration::CompactLog { is_compacted, node_ms: kernel.limits.topic_history_ms }
            }
        },
        KeyspaceStep::Grow(count) => {
            check_partitions(kernel, count)?;
            Alteration::Grow(count)
        }
        KeyspaceStep::Compact(lag_ms) => {
            Alteration::Compact { lag_ms, history_ms: kernel.limits.topic_history_ms }
        }
        KeyspaceStep::CompactWithin(ms) => {
            kernel.require(Features::has_short_retention)?;
            Alteration::CompactWithin(ms)
        }
        KeyspaceStep::DeleteRecords { partition, before } => {
            Alteration::DeleteRecords(partition, before)
        }
    };
    kernel.require(Features::has_keyspace_lifecycle)?;
    Ok(Change::Alter { name, id: Some(id), alteration })
}

fn check_partitions(kernel: &Kernel, count: u32) -> Result<(), Refusal> {
    let fits = count <= kernel.cluster.epoch().partitions().count();
    require(fits, "a keyspace has at most as many partitions as the ring")
}
