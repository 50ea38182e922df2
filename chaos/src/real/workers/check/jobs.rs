//! G28: a job never comes after its acknowledgement was answered, and none is passed over. All jobs
//! have the same key and are in one log, so they must come in the order of their offsets.

use starling_sim::check::{Guarantee, Violation};

use super::timeline;

/// What a session has done or learned.
#[derive(Clone, Copy, Debug)]
pub(in crate::real::workers) enum Fact {
    /// The worker has received the job at this offset.
    Received(u64),
    /// The worker has begun to acknowledge this job, which may take effect at any later time.
    Acknowledging(u64),
    /// That acknowledgement was answered.
    Acknowledged(u64),
    /// The cluster says that this is the oldest unfinished job, or else the end of the log.
    Oldest(u64),
}

pub(in crate::real::workers) type Step = timeline::Step<Fact>;

/// Judges the steps of a queue.
pub(in crate::real::workers) fn check(queue: &str, steps: &[Step]) -> Option<Violation> {
    // The jobs below the first offset are done, and those below the second one may be.
    let mut done = 0_u64;
    let mut perhaps_done = 0_u64;
    timeline::first_violation(Guarantee::Queues, steps, |fact| {
        match fact {
            Fact::Received(offset) | Fact::Oldest(offset) if offset < done => {
                return Err(format!("the queue {queue} went back to the finished job {offset}"));
            }
            Fact::Received(offset) | Fact::Oldest(offset) if perhaps_done < offset => {
                return Err(format!(
                    "the queue {queue} is at {offset}, and job {perhaps_done} is unfinished"
                ));
            }
            Fact::Received(offset) | Fact::Oldest(offset) => done = offset,
            Fact::Acknowledging(offset) => perhaps_done = perhaps_done.max(offset + 1),
            Fact::Acknowledged(offset) => done = done.max(offset + 1),
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use super::Fact::{Acknowledged, Acknowledging, Oldest, Received};
    use super::*;

    /// Judges what follows a job that is done, and a second one that was received.
    fn after_a_job(facts: &[Fact]) -> Option<String> {
        let before = [Received(0), Acknowledging(0), Acknowledged(0), Received(1)];
        let all = before.iter().chain(facts);
        let steps: Vec<Step> = all.map(|&fact| Step { fact, at_us: 0 }).collect();
        check("shipping", &steps).map(|violation| violation.what)
    }

    #[test]
    fn a_job_whose_acknowledgement_got_no_answer_may_come_again_or_not() {
        assert_eq!(after_a_job(&[Acknowledging(1), Oldest(1), Received(1)]), None);
        assert_eq!(after_a_job(&[Acknowledging(1), Oldest(2), Received(2)]), None);
    }

    #[test]
    fn a_finished_job_does_not_come_again() {
        for fact in [Oldest(0), Received(0)] {
            let what = after_a_job(&[fact]).unwrap();
            assert_eq!(what, "the queue shipping went back to the finished job 0");
        }
    }

    #[test]
    fn an_unfinished_job_is_not_passed_over() {
        for fact in [Oldest(2), Received(2)] {
            let what = after_a_job(&[fact]).unwrap();
            assert_eq!(what, "the queue shipping is at 2, and job 1 is unfinished");
        }
    }
}
