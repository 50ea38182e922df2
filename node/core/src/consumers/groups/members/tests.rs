use super::super::records;
use super::*;
use crate::base::types::ConnectionId;
use crate::testing::page;

const SESSION_MS: u64 = 10_000;
const REBALANCE_MS: u64 = 60_000;

/// A group and the requests that were made of it.
#[derive(Default)]
struct Rig {
    members: Members,
    now: Instant,
    asked: u64,
    /// What those who join say of themselves.
    metadata: Blob,
    answers: BTreeMap<u64, GroupResponse>,
}

impl Rig {
    fn of_term(term: u64) -> Self {
        let mut rig = Self::default();
        rig.members.enter_term(term);
        rig
    }

    fn client(&mut self) -> Client {
        self.asked += 1;
        Client::new(ConnectionId(1), self.asked)
    }

    fn collect(&mut self) {
        while let Some((client, response)) = self.members.poll_answer() {
            let before = self.answers.insert(client.id, response);
            assert_eq!(before, None, "a request is answered once");
        }
    }

    fn pass_ms(&mut self, ms: u64) {
        self.now = self.now.plus_ms(ms);
        while self.members.poll_timeout().is_some_and(|at| at <= self.now) {
            self.members.handle_timeout(self.now);
        }
        self.collect();
    }

    fn join_as(&mut self, member: &str, protocols: &[&str], instance: Option<&str>) -> u64 {
        let client = self.client();
        let protocol =
            |name: &&str| GroupProtocol { name: (*name).into(), metadata: self.metadata.clone() };
        let join = Join {
            member: member.into(),
            instance: instance.map(Into::into),
            client: "c".into(),
            kind: "consumer".into(),
            protocols: protocols.iter().map(protocol).collect(),
            session_ms: SESSION_MS,
            rebalance_ms: REBALANCE_MS,
        };
        let arrival = Arrival { order: (1, client.id), drawn: client.id };
        self.members.join(self.now, client, join, arrival);
        self.collect();
        client.id
    }

    fn join(&mut self, member: &str) -> u64 {
        self.join_as(member, &["range"], None)
    }

    fn sync(&mut self, member: &str, generation: u32, assigned: &[(&str, u8)]) -> u64 {
        let client = self.client();
        let assignments = assigned.iter().map(|(to, what)| ((*to).into(), vec![*what].into()));
        let assignments = assignments.collect();
        self.members.sync(self.now, client, (member, generation), assignments);
        self.collect();
        client.id
    }

    /// The id, generation and leader that a request to join was answered with.
    fn joined(&self, request: u64) -> (String, u32, String) {
        match self.answers.get(&request) {
            Some(GroupResponse::Joined { member, generation, leader, .. }) => {
                (member.0.clone(), *generation, leader.0.clone())
            }
            other => panic!("{other:?}"),
        }
    }

    fn refused(&self, request: u64) -> Option<GroupRefusal> {
        match self.answers.get(&request)? {
            GroupResponse::Refused(refusal) => Some(*refusal),
            other => panic!("{other:?}"),
        }
    }

    /// Two members with their assignments, in generation 1. The first one leads.
    fn of_two() -> (Self, String, String) {
        Self::of_instances([None, None])
    }

    fn start(&mut self, instance: &str) -> u64 {
        self.join_as("", &["range"], Some(instance))
    }

    /// As [`Self::of_two`].
    fn of_instances(instances: [Option<&str>; 2]) -> (Self, String, String) {
        let mut rig = Self::default();
        let [one, two] = instances.map(|instance| rig.join_as("", &["range"], instance));
        assert!(rig.answers.is_empty(), "the first one waits for others");
        rig.pass_ms(FIRST_WAIT_MS);
        let ((one, generation, leader), (two, ..)) = (rig.joined(one), rig.joined(two));
        assert_eq!((generation, &leader), (1, &one));
        let waiting = rig.sync(&two, 1, &[]);
        assert!(!rig.answers.contains_key(&waiting), "it waits for the leader");
        let leading = rig.sync(&one, 1, &[(&one, 1), (&two, 2)]);
        assert_eq!(rig.answers[&leading], GroupResponse::Assigned(vec![1].into()));
        assert_eq!(rig.answers[&waiting], GroupResponse::Assigned(vec![2].into()));
        (rig, one, two)
    }
}

#[test]
fn a_new_member_begins_a_generation_that_all_join() {
    let (mut rig, one, two) = Rig::of_two();
    let third = rig.join("");
    assert_eq!(rig.members.heartbeat(rig.now, (&one, 1)), Err(GroupRefusal::Rebalancing));
    let late = rig.sync(&two, 1, &[]);
    assert_eq!(rig.refused(late), Some(GroupRefusal::Rebalancing));
    let (first, second) = (rig.join(&one), rig.join(&two));
    assert_eq!(rig.joined(first), (one.clone(), 2, one.clone()));
    assert_eq!((rig.joined(second).1, rig.joined(third).1), (2, 2));
    assert_eq!(rig.members.heartbeat(rig.now, (&one, 1)), Err(GroupRefusal::OldGeneration));
    assert_eq!(rig.members.heartbeat(rig.now, (&one, 2)), Ok(()));
}

