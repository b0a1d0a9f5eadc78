//! The short way of a reply, held against the way that every reply can take.
//!
//! All of a queue's state is compared, so that what is added to the one and forgotten in the other
//! shows here. What clients see is tested with whole sessions, in `session/tests`.

use proto::limits::OUTPUT_BYTES_MAX;
use shards::ids::Version;

use super::*;
use crate::commands::render::Shape;

type Way = fn(&mut ReplyQueue, &Reply, Option<&[u8]>, &mut BufferPool, &mut RequestBatch);

/// The queue of two such requests and what it asks, once `reply` has come, and has come again.
/// Its connection is `owed` so many bytes besides.
fn state_behind(
    way: Way,
    (operation, owed): (Operation<'_>, usize),
    reply: &Reply,
    value: Option<&[u8]>,
) -> String {
    let mut queue = ReplyQueue::default();
    let (mut buffers, mut requests) = (BufferPool::default(), RequestBatch::default());
    let context = ReplyContext::Resp(RespReply { shape: Shape::Value, ..RespReply::default() });
    for key in [b"one", b"two"] {
        let command = Command { key, operation };
        queue.request(context, &[], ShardId(3), &command, (1 << 20, &mut requests));
    }
    // Failures count for writes of many elements that are under way.
    queue.labor.begin(2, 100, &queue.share);
    queue.held.live += owed;
    requests.clear();
    way(&mut queue, reply, value, &mut buffers, &mut requests);
    way(&mut queue, reply, value, &mut buffers, &mut requests);
    format!("{queue:?} {:?}", requests.requests())
}

#[test]
fn a_reply_leaves_the_same_queue_on_the_short_way_as_on_the_long_one() {
    let long = vec![0; APART_BYTES_MIN];
    let outcomes = [
        (Status::Ok, 0, 0, None),
        (Status::Ok, 0, 5, Some(&long[..5])),
        (Status::Ok, 0, 6, Some(&long[..5])),
        (Status::Ok, 0, long.len() as u64 - 1, Some(&long[1..])),
        (Status::Ok, 0, long.len() as u64, Some(&long[..])),
        (Status::Ok, Kind::Hash.flags(), 5, Some(&long[..5])),
        (Status::TooLarge, Kind::Hash.flags(), 0, None),
        (Status::NotFound, 0, 0, None),
        (Status::Overloaded, 0, 0, None),
    ];
    let delete = |return_old| Operation::Delete { version: Version::default(), return_old };
    let get = Operation::GetStart { halvings: 0, peek: false };
    // The last has room for short replies only.
    let cases =
        [(get, 0), (delete(false), 0), (delete(true), 0), (get, OUTPUT_BYTES_MAX - 2 * long.len())];
    for (status, flags, number, value) in outcomes {
        // The first request, one that has to wait for it, and one that was never made.
        for sequence in 0..3 {
            let token = Token { sequence, ..Token::default() };
            let reply = Reply { flags, number, ..Reply::bare(token, status) };
            for case in cases {
                let [short, any] = [ReplyQueue::reply, ReplyQueue::reply_to_any]
                    .map(|way| state_behind(way, case, &reply, value));
                assert!(short == any, "{case:?} {reply:?}\n{short:.3000}\n{any:.3000}");
            }
        }
    }
}
