//! The `coracle` binary: the server and its command line.
//!
//! This crate is the only code that knows sockets, files, clocks and threads. The engine is the
//! crate `shards`, the bytes on the wire are the crate `proto`.

mod certificates;
mod cli;
mod cluster_map;
mod commands;
mod config;
mod control;
mod core_loop;
mod disk;
mod durations;
mod logging;
mod mesh;
mod net;
mod node;
mod passwords;
mod peers;
mod process;
mod pubsub;
mod scripts;
mod session;
mod startup;
mod waiting;

use std::process::ExitCode;

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

fn main() -> ExitCode {
    cli::run(node::run)
}
