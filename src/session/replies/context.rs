//! What the reply queue knows of protocols: whom to ask for the words of an outcome.

use shards::collections::places::search_bytes;
use shards::reply::{Reply, Status, Token};

use super::questions::passed_bytes;
use crate::commands::binary::BinaryReply;
use crate::commands::glob::PLACES_PER_STEP;
use crate::commands::render::RespReply;

/// How the outcome of a request is put into words, with what the protocol needs for it.
#[derive(Clone, Copy, Debug)]
pub enum ReplyContext {
    /// RESP.
    Resp(RespReply),
    /// memcached's binary protocol.
    Binary(BinaryReply),
}

impl ReplyContext {
    /// Appends the encoding of `reply` to `out`. `held` is what the request left with
    /// [`ReplyQueue::hold`](super::ReplyQueue::hold).
    #[inline(always)]
    pub(super) fn render(
        &self,
        reply: &Reply,
        value: Option<&[u8]>,
        held: &[u8],
        out: &mut Vec<u8>,
    ) {
        match self {
            ReplyContext::Resp(context) => context.render(reply, value, held, out),
            ReplyContext::Binary(context) => context.render(reply, value, held, out),
        }
    }

    /// Appends what stands before the value of `reply`, which has `length` bytes.
    pub(super) fn render_value_start(
        self,
        reply: &Reply,
        length: usize,
        held: &[u8],
        out: &mut Vec<u8>,
    ) {
        match self {
            ReplyContext::Resp(context) => context.render_value_start(length, out),
            ReplyContext::Binary(context) => context.render_value_start(reply, length, held, out),
        }
    }

    /// Appends what stands behind a value.
    pub(super) fn render_value_end(self, out: &mut Vec<u8>) {
        if let ReplyContext::Resp(context) = self {
            context.render_value_end(out);
        }
    }

    /// How much work it was, if `reply` is that to a search of an area; else zero.
    pub(super) fn searched_bytes(self, reply: &Reply) -> usize {
        let is_search = matches!(self, ReplyContext::Resp(context) if context.is_of_search());
        if is_search { search_bytes(reply.status, reply.number) } else { 0 }
    }

    /// For how many bytes `reply` counts if it is short, and may have been much work; else zero.
    pub(super) fn worked_bytes(self, reply: &Reply) -> usize {
        match self {
            ReplyContext::Resp(context) if context.passes_by_all() => passed_bytes(reply),
            _ => self.searched_bytes(reply),
        }
    }

    /// For how many questions one counts, since its answer takes so much longer to be put into
    /// words with `held`.
    pub(super) fn effort(self, held: &[u8]) -> u16 {
        let is_pattern = matches!(self, ReplyContext::Resp(context) if context.holds_pattern());
        if is_pattern { 1 + (held.len() / PLACES_PER_STEP) as u16 } else { 1 }
    }

    /// Whether the client wants to hear nothing.
    pub(super) fn is_silent(self) -> bool {
        matches!(self, ReplyContext::Resp(RespReply { is_silent: true, .. }))
    }

    /// Appends the error for a write of which only parts were carried out.
    pub(super) fn render_partly_done(self, held: &[u8], out: &mut Vec<u8>) {
        match self {
            ReplyContext::Resp(context) => context.render_partly_done(out),
            ReplyContext::Binary(context) => {
                let reply = Reply::bare(Token::default(), Status::DeadlinePassed);
                context.render(&reply, None, held, out);
            }
        }
    }

    /// Appends the error for what would make a connection owe more than it may.
    pub(super) fn render_too_much(self, out: &mut Vec<u8>) {
        match self {
            ReplyContext::Resp(context) => context.render_too_much(out),
            ReplyContext::Binary(_) => {}
        }
    }

    /// Appends what stands before the parts of an [array](super::Aggregate::Array).
    pub(super) fn render_array_header(self, length: usize, out: &mut Vec<u8>) {
        match self {
            ReplyContext::Resp(context) => context.render_array_header(length, out),
            ReplyContext::Binary(_) => {}
        }
    }
}
