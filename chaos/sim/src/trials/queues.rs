//! Trials in which the node that serves a queue's partition changes around an acknowledgement.

use starling_wire::Verdict;

use crate::Script;
use crate::history::History;

/// Both sides have noticed a cut after this long, in milliseconds.
const NOTICED_MS: u64 = 300;

/// The server loses its power at the moment at which it answers an acknowledgement.
pub(super) fn killed_after_ack(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    let job = script.lease_first_job();
    let servers = script.servers_of(job);
    script.settle_job(servers[0], job, &Verdict::Done);
    script.crash(servers[0]);
    script.run_ms(1_100);
    script.receive_job(servers[1]);
    script.finish()
}

/// Two nodes serve one partition across a cut link. The job is done at the second one, while the first
/// still takes it for ready.
pub(super) fn two_servers(seed: u64) -> History {
    let mut script = Script::recorded(seed, 3);
    let job = script.lease_first_job();
    let servers = script.servers_of(job);
    script.settle_job(servers[0], job, &Verdict::Release);
    script.cut(servers[0], servers[1]);
    script.run_ms(NOTICED_MS);
    let job = script.receive_job(servers[1]).unwrap_or(job);
    script.settle_job(servers[1], job, &Verdict::Done);
    script.run_ms(10);
    script.receive_job(servers[0]);
    script.finish()
}
