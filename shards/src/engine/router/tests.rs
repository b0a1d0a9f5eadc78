//! Where requests go, and what becomes of them when leaders change and links break.

use super::*;
use crate::contract::Outputs;
use crate::ids::CoreIndex;
use crate::placement::Placement;

const SHARD: ShardId = ShardId(0);
const PATIENCE_TICKS: u64 = 80;

fn at(node: u16) -> Address {
    Address { node: NodeId(node), core: CoreIndex(0) }
}

fn view(term: u64, leader: Option<u16>) -> LeaderView {
    LeaderView { term: Term(term), leader: leader.map(NodeId) }
}

/// Of node 2, with links to the others.
fn outbox() -> Outbox {
    let nodes = vec![NodeId(1), NodeId(2), NodeId(3)];
    let mut outbox = Outbox::new(at(2), 1, Placement::new(nodes, 1).expect("a layout"), 100);
    outbox.link_up(at(1), 1);
    outbox.link_up(at(3), 1);
    outbox
}

#[test]
fn a_leader_that_did_not_know_of_its_office_is_asked_again() {
    // What it said was older than its election: of a former term, or as a candidate of this.
    for theirs in [view(3, None), view(3, Some(2)), view(4, None)] {
        let mut router = Router::new(at(9), 1, 1 << 20, PATIENCE_TICKS, 0);
        assert!(router.observe(SHARD, view(4, Some(1))));
        router.disbelieve(SHARD, at(1), theirs);
        assert_eq!(router.view(SHARD), view(4, None), "not at once");
        router.tick(&outbox(), &mut Vec::new());
        assert_eq!(router.view(SHARD), view(4, Some(1)), "after {theirs:?}");
    }
}

/// Routes a short request of a connection.
fn ask(router: &mut Router, outbox: &Outbox, connection: u32, is_read: bool, ordered: bool) {
    let token = Token { connection, ..Token::default() };
    let (origin, deadline) = (Origin::Local(token), Nanos(u64::MAX));
    let parcel = Parcel { origin, ordered, is_read, command: &[1; 9], deadline };
    assert_eq!(router.route(SHARD, token, &parcel, outbox), Ok(()));
}

#[test]
fn a_lost_read_is_not_tried_again_behind_a_later_request_that_was_answered() {
    // In a batch of its own, which has ended, or in one with something that is unanswered.
    for (is_alone, is_read) in [(true, false), (false, false), (true, true), (false, true)] {
        let mut outbox = outbox();
        let mut router = Router::new(at(2), 1, 1 << 20, PATIENCE_TICKS, 0);
        assert!(router.observe(SHARD, view(4, Some(1))));
        ask(&mut router, &outbox, 1, true, false);
        ask(&mut router, &outbox, 2, true, false);
        router.seal(&mut outbox);
        ask(&mut router, &outbox, 1, is_read, !is_read);
        if !is_alone {
            ask(&mut router, &outbox, 3, true, false);
        }
        router.seal(&mut outbox);
        assert!(router.answer(1, at(1), 0, Status::Ok).is_some());
        let mut verdicts = Vec::new();
        router.link_down(at(1), &mut verdicts);
        let verdicts: Vec<_> = verdicts.iter().map(|(token, _)| token.connection).collect();
        assert_eq!(verdicts, [1], "what followed it has run");
        outbox.link_down(at(1));
        router.stir(&outbox, &mut Vec::new(), |_, _| false);
        let parked = router.routes[0].parked.iter().map(|parked| parked.token.connection);
        assert!(parked.eq((2..=3).take(2 - usize::from(is_alone))), "others go around again");
    }
}

