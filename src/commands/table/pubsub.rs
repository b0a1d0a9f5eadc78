//! The commands of publish and subscribe.

use super::*;
use crate::commands::pubsub;

const PUBLISHES: Flags = PUBSUB.and(LOADING).and(STALE).and(FAST);
const ASKS: Flags = PUBSUB.and(LOADING).and(STALE);

const fn about(
    name: &'static str,
    arity: i16,
    flags: Flags,
    documentation: (&'static str, &'static str),
    handler: Handler,
) -> CommandSpec {
    plain(name, arity, flags, Group::PubSub, documentation, handler)
}

/// All of them.
pub(super) const PUBLISHING: &[CommandSpec] = &[
    about("publish", 3, PUBLISHES, ("2.0.0", "Sends a message to a channel."), pubsub::publish),
    about(
        "spublish",
        3,
        PUBLISHES,
        ("7.0.0", "Sends a message to a channel of SSUBSCRIBE."),
        pubsub::publish_sharded,
    ),
    about("subscribe", -2, LISTENS, ("2.0.0", "Listens to channels."), pubsub::subscribe),
    about(
        "psubscribe",
        -2,
        LISTENS,
        ("2.0.0", "Listens to the channels that match patterns."),
        pubsub::subscribe_pattern,
    ),
    about(
        "ssubscribe",
        -2,
        LISTENS,
        ("7.0.0", "Listens to channels of SPUBLISH."),
        pubsub::subscribe_shard,
    ),
    about(
        "unsubscribe",
        -1,
        LISTENS,
        ("2.0.0", "Listens to channels no more."),
        pubsub::unsubscribe,
    ),
    about(
        "punsubscribe",
        -1,
        LISTENS,
        ("2.0.0", "Listens to patterns no more."),
        pubsub::unsubscribe_pattern,
    ),
    about(
        "sunsubscribe",
        -1,
        LISTENS,
        ("7.0.0", "Listens to channels of SPUBLISH no more."),
        pubsub::unsubscribe_shard,
    ),
    container(
        about("pubsub", -2, ASKS, ("2.8.0", "Asks who listens."), pubsub::help),
        &[
            about(
                "channels",
                -2,
                ASKS,
                ("2.8.0", "Returns the channels that somebody listens to."),
                pubsub::channels,
            ),
            about(
                "numsub",
                -2,
                ASKS,
                ("2.8.0", "Counts who listens to channels."),
                pubsub::count_listeners,
            ),
            about(
                "numpat",
                2,
                ASKS,
                ("2.8.0", "Counts the patterns that somebody listens to."),
                pubsub::count_patterns,
            ),
            about(
                "shardchannels",
                -2,
                ASKS,
                ("7.0.0", "Returns the channels of SSUBSCRIBE that somebody listens to."),
                pubsub::shard_channels,
            ),
            about(
                "shardnumsub",
                -2,
                ASKS,
                ("7.0.0", "Counts who listens to channels of SSUBSCRIBE."),
                pubsub::count_shard_listeners,
            ),
            about("help", 2, ASKS, ("6.2.0", "Lists the subcommands."), pubsub::help),
        ],
    ),
];
