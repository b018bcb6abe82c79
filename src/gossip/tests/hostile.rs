//! Bytes and senders that mean no good.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::wire::{DatagramWriter, Kind, Message, PeerRecord};

/// A node among three, and a datagram that it would take.
fn node() -> (Swim, Vec<u8>) {
    let mut gossip = Swim::new(NodeId(1), Arc::new(Timings::default()), 7);
    let cluster = (1..=3).map(|id| (NodeId(id), address(NodeId(id)))).collect();
    let _first_pings = gossip.step(secs(1), Input::Cluster(&cluster));
    let mut letter = DatagramWriter::new(NodeId(2), NodeId(1), Kind::Ping, 5);
    let mut row = PeerRecord::new(NodeId(3));
    row.witnesses.insert(NodeId(2));
    letter.add(&row);
    (gossip, letter.into_bytes())
}

fn refusal(gossip: &mut Swim, from: NodeId, bytes: &[u8]) -> Option<DatagramError> {
    let output = gossip.step(secs(1), Input::Datagram { from: address(from), bytes });
    assert!(output.refused.is_none() || output.datagrams.is_empty(), "what is refused has no answer");
    output.refused
}

#[test]
fn strangers_and_what_is_meant_for_others_are_not_listened_to() {
    let (mut gossip, bytes) = node();
    assert_eq!(refusal(&mut gossip, NodeId(2), &bytes), None);
    let stranger = DatagramError::Stranger { node: NodeId(2), address: address(NodeId(3)) };
    assert_eq!(refusal(&mut gossip, NodeId(3), &bytes), Some(stranger));
    let other = DatagramWriter::new(NodeId(2), NodeId(3), Kind::Ping, 5).into_bytes();
    assert_eq!(refusal(&mut gossip, NodeId(2), &other), Some(DatagramError::Misdirected { node: NodeId(3) }));
    let unknown = DatagramWriter::new(NodeId(9), NodeId(1), Kind::Ping, 5).into_bytes();
    assert!(matches!(refusal(&mut gossip, NodeId(9), &unknown), Some(DatagramError::Stranger { .. })));
}

#[test]
fn a_removed_node_is_not_listened_to_and_not_judged() {
    let mut net = Net::new(4, 1);
    let removed = NodeId(4);
    let mut cluster = net.cluster.clone();
    cluster.remove(&removed);
    for id in (1..=3).map(NodeId) {
        net.step(id, Input::Cluster(&cluster));
    }
    let start = net.now;
    net.run(secs(10));
    let about_others = net.since(start, Liveness::Suspect).into_iter().filter(|(_, by, _)| *by != removed);
    assert_eq!(about_others.collect::<Vec<_>>(), []);
    assert!(net.nodes[&NodeId(1)].gossip.members().all(|member| member.node != removed));
    // it learns of it by other ways, and falls silent
    net.step(removed, Input::Cluster(&cluster));
    assert_eq!(net.nodes[&removed].wake, None);
}

#[test]
fn every_datagram_of_the_past_may_come_again_and_again() {
    for seed in 0..20 {
        let mut net = Net::new(5, seed);
        net.tape = Some(vec![]);
        // so that there is something to remember: suspicions, denials, restarts, facts
        net.pause(NodeId(1));
        net.run(ms(1500));
        net.wake(NodeId(1));
        (1..=5).for_each(|id| net.tell_facts(NodeId(id), "old"));
        net.run(secs(2));
        net.start(NodeId(2));
        (1..=5).for_each(|id| net.tell_facts(NodeId(id), "new"));
        net.until("all know the new facts", secs(5), |net| net.knows_facts(|_| "new".to_owned()));

        let (tape, start) = (net.tape.take().unwrap(), net.now);
        let replay = |net: &mut Net| {
            for _ in 0..20 {
                let mut packet = tape[usize::try_from(net.below(tape.len() as u64)).unwrap()].clone();
                if net.below(4) == 0 {
                    packet.to = net.any();
                }
                net.arrive(packet);
            }
            net.run(ms(10));
        };
        (0..500).for_each(|_| replay(&mut net));
        assert_eq!(net.since(start, Liveness::Suspect), [], "seed {seed}");
        assert!(net.knows_facts(|_| "new".to_owned()), "seed {seed}");

        net.kill(NodeId(5));
        (0..400).for_each(|_| replay(&mut net));
        assert!(net.agrees(), "seed {seed}: replays kept a dead node alive\n{}", net.table());
    }
}