#[test]
fn requests_that_travel_together_have_their_own_deadlines() {
    let mut outbox = outbox();
    let mut router = Router::new(at(2), 1, 1 << 20, PATIENCE_TICKS, 0);
    assert!(router.observe(SHARD, view(4, Some(1))));
    let requests = [(10, false), (10, true), (10, false), (20, false), (20, false), (30, false)];
    for (connection, (deadline, is_read)) in (0..).zip(requests) {
        let token = Token { connection, ..Token::default() };
        let (origin, deadline) = (Origin::Local(token), Nanos(deadline));
        let parcel = Parcel { origin, ordered: false, is_read, command: &[1; 9], deadline };
        assert_eq!(router.route(SHARD, token, &parcel, &outbox), Ok(()));
    }
    router.seal(&mut outbox);
    let expire = |router: &mut Router, now| {
        let mut verdicts = Vec::new();
        router.expire(Nanos(now), &mut verdicts);
        verdicts.iter().map(|(token, status)| (token.connection, *status)).collect::<Vec<_>>()
    };
    for returned in [2, 5] {
        assert_eq!(router.answer(0, at(1), returned, Status::NotLeader), None);
    }
    assert_eq!(
        expire(&mut router, 10),
        [(0, Status::DeadlinePassed), (1, Status::ReadTimeout), (2, Status::NoLeader)]
    );
    assert_eq!(router.answer(0, at(1), 0, Status::Ok), None, "it has had its answer");
    assert!(router.answer(0, at(1), 3, Status::Ok).is_some());
    assert_eq!(expire(&mut router, 19), []);
    assert_eq!(expire(&mut router, 20), [(4, Status::DeadlinePassed)]);
    assert_eq!(router.routes[0].parked.len(), 1, "the last one goes around again");
    assert_eq!(expire(&mut router, 30), [(5, Status::NoLeader)]);
    assert!(router.is_clear(SHARD) && router.held_bytes() == 0);
}

#[test]
fn early_answers_are_forgotten_although_there_are_always_some() {
    let mut outbox = outbox();
    let mut router = Router::new(at(2), 1, 1 << 20, PATIENCE_TICKS, 0);
    assert!(router.observe(SHARD, view(4, Some(1))));
    // A write and a read of new connections. The read is answered at once, the write late.
    for round in 0..100 {
        for is_read in [false, true] {
            ask(&mut router, &outbox, 2 * round + u32::from(is_read), is_read, false);
            router.seal(&mut outbox);
        }
        let read = u64::from(2 * round + 1);
        assert!(router.answer(read, at(1), 0, Status::Ok).is_some());
        assert!(round < 2 || router.answer(read - 5, at(1), 0, Status::Ok).is_some());
        let last = &router.routes[0].early.last;
        assert!(last.len() <= 4 && last.contains_key(&(2 * round + 1)), "{last:?}");
    }
}

#[test]
fn a_leader_that_stands_still_holds_nobody_up_once_it_was_replaced() {
    let mut outbox = outbox();
    let mut router = Router::new(at(2), 1, 1 << 20, PATIENCE_TICKS, 0);
    router.observe(SHARD, view(4, Some(1)));
    ask(&mut router, &outbox, 1, false, false);
    ask(&mut router, &outbox, 2, true, false);
    router.seal(&mut outbox);
    router.observe(SHARD, view(5, Some(3)));
    ask(&mut router, &outbox, 3, false, false);
    let mut verdicts = Vec::new();
    for _ in 0..REPLACED_TICKS_MAX {
        router.tick(&outbox, &mut verdicts);
    }
    assert_eq!((verdicts.len(), router.routes[0].parked.len()), (0, 1), "it may answer yet");
    router.tick(&outbox, &mut verdicts);
    assert!(
        verdicts
            .iter()
            .map(|(token, status)| (token.connection, *status))
            .eq([(1, Status::LinkLost)])
    );
    router.stir(&outbox, &mut Vec::new(), |_, _| false);
    let sent = router.batches.values().map(|batch| (batch.to, batch.items.len()));
    assert!(sent.eq([(at(3), 2)]), "the read and the request behind it");
}