#[test]
fn who_falls_silent_or_does_not_join_again_is_removed() {
    let (mut rig, one, two) = Rig::of_two();
    rig.pass_ms(SESSION_MS - 1);
    assert_eq!(rig.members.heartbeat(rig.now, (&one, 1)), Ok(()));
    rig.pass_ms(1);
    assert_eq!(rig.members.heartbeat(rig.now, (&two, 1)), Err(GroupRefusal::UnknownMember));
    assert_eq!(rig.members.heartbeat(rig.now, (&one, 1)), Err(GroupRefusal::Rebalancing));
    let third = rig.join("");
    for _ in 0..REBALANCE_MS / SESSION_MS * 2 {
        rig.pass_ms(SESSION_MS / 2);
        let _ = rig.members.heartbeat(rig.now, (&one, 1));
    }
    let (third, generation, leader) = rig.joined(third);
    assert_eq!((generation, &leader), (2, &third), "the first one has never joined again");
}

#[test]
fn a_leader_that_assigns_nothing_is_replaced() {
    let mut rig = Rig::default();
    let (one, two) = (rig.join(""), rig.join(""));
    rig.pass_ms(FIRST_WAIT_MS);
    let ((one, ..), (two, ..)) = (rig.joined(one), rig.joined(two));
    let waiting = rig.sync(&two, 1, &[]);
    for _ in 0..REBALANCE_MS / SESSION_MS * 2 {
        // Its heartbeats do not help.
        let _ = rig.members.heartbeat(rig.now, (&one, 1));
        rig.pass_ms(SESSION_MS / 2);
    }
    assert_eq!(rig.refused(waiting), Some(GroupRefusal::Rebalancing));
    let again = rig.join(&two);
    assert_eq!(rig.joined(again).2, two);
}

#[test]
fn a_lost_answer_is_given_again_without_a_new_generation() {
    let (mut rig, one, two) = Rig::of_two();
    let again = rig.join(&two);
    assert_eq!(rig.joined(again).1, 1);
    let again = rig.sync(&two, 1, &[]);
    assert_eq!(rig.answers[&again], GroupResponse::Assigned(vec![2].into()));
    // A leader that joins again wants to reassign.
    let leading = rig.join(&one);
    assert!(!rig.answers.contains_key(&leading));
}

#[test]
fn who_leaves_is_not_waited_for() {
    let (mut rig, one, two) = Rig::of_two();
    assert_eq!(rig.members.leave(rig.now, &two, None), Ok(()));
    let again = rig.join(&one);
    assert_eq!(rig.joined(again).1, 2);
    assert_eq!(rig.members.leave(rig.now, &two, None), Err(GroupRefusal::UnknownMember));
    assert_eq!(rig.members.leave(rig.now, &one, None), Ok(()));
    assert!(rig.members.is_empty() && rig.members.poll_timeout().is_none());
}

#[test]
fn members_agree_on_a_protocol_that_all_know() {
    let mut rig = Rig::default();
    rig.join_as("", &["sticky", "range"], None);
    rig.join_as("", &["round", "range"], None);
    let other = rig.join_as("", &["sticky"], None);
    assert_eq!(rig.refused(other), Some(GroupRefusal::OtherProtocol));
    let none = rig.join_as("", &[], None);
    assert_eq!(rig.refused(none), Some(GroupRefusal::OtherProtocol));
    rig.pass_ms(FIRST_WAIT_MS);
    let GroupResponse::Described { protocol, state, members, .. } = rig.members.described() else {
        panic!()
    };
    assert_eq!((&protocol.0[..], state, members.len()), ("range", GroupState::Assigning, 2));
}

#[test]
fn a_restarted_instance_takes_the_place_of_the_old_one() {
    let mut rig = Rig::default();
    let old = rig.join_as("", &["range"], Some("a"));
    rig.pass_ms(FIRST_WAIT_MS);
    let old = rig.joined(old).0;
    let new = rig.join_as("", &["range"], Some("a"));
    rig.pass_ms(FIRST_WAIT_MS);
    let new = rig.joined(new).0;
    assert_ne!(old, new);
    let late = rig.join_as(&old, &["range"], Some("a"));
    assert_eq!(rig.refused(late), Some(GroupRefusal::Replaced));
}

const STATIC: [Option<&str>; 2] = [Some("a"), Some("b")];

