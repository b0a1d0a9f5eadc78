//! Commands that run aside from their connection: what they ask of the engine stays here, and so do
//! their replies.
//!
//! A transaction is put together in this way, and a script sees in this way what its commands come
//! to. So a command means the same there as it does by itself, and has one implementation.

use std::net::SocketAddr;
use std::rc::Rc;

use proto::notes::Call;
use proto::resp::Version;
use proto::resp::request::{Arguments, Parsed, RequestParser};
use shards::command::{Command, Operation};
use shards::reply::{Replies, Reply, Token};
use shards::request::{Request, RequestBatch};
use shards::transaction::TRANSACTION_BYTES_MAX;

use crate::commands::table::{self, CommandSpec};
use crate::commands::{Execution, execute_now};
use crate::pubsub::Asked;
use crate::session::clients::ClientSlot;
use crate::session::context::{BufferPool, SessionContext};
use crate::session::resp::RespSettings;
use crate::session::{Connection, PortKind};

/// A request, and what was found out about it.
#[derive(Clone, Copy)]
pub struct ParsedRequest<'a> {
    bytes: &'a [u8],
    /// Its words.
    pub arguments: Arguments<'a>,
    /// The command that the first one names.
    pub spec: Option<&'static CommandSpec>,
}

impl<'a> ParsedRequest<'a> {
    /// The one that `parser` has just found in `bytes`.
    pub fn new(bytes: &'a [u8], parser: &'a RequestParser) -> Self {
        let arguments = parser.arguments(bytes);
        ParsedRequest { bytes, arguments, spec: table::find(arguments.at(0)) }
    }
}

/// A place for commands to run. See the module's description.
#[derive(Debug)]
pub struct Aside {
    connection: Connection,
    settings: RespSettings,
    parser: RequestParser,
    asked: RequestBatch,
    called: Asked,
}

impl Aside {
    /// A place for commands of nobody in particular, with replies in this version.
    pub fn new(version: Version) -> Self {
        let nowhere = SocketAddr::from(([0, 0, 0, 0], 0));
        // Who leads what was asked before, and matters again when the whole is sent.
        let port = PortKind::AnyCore;
        let mut connection = Connection::new(0, port, nowhere, ClientSlot::NOBODY, Rc::default());
        connection.replies.set_aside();
        Aside {
            connection,
            settings: RespSettings { version, is_aside: true, ..RespSettings::default() },
            parser: RequestParser::default(),
            asked: RequestBatch::default(),
            called: Asked::default(),
        }
    }

    /// The next commands are those of `connection`, which has been set to `settings`.
    pub fn stand_in_for(&mut self, connection: &Connection, settings: &RespSettings) {
        self.settings.version = settings.version;
        self.connection.replies.set_peeking(connection.replies.is_peeking());
    }

    /// Whether nothing is left of the commands that have run here, so that another client's may.
    pub fn is_vacant(&self) -> bool {
        let replies = &self.connection.replies;
        self.connection.wants_input()
            && self.asked.is_empty()
            && !replies.needs_engine()
            && replies.slots_len() == 0
            && replies.buffered_bytes() == 0
    }

    /// Carries out requests, one behind the other in `requests`.
    pub fn run(&mut self, mut requests: &[u8], context: &mut SessionContext<'_>) {
        // What grows bit by bit is copied at each doubling.
        self.asked.reserve(requests.len().min(TRANSACTION_BYTES_MAX));
        let mut parser = std::mem::take(&mut self.parser);
        while let Ok(Parsed::Request { consumed }) = parser.parse(requests, usize::MAX) {
            let (request, rest) = requests.split_at(consumed);
            self.run_one(ParsedRequest::new(request, &parser), context);
            requests = rest;
        }
        self.parser = parser;
    }