#[test]
fn no_request_overtakes_another_on_the_other_lane() {
    let mut outbox = outbox();
    let mut router = Router::new(at(2), 1, 1 << 20, PATIENCE_TICKS, 0);
    assert!(router.observe(SHARD, view(4, Some(1))));
    // Takes a request, if there is one, and returns the lanes of what is sent.
    let mut turn = |router: &mut Router, command: Option<&[u8]>| {
        if let Some(command) = command {
            let token = Token::default();
            let (origin, deadline) = (Origin::Local(token), Nanos(u64::MAX));
            let parcel = Parcel { origin, ordered: true, is_read: false, command, deadline };
            assert_eq!(router.route(SHARD, token, &parcel, &outbox), Ok(()));
        }
        router.stir(&outbox, &mut Vec::new(), |_, _| false);
        router.seal(&mut outbox);
        let mut outputs = Outputs::default();
        outbox.flush(&mut outputs);
        outputs.frames.iter().map(|frame| frame.lane).collect::<Vec<_>>()
    };
    let (short, long) = (Some(&[1; 9][..]), Some(&[1; 100][..]));
    assert_eq!(turn(&mut router, short), [Lane::Turn]);
    assert_eq!(turn(&mut router, long), [Lane::Turn], "has the short one arrived?");
    router.stir_all();
    assert_eq!(turn(&mut router, None), [], "that is asked once");
    assert_eq!(router.answer(0, at(1), RECEIPT, Status::Ok), None);
    assert_eq!(turn(&mut router, None), [Lane::Bulk]);
    assert_eq!(turn(&mut router, short), [Lane::Bulk], "behind the long one");
    assert!(router.answer(2, at(1), 0, Status::Ok).is_some());
    assert_eq!(turn(&mut router, short), [Lane::Turn], "all has arrived");

    // Each batch is answered only when the next has left.
    assert!(router.answer(3, at(1), 0, Status::Ok).is_some());
    assert_eq!(turn(&mut router, long), [Lane::Bulk]);
    let last = 4 + u64::from(FOLLOWING_BATCHES_MAX);
    for before in 4..last {
        assert_eq!(turn(&mut router, short), [Lane::Bulk]);
        assert!(router.answer(before, at(1), 0, Status::Ok).is_some());
    }
    assert_eq!(turn(&mut router, short), [Lane::Bulk], "has the last one arrived?");
    assert_eq!(router.routes[0].parked.len(), 1);
    assert_eq!(router.answer(last, at(1), RECEIPT, Status::Ok), None);
    assert_eq!(turn(&mut router, None), [Lane::Turn]);
}

#[test]
fn what_comes_back_in_any_order_goes_around_in_its_own_and_before_newer_requests() {
    let mut outbox = outbox();
    let mut router = Router::new(at(2), 1, 1 << 20, PATIENCE_TICKS, 0);
    router.observe(SHARD, view(4, Some(1)));
    for batch in 0..3 {
        (0..2).for_each(|ordinal| ask(&mut router, &outbox, 2 * batch + ordinal, true, false));
        router.seal(&mut outbox);
    }
    router.observe(SHARD, view(5, Some(3)));
    for (batch, newer) in [(1, 6), (0, 7), (2, 8)] {
        ask(&mut router, &outbox, newer, true, false);
        for ordinal in 0..2 {
            assert_eq!(router.answer(batch, at(1), ordinal, Status::NotLeader), None);
        }
        router.stir(&outbox, &mut Vec::new(), |_, _| false);
    }
    let sent = router.batches.values().flat_map(|batch| &batch.items);
    assert!(sent.map(|sent| sent.token.connection).eq(0..9));
}

