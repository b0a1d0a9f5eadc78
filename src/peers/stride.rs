//! How much a link sends or receives before others on its core run again.
//!
//! As a rule that is one piece, so that nobody waits for a long frame. But a turn that answers with
//! megabytes takes a hundred times as long as a piece. With one piece between two such turns a link
//! would carry a few megabytes in a second, and all that is on it would pass its deadline. So the
//! longer the others have taken, the more pieces follow each other (ADR 64).

use std::cell::Cell;

use shards::ids::Nanos;

use crate::net::clock;
use crate::net::runtime::yield_now;

/// A byte for so many nanoseconds that others have taken (250 MB/s). To copy it takes about one.
const NANOS_PER_BYTE: u64 = 4;
/// No more at once than a turn answers with in elements: the next one has to deal with it.
const STRIDE_BYTES_MAX: u64 = 4 << 20;

thread_local! {
    /// What the strides of this core have taken. If that counted, they would lengthen each other.
    static STRIDES_NS: Cell<u64> = const { Cell::new(0) };
}

/// See the module's description.
#[derive(Debug, Default)]
pub struct Stride {
    left_bytes: usize,
    /// When others had run last.
    began: Option<Nanos>,
}

impl Stride {
    /// Lets others run, unless another piece of so many bytes may follow at once.
    pub async fn pause(&mut self, piece_bytes: usize) {
        if let Some(left_bytes) = self.left_bytes.checked_sub(piece_bytes) {
            self.left_bytes = left_bytes;
            return;
        }
        self.end();
        let without_strides = |now: Nanos| now.0 - STRIDES_NS.get();
        let before_ns = without_strides(clock::monotonic());
        yield_now().await;
        let now = *self.began.insert(clock::monotonic());
        let others_ns = without_strides(now).saturating_sub(before_ns);
        self.left_bytes = (others_ns / NANOS_PER_BYTE).min(STRIDE_BYTES_MAX) as usize;
    }

    /// Has to be called before anything else is waited for.
    #[inline]
    pub fn end(&mut self) {
        self.left_bytes = 0;
        if let Some(began) = self.began.take() {
            STRIDES_NS.set(STRIDES_NS.get() + (clock::monotonic().0 - began.0));
        }
    }
}

impl Drop for Stride {
    fn drop(&mut self) {
        self.end();
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn behind_a_long_turn_of_others_several_pieces_follow_each_other_but_not_all() {
        let (mut stride, mut context) = (Stride::default(), Context::from_waker(Waker::noop()));
        let lets_others_run = std::array::from_fn(|_| {
            let mut pause = std::pin::pin!(stride.pause(STRIDE_BYTES_MAX as usize / 2));
            if pause.as_mut().poll(&mut context).is_ready() {
                return false;
            }
            let end = clock::monotonic().0 + 2 * STRIDE_BYTES_MAX * NANOS_PER_BYTE;
            while clock::monotonic().0 < end {}
            pause.poll(&mut context).is_ready()
        });
        assert_eq!(lets_others_run, [true, false, false, true]);
    }

    #[test]
    fn the_stride_of_one_link_does_not_lengthen_that_of_another() {
        const STRIDE_NS: u64 = STRIDE_BYTES_MAX * NANOS_PER_BYTE;
        let (mut stride, mut context) = (Stride::default(), Context::from_waker(Waker::noop()));
        let before = clock::monotonic();
        {
            let mut pause = std::pin::pin!(stride.pause(1));
            assert!(pause.as_mut().poll(&mut context).is_pending());
            let began = clock::monotonic();
            while clock::monotonic().0 < began.0 + STRIDE_NS {}
            drop(Stride { left_bytes: 0, began: Some(began) });
            assert!(pause.poll(&mut context).is_ready());
        }
        // It holds however slow the machine is.
        let rest_ns = clock::monotonic().0 - before.0 - STRIDE_NS;
        assert!(stride.left_bytes as u64 * NANOS_PER_BYTE <= rest_ns);
    }
}
