//! Times the phases of a change by polling one node. A phase counts from the last look before it to
//! the first one after it, so no duration is too short.

use std::ops::Range;
use std::pin::pin;
use std::time::{Duration, Instant};

use super::nodes::{metric, metrics};
use super::{POLL, RingError};
use crate::load::now;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Stable,
    Copying,
    Joint,
}

/// How a change went.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Phases {
    /// From the first target to the last switch.
    pub(super) time: Range<Instant>,
    /// All time in which learners were copying.
    pub(super) copying: Duration,
    /// The longest joint epoch.
    pub(super) joint: Duration,
}

/// Watches the node at `address` until `changing` has ended.
pub(super) async fn watch(
    address: &str,
    changing: impl Future<Output = Result<(), RingError>>,
) -> Result<Phases, RingError> {
    let (mut changing, mut looks) = (pin!(changing), vec![look(address).await?]);
    let looking = async {
        loop {
            tokio::time::sleep(POLL).await;
            match look(address).await {
                Ok(look) => looks.push(look),
                Err(error) => return Err(error),
            }
        }
    };
    tokio::select! {
        result = &mut changing => result?,
        result = looking => return result,
    }
    looks.push(look(address).await?);
    of(&looks).ok_or_else(|| RingError::Wrong("the ring has not changed".to_owned()))
}

/// The epoch and the phase of a node at one moment.
#[derive(Clone, Copy, Debug)]
struct Look {
    at: Instant,
    epoch: f64,
    phase: Phase,
}

async fn look(address: &str) -> Result<Look, RingError> {
    let metrics = metrics(address).await?;
    let is = |phase| metric(&metrics, &format!("starling_ring_phase{{phase=\"{phase}\"}}"));
    let phase = match (is("copying")? > 0.0, is("joint")? > 0.0) {
        (true, _) => Phase::Copying,
        (_, true) => Phase::Joint,
        _ => Phase::Stable,
    };
    Ok(Look { at: now(), epoch: metric(&metrics, "starling_ring_epoch")?, phase })
}

/// `None` if the epoch never changed.
fn of(looks: &[Look]) -> Option<Phases> {
    let pairs = || looks.iter().zip(&looks[1..]);
    let is_in = |phase, (one, next): &(&Look, &Look)| one.phase == phase || next.phase == phase;
    let is_moving =
        |pair: &(&Look, &Look)| is_in(Phase::Copying, pair) || is_in(Phase::Joint, pair);
    // Joining and leaving take epochs too, which count only if the change fell between two looks.
    let mut moving: Vec<_> = pairs().filter(is_moving).collect();
    if moving.is_empty() {
        moving = pairs().filter(|(one, next)| one.epoch < next.epoch).collect();
    }
    let time = moving.first()?.0.at..moving.last()?.1.at;
    let (mut copying, mut joint, mut since) = (Duration::ZERO, Duration::ZERO, time.start);
    for pair @ (one, next) in moving {
        if !is_in(Phase::Joint, &pair) || is_in(Phase::Copying, &pair) {
            copying += next.at - one.at;
        }
        if one.phase != Phase::Joint {
            since = one.at;
        }
        if next.phase != Phase::Copying || one.phase == Phase::Joint {
            joint = joint.max(next.at - since);
        }
    }
    Some(Phases { time, copying, joint })
}

#[cfg(test)]
mod tests {
    use super::Phase::{Copying, Joint, Stable};
    use super::*;

    /// Start, end, time of copying and longest joint epoch, in seconds, of one look a second.
    fn timed(looks: &[(u8, Phase)]) -> Option<[u64; 4]> {
        let began = now();
        let look = |(second, &(epoch, phase))| Look {
            at: began + Duration::from_secs(second),
            epoch: f64::from(epoch),
            phase,
        };
        let Phases { time, copying, joint } = of(&(0..).zip(looks).map(look).collect::<Vec<_>>())?;
        Some([time.start - began, time.end - began, copying, joint].map(|it| it.as_secs()))
    }

    #[test]
    fn no_phase_is_measured_too_short() {
        let seen = [(1, Stable), (2, Stable), (3, Copying), (4, Joint), (4, Joint), (5, Stable)];
        assert_eq!(timed(&seen), Some([1, 5, 2, 3]));
        let short_joint = [(2, Stable), (3, Copying), (3, Copying), (5, Stable), (6, Stable)];
        assert_eq!(timed(&short_joint), Some([0, 3, 3, 1]));
        assert_eq!(timed(&[(2, Stable), (2, Stable), (5, Stable)]), Some([1, 2, 1, 1]));
        assert_eq!(timed(&[(2, Stable), (2, Stable)]), None);
    }
}