#[test]
fn a_restart_begins_no_generation_and_fences_the_old_process() {
    let (mut rig, one, old) = Rig::of_instances(STATIC);
    rig.members.poll_generation().unwrap();
    let new = rig.start("b");
    let (new, generation, leader) = rig.joined(new);
    assert_eq!((generation, &leader), (1, &one));
    let synced = rig.sync(&new, 1, &[]);
    assert_eq!(rig.answers[&synced], GroupResponse::Assigned(vec![2].into()));
    assert_eq!(rig.members.heartbeat(rig.now, (&one, 1)), Ok(()));

    let mut next = Rig::default();
    next.members.resume(next.now, rig.members.poll_generation().unwrap());
    for mut rig in [rig, next] {
        let fenced = Err(GroupRefusal::Replaced);
        assert_eq!(rig.members.heartbeat(rig.now, (&old, 1)), fenced);
        assert_eq!(rig.members.may_commit(rig.now, Some(&(Text(old.clone()), 1))), fenced);
        assert_eq!(rig.members.leave(rig.now, &old, Some(&"b".into())), fenced);
        let synced = rig.sync(&old, 1, &[]);
        assert_eq!(rig.refused(synced), Some(GroupRefusal::Replaced));
        assert_eq!(rig.members.heartbeat(rig.now, (&new, 1)), Ok(()));
    }
}

#[test]
fn a_restarted_leader_assigns_nothing_until_the_next_generation() {
    let (mut rig, old, two) = Rig::of_instances(STATIC);
    let new = rig.start("a");
    let (new, generation, leader) = rig.joined(new);
    assert_eq!((generation, leader), (1, old));
    let again = rig.join_as(&new, &["range"], Some("a"));
    rig.join_as(&two, &["range"], Some("b"));
    assert_eq!(rig.joined(again), (new.clone(), 2, new));
}

#[test]
fn a_restart_with_other_wishes_begins_a_generation() {
    let (mut rig, one, _) = Rig::of_instances(STATIC);
    rig.metadata = vec![7].into();
    let new = rig.start("b");
    assert_eq!(rig.members.heartbeat(rig.now, (&one, 1)), Err(GroupRefusal::Rebalancing));
    rig.join_as(&one, &["range"], Some("a"));
    assert_eq!(rig.joined(new).1, 2);
}

#[test]
fn a_process_that_the_next_coordinator_has_not_heard_of_is_not_fenced() {
    let (mut rig, ..) = Rig::of_instances(STATIC);
    let mut next = Rig::default();
    next.members.resume(next.now, rig.members.poll_generation().unwrap());
    let new = rig.start("b");
    let new = rig.joined(new).0;
    assert_eq!(next.members.heartbeat(next.now, (&new, 1)), Err(GroupRefusal::UnknownMember));
    let again = next.join_as(&new, &["range"], Some("b"));
    assert_eq!(next.refused(again), Some(GroupRefusal::UnknownMember));
}

#[test]
fn a_static_member_that_misses_a_generation_stays_for_its_session() {
    let (mut rig, one, two) = Rig::of_instances(STATIC);
    let third = rig.join("");
    for _ in 0..REBALANCE_MS / SESSION_MS * 2 {
        let _ = [&one, &two].map(|id| rig.members.heartbeat(rig.now, (id, 1)));
        rig.pass_ms(SESSION_MS / 2);
    }
    let (third, generation, leader) = rig.joined(third);
    assert_eq!((generation, &leader), (2, &third));
    rig.sync(&third, 2, &[(&one, 5)]);
    let new = rig.start("a");
    let new = rig.joined(new).0;
    let synced = rig.sync(&new, 2, &[]);
    assert_eq!(rig.answers[&synced], GroupResponse::Assigned(vec![5].into()));
    rig.pass_ms(SESSION_MS / 2);
    assert_eq!(rig.members.heartbeat(rig.now, (&two, 2)), Err(GroupRefusal::UnknownMember));
    assert_eq!(rig.members.heartbeat(rig.now, (&new, 2)), Err(GroupRefusal::Rebalancing));
}

#[test]
fn a_group_has_a_limit_and_answers_everybody_at_its_end() {
    let mut rig = Rig::default();
    for _ in 0..MEMBERS_MAX {
        rig.join("");
    }
    let surplus = rig.join("");
    assert_eq!(rig.refused(surplus), Some(GroupRefusal::Full));
    rig.members.abandon(GroupRefusal::Moved(None));
    rig.collect();
    assert_eq!(rig.answers.len(), MEMBERS_MAX + 1);
}