    /// Carries out one.
    pub fn run_one(&mut self, request: ParsedRequest<'_>, context: &mut SessionContext<'_>) {
        std::mem::swap(&mut context.pubsub.asked, &mut self.called);
        let mut context = SessionContext {
            now: context.now,
            requests: &mut self.asked,
            cluster: context.cluster,
            facts: context.facts,
            clients: &mut *context.clients,
            buffers: &mut *context.buffers,
            scripts: &mut *context.scripts,
            pubsub: &mut *context.pubsub,
            waiting: &mut *context.waiting,
            counters: &mut *context.counters,
        };
        let mut execution = Execution {
            connection: &mut self.connection,
            settings: &mut self.settings,
            context: &mut context,
            request: request.bytes,
            only_reads: false,
        };
        execute_now(&mut execution, request.spec, request.arguments);
        std::mem::swap(&mut context.pubsub.asked, &mut self.called);
    }

    /// Takes out what all cores are to be told or asked, each with whose it is here.
    pub fn take_calls(&mut self) -> Vec<(Token, Call)> {
        let calls = self.called.take().into_iter();
        calls.filter_map(|(token, call)| Some((token?, call))).collect()
    }

    /// What the engine was asked, in order.
    pub fn asked(&self) -> &[Request] {
        self.asked.requests()
    }

    /// The bytes of their commands.
    pub fn asked_bytes(&self) -> usize {
        self.asked.bytes_len()
    }

    /// The command of one of those, as transactions may have it.
    pub fn command_of(&self, request: &Request) -> Option<Command<'_>> {
        let (command, _) = Command::decode(self.asked.command_bytes(request)).ok()?;
        let operation = match command.operation {
            // Nothing could be asked behind the start of a value.
            Operation::GetStart { peek, .. } => Operation::Get { peek },
            operation => operation,
        };
        Some(Command { operation, ..command })
    }

    /// Forgets what was [`asked`](Self::asked), and gives back memory that is for more than
    /// `kept_bytes_max`. The answers can still be given.
    pub fn forget_asked(&mut self, kept_bytes_max: usize) {
        match self.asked.room_bytes() <= 2 * kept_bytes_max {
            true => self.asked.clear(),
            false => self.asked = RequestBatch::default(),
        }
    }

    /// Lets `run` carry out what was asked, and takes what it adds to the empty `replies`.
    pub fn carry_out(
        &mut self,
        buffers: &mut BufferPool,
        replies: &mut Replies,
        mut run: impl FnMut(Token, &Command<'_>, &mut Replies),
    ) {
        for request in self.asked() {
            let Some(command) = self.command_of(request) else { continue };
            run(request.token, &command, replies);
        }
        self.asked.clear();
        for reply in &replies.headers {
            self.answer(reply, replies.value(reply), buffers);
        }
        replies.clear();
    }

    /// Takes what came of something that was asked.
    pub fn answer(&mut self, reply: &Reply, value: Option<&[u8]>, buffers: &mut BufferPool) {
        self.connection.replies.reply(reply, value, buffers, &mut self.asked);
    }

    /// How much work it was, if `reply` is about to answer a search of an area.
    pub fn searched_bytes(&self, reply: &Reply) -> usize {
        self.connection.replies.searched_bytes(reply)
    }

    /// Takes the reply of a script, whose place is `sequence`.
    pub fn finish_script(&mut self, sequence: u32, reply: &[u8], buffers: &mut BufferPool) {
        self.connection.finish_script(sequence, reply, buffers);
    }

    /// Bytes of the replies that there are so far.
    pub fn reply_bytes(&self) -> usize {
        self.connection.replies.buffered_bytes()
    }

    /// Whether the replies were more than a connection may be owed, and are gone.
    pub fn is_overflowed(&self) -> bool {
        self.connection.replies.is_overflowed()
    }

    /// Appends the replies to `out`, and forgets them.
    pub fn take_replies(&mut self, buffers: &mut BufferPool, out: &mut Vec<u8>) {
        loop {
            let output = self.connection.replies.output();
            if output.is_empty() {
                return;
            }
            out.extend_from_slice(output);
            let length = output.len();
            self.connection.replies.consume_output(length, buffers);
        }
    }

    /// Whether a command would take several steps, which it cannot do here.
    pub fn has_errand(&self) -> bool {
        self.connection.errand.is_some()
    }
}
