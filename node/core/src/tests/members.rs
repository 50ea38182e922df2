//! Every owner follows the members that the core installs.

use starling_clock::NodeId;
use starling_ring::{Epoch, Member, Partitions};
use starling_wire::codec::List;

use super::rig::Rig;
use crate::limits::Limits;
use crate::peer::{PeerMessage, ReadAnswer, ReadQuery};
use crate::{Output, StartError};

fn install(rig: &mut Rig, number: u64, nodes: &[u64]) -> Result<(), StartError> {
    let member = |&node: &u64| Member { node: NodeId(node), zone: String::new(), weight: 1 };
    let epoch =
        Epoch::new(number, Partitions::new(16).unwrap(), nodes.iter().map(member).collect());
    let addresses = nodes.iter().map(|&node| (NodeId(node), format!("node-{node}.test:4000")));
    rig.core.install(epoch.unwrap(), addresses.collect())?;
    rig.run();
    Ok(())
}

fn digests(rig: &mut Rig, from: u64, epoch: u64) -> ReadAnswer {
    let query = ReadQuery::Digests { first: 0, last: 15 };
    rig.say(from, PeerMessage::Read { op: 5, epoch, disks: None, query });
    match rig.messages(from).pop() {
        Some(PeerMessage::ReadDone { answer, .. }) => answer,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_members_of_an_installed_epoch_are_dialled_served_and_counted() {
    let mut rig = Rig::new(3, Limits::default());
    rig.connect(2);
    assert!(rig.core.knows_all_keyspaces(), "two of three");
    assert_eq!(digests(&mut rig, 4, 1), ReadAnswer::NotHome);
    rig.outputs.clear();

    install(&mut rig, 2, &[1, 2, 4, 5]).unwrap();
    assert!(!rig.core.knows_all_keyspaces(), "two of four");
    rig.pass(20_000);
    let dialled = |node| {
        let is_it =
            |it: &Output| matches!(it, Output::Dial { peer, .. } if *peer == Some(NodeId(node)));
        rig.outputs.iter().any(is_it)
    };
    assert_eq!([3, 4, 5].map(dialled), [false, true, true]);
    assert_eq!(digests(&mut rig, 4, 2), ReadAnswer::Digests(List::default()));
    assert_eq!(digests(&mut rig, 4, 1), ReadAnswer::NotHome, "the epoch before");
    assert_eq!(digests(&mut rig, 3, 2), ReadAnswer::NotHome, "no member any more");
    let keyspace = rig.core.keyspaces().get("default").unwrap();
    let homes = (0..16).flat_map(|partition| rig.core.homes(keyspace, partition));
    assert_eq!(homes.max(), Some(&NodeId(5)));
}

#[test]
fn an_epoch_without_this_node_is_refused() {
    let mut rig = Rig::new(3, Limits::default());
    assert_eq!(install(&mut rig, 2, &[2, 3]), Err(StartError::NotAMember(NodeId(1))));
    assert_eq!(rig.core.cluster().epoch().number(), 1);
}