#[test]
fn a_datagram_of_today_is_read_by_every_later_mill() {
    let witnesses = [NodeId(1), NodeId(2)].into();
    let facts = Some(Facts::new(b"hi".into()).unwrap());
    let row = PeerRecord { node: NodeId(3), incarnation: 7, witnesses, version: 300, facts };
    let mut letter =
        DatagramWriter::new(NodeId(2), NodeId(1), Kind::Ask { target: NodeId(3) }, 0x0807_0605_0403_0201);
    letter.add(&row);
    let bytes = [
        // format, from, to, kind, nonce, target
        &[0x08, 1, 0x10, 2, 0x18, 1, 0x20, 3, 0x29, 1, 2, 3, 4, 5, 6, 7, 8, 0x30, 3][..],
        // a row: node, incarnation, witnesses, version, facts
        &[0x3a, 15, 0x08, 3, 0x10, 7, 0x1a, 2, 1, 2, 0x20, 0xac, 2, 0x2a, 2, b'h', b'i'],
    ];
    assert_eq!(letter.into_bytes(), bytes.concat());
    let message = Message::read(&bytes.concat()).unwrap();
    assert_eq!((message.nonce, message.rows), (0x0807_0605_0403_0201, vec![row]));
}

proptest! {
    #[test]
    fn any_bytes_are_refused_or_harmless(bytes in vec(any::<u8>(), 0..1300)) {
        let (mut gossip, _) = node();
        let _refused_mostly = refusal(&mut gossip, NodeId(2), &bytes);
        prop_assert_eq!(gossip.members().count(), 2);
    }

    #[test]
    fn a_damaged_datagram_is_refused_or_harmless(changes in vec((any::<prop::sample::Index>(), any::<u8>()), 1..8), cut: prop::sample::Index) {
        let (mut gossip, mut bytes) = node();
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        bytes.truncate(cut.index(bytes.len()) + 1);
        let _refused_mostly = refusal(&mut gossip, NodeId(2), &bytes);
        prop_assert_eq!(gossip.members().count(), 2);
    }

    #[test]
    fn a_member_that_lies_makes_nobody_fall(
        rows in vec((0..6u64, any::<u64>(), vec(any::<u64>(), 0..4), any::<u64>(), vec(any::<u8>(), 0..200)), 0..20),
        kind in 0..5, nonce: u64, target in 0..6u64,
    ) {
        let (mut gossip, _) = node();
        let target = NodeId(target);
        let kind = [Kind::Ping, Kind::Ack, Kind::Ask { target }, Kind::Nack, Kind::Tell][usize::try_from(kind).unwrap()];
        let mut letter = DatagramWriter::new(NodeId(2), NodeId(1), kind, nonce);
        for (node, incarnation, witnesses, version, facts) in rows {
            let witnesses = witnesses.into_iter().map(NodeId).take(3).collect();
            let facts = Some(Facts::new(facts).unwrap());
            letter.add(&PeerRecord { node: NodeId(node), incarnation, witnesses, version, facts });
        }
        let bytes = letter.into_bytes();
        prop_assert!(bytes.len() <= DATAGRAM_BYTES_MAX);
        prop_assert!(Message::read(&bytes).is_ok());
        for _ in 0..3 {
            prop_assert_eq!(refusal(&mut gossip, NodeId(2), &bytes), None);
        }
        prop_assert_eq!(gossip.members().count(), 2);
    }

    #[test]
    fn what_is_written_reads_the_same(
        node: u64, incarnation: u64, witnesses in vec(any::<u64>(), 0..4), version: u64, facts in prop::option::of(vec(any::<u8>(), 0..=200)),
    ) {
        let witnesses = witnesses.into_iter().map(NodeId).take(3).collect();
        let facts = facts.map(|facts| Facts::new(facts).unwrap());
        let row = PeerRecord { node: NodeId(node), incarnation, witnesses, version, facts };
        let mut letter = DatagramWriter::new(NodeId(2), NodeId(1), Kind::Ask { target: NodeId(4) }, 5);
        prop_assert!(letter.add(&row));
        let message = Message::read(&letter.into_bytes()).unwrap();
        prop_assert_eq!(message.rows, [row]);
        prop_assert_eq!(message.kind, Kind::Ask { target: NodeId(4) });
    }
}
