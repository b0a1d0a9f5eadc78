//! The binary through its sockets: clusters of real processes on loopback addresses.
//!
//! One cluster at a time, since the machines are small and locked memory is limited per user;
//! every cluster has a loopback network of its own, so that nothing collides with what else runs.
//! Waiting is for conditions with a deadline. No product code is used here, only the binary.

mod cluster;
mod collections;
#[cfg(feature = "defects")]
mod damage;
mod durability;
mod encryption;
mod failover;
mod hosts;
mod http;
mod identity;
mod large_values;
mod leadership;
mod limits;
mod malformed;
mod missing;
mod overload;
mod partitions;
mod passwords;
mod pubsub;
mod queues;
mod recency;
mod recovery;
mod rolling;
mod routing;
mod scans;
mod stopping;
mod streams;
mod transactions;
mod wire;