#[test]
fn the_next_coordinator_goes_on_with_the_same_generation() {
    let (mut rig, one, two) = Rig::of_two();
    let assigned = rig.members.poll_generation().unwrap();
    assert_eq!(rig.members.poll_generation(), None, "nothing is new");
    let value = records::encode_members(&assigned);
    let mut next = Rig::default();
    next.members.resume(next.now, records::decode_members(&value).unwrap());
    assert_eq!(next.members.described(), rig.members.described());
    assert_eq!(next.members.poll_generation(), Some(assigned));
    assert_eq!(next.members.heartbeat(next.now, (&one, 1)), Ok(()));
    assert_eq!(next.members.may_commit(next.now, Some(&(Text(two), 1))), Ok(()));
    next.pass_ms(SESSION_MS);
    next.pass_ms(REBALANCE_MS);
    assert!(next.members.poll_generation().unwrap().members.is_empty());
}

#[test]
fn a_member_that_joins_between_two_changes_of_the_coordinator_gets_partitions() {
    let (mut first, one, two) = Rig::of_two();
    for member in [one, two] {
        first.members.leave(first.now, &member, None).unwrap();
    }
    let mut second = Rig::of_term(2);
    second.members.resume(second.now, first.members.poll_generation().unwrap());
    // A coordinator stores the members only after it has served the first request.
    let request = second.join("");
    let stored = second.members.poll_generation().unwrap();
    second.pass_ms(FIRST_WAIT_MS);
    let (member, ..) = second.joined(request);

    let mut third = Rig::of_term(3);
    third.members.resume(third.now, stored);
    let again = third.join(&member);
    assert_eq!(third.refused(again), Some(GroupRefusal::UnknownMember));
    let anew = third.join("");
    third.pass_ms(FIRST_WAIT_MS);
    let (member, _, leader) = third.joined(anew);
    assert_eq!(member, leader, "it assigns the partitions");
}

#[test]
fn a_rebalance_that_has_only_begun_is_not_stored() {
    type Change = fn(&mut Rig, &str);
    let changes: [(&str, Change); 4] = [
        ("a member comes", |rig, _| _ = rig.join("")),
        ("a member joins again", |rig, member| _ = rig.join_as(member, &["range", "other"], None)),
        ("a member leaves", |rig, member| rig.members.leave(rig.now, member, None).unwrap()),
        ("a member falls silent", |rig, member| {
            rig.pass_ms(SESSION_MS / 2);
            rig.members.heartbeat(rig.now, (member, 1)).unwrap();
            rig.pass_ms(SESSION_MS / 2);
        }),
    ];
    for (what, change) in changes {
        let (mut rig, _, two) = Rig::of_two();
        let assigned = rig.members.poll_generation().unwrap();
        let mut next = Rig { asked: rig.asked, ..Rig::default() };
        next.members.resume(next.now, assigned.clone());
        change(&mut next, &two);
        assert_eq!(next.members.poll_generation(), Some(assigned), "{what}");
    }
}

#[test]
fn a_stored_generation_without_its_leader_is_assigned_anew() {
    let (mut rig, one, two) = Rig::of_two();
    let mut stored = rig.members.poll_generation().unwrap();
    stored.members.0.retain(|(id, ..)| id.0 != one);
    let mut next = Rig::default();
    next.members.resume(next.now, stored);
    assert_eq!(next.members.heartbeat(next.now, (&two, 1)), Err(GroupRefusal::Rebalancing));
    let again = next.join(&two);
    assert_eq!(next.joined(again), (two.clone(), 2, two));
}

#[test]
fn whoever_commits_before_it_knows_its_id_is_not_unknown() {
    let (mut rig, one, _) = Rig::of_two();
    let mut commit = |member: Option<(&str, u32)>| {
        let member = member.map(|(id, generation)| (Text::from(id), generation));
        rig.members.may_commit(rig.now, member.as_ref())
    };
    assert_eq!(commit(Some((&one, 1))), Ok(()));
    assert_eq!(commit(Some(("", 1))), Err(GroupRefusal::OldGeneration));
    assert_eq!(commit(None), Err(GroupRefusal::OldGeneration));
    assert_eq!(commit(Some(("stranger", 1))), Err(GroupRefusal::UnknownMember));
    assert_eq!(Members::default().may_commit(rig.now, None), Ok(()), "nobody else is there");
}

#[test]
fn the_page_has_the_generation() {
    let protocol = GroupProtocol { name: "range".into(), metadata: b"wants".to_vec().into() };
    let join = Join {
        member: "m0".into(),
        instance: Some("pod".into()),
        client: "app".into(),
        kind: "consumer".into(),
        protocols: vec![protocol].into(),
        session_ms: 10_000,
        rebalance_ms: 60_000,
    };
    let members = vec![("m1".into(), join, b"gets".to_vec().into())].into();
    let generation =
        Generation { number: 4, protocol: "range".into(), leader: "m1".into(), members };
    page::check(&["Generation"], &records::encode_members(&generation));
}