#[test]
fn a_leader_that_has_left_a_request_unanswered_is_asked_until_it_says_anything() {
    let mut outbox = outbox();
    let mut router = Router::new(at(2), 1, 1 << 20, PATIENCE_TICKS, 0);
    assert!(router.observe(SHARD, view(4, Some(1))));
    ask(&mut router, &outbox, 1, true, false);
    router.seal(&mut outbox);
    outbox.flush(&mut Outputs::default());
    router.expire(Nanos(u64::MAX), &mut Vec::new());
    let mut frames_in_a_patience = |router: &mut Router| {
        let mut outputs = Outputs::default();
        for _ in 0..PATIENCE_TICKS {
            router.stir_all();
            router.tick(&outbox, &mut Vec::new());
            router.seal(&mut outbox);
            outbox.flush(&mut outputs);
        }
        (outputs.frames.len(), router.is_given_up(SHARD, &outbox))
    };
    assert_eq!(frames_in_a_patience(&mut router), (8, true));
    router.hear(SHARD, at(3));
    assert_eq!(frames_in_a_patience(&mut router), (8, true), "that one does not lead");
    router.hear(SHARD, at(1));
    assert_eq!(frames_in_a_patience(&mut router), (0, false));
}

#[test]
fn a_silent_leader_whose_link_has_broken_is_asked_again_as_soon_as_there_is_a_new_one() {
    let mut outbox = outbox();
    let mut router = Router::new(at(2), 1, 1 << 20, PATIENCE_TICKS, 0);
    assert!(router.observe(SHARD, view(4, Some(1))));
    ask(&mut router, &outbox, 1, true, false);
    router.seal(&mut outbox);
    router.expire(Nanos(u64::MAX), &mut Vec::new());
    (0..PATIENCE_TICKS).for_each(|_| router.tick(&outbox, &mut Vec::new()));
    outbox.link_down(at(1));
    router.link_down(at(1), &mut Vec::new());
    assert!(router.is_given_up(SHARD, &outbox));
    outbox.link_up(at(1), 1);
    ask(&mut router, &outbox, 1, true, false);
}

#[test]
fn an_outage_behind_a_leader_that_has_stepped_down_ends_with_the_word_of_the_next() {
    for is_own_replica in [false, true] {
        let mut outbox = outbox();
        let mut router = Router::new(at(2), 1, 1 << 20, PATIENCE_TICKS, 0);
        assert!(router.observe(SHARD, view(4, Some(1))));
        router.disbelieve(SHARD, at(1), view(4, None));
        ask(&mut router, &outbox, 1, true, false);
        for _ in 0..PATIENCE_TICKS {
            router.tick(&outbox, &mut Vec::new());
            router.tick(&outbox, &mut Vec::new());
            router.disbelieve(SHARD, at(1), view(4, None));
        }
        assert!(router.is_given_up(SHARD, &outbox));
        let observe = if is_own_replica { Router::observe_own } else { Router::observe };
        assert!(observe(&mut router, SHARD, view(5, Some(3))));
        outbox.link_down(at(3));
        assert!(!router.is_given_up(SHARD, &outbox), "the next election is waited for");
    }
}

#[test]
fn an_outage_counts_from_the_loss_of_a_leader_although_no_request_has_waited() {
    let losses: [fn(&mut Router, &mut Outbox); 3] = [
        |router, outbox| router.miss(NodeId(1), outbox),
        |router, outbox| {
            outbox.link_down(at(1));
            router.miss(NodeId(1), outbox);
        },
        |router, _| assert!(router.observe_own(SHARD, view(4, None))),
    ];
    for (case, lose) in losses.into_iter().enumerate() {
        let mut outbox = outbox();
        let mut router = Router::new(at(2), 1, 1 << 20, PATIENCE_TICKS, 0);
        let is_given_up_in_a_patience = |router: &mut Router, outbox: &Outbox| {
            for _ in 0..PATIENCE_TICKS {
                router.stir_all();
                router.tick(outbox, &mut Vec::new());
            }
            router.is_given_up(SHARD, outbox)
        };
        assert!(router.observe_own(SHARD, view(1, None)));
        assert!(!is_given_up_in_a_patience(&mut router, &outbox), "it has had no leader yet");
        assert!(router.observe(SHARD, view(4, Some(1))));
        router.miss(NodeId(3), &outbox);
        assert!(!is_given_up_in_a_patience(&mut router, &outbox), "that one does not lead");
        lose(&mut router, &mut outbox);
        assert!(is_given_up_in_a_patience(&mut router, &outbox), "{case}");
    }
}
