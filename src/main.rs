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
mod memory_limit;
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

#[cfg(test)]
mod tests {
    /// The log's writer copies what is not, which was 8 % of a core's time under long values.
    #[test]
    fn the_allocator_aligns_long_buffers_as_direct_writes_need_them() {
        let lengths = (14..24).flat_map(|shift| [1 << shift, (1 << shift) + 1, 3 << (shift - 1)]);
        let buffers: Vec<Vec<u8>> = lengths.map(Vec::with_capacity).collect();
        for buffer in &buffers {
            let is_aligned = buffer.as_ptr().addr().is_multiple_of(shards::wal::BLOCK_BYTES);
            assert!(is_aligned, "one of {} bytes", buffer.capacity());
        }
    }
}
