//! A member of a cluster that has neither store nor Raft, and makes the trips of a replicated
//! write: it sends each SET to the other members, and answers when one of them has said that it has
//! come. What its clients wait longer than those of a single server is what those trips cost a
//! plain program. It is no lower bound: it could send to one member only, for one.
//!
//! It batches as Coracle does: a turn takes all that has come, sends one frame to each member and
//! then the answers, and lets others on its CPU go first. Like a core it has short time slices. It
//! has no executor, and one connection between two members serves both directions.
//!
//! It is for measurements with short requests: a send waits for room, so that nothing queues here,
//! and a connection that has none within [`SEND_DEADLINE`] is closed.

mod requests;

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use clap::Parser;
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};

use requests::Answers;

/// Bytes received at a time. A connection that has more than this without an answer is closed.
const BUFFER_BYTES: usize = 256 << 10;
/// Connections dealt with in one turn.
const EVENTS_MAX: usize = 256;
/// How long a send may wait for room.
const SEND_DEADLINE: Duration = Duration::from_secs(5);
/// The time slice that a core of Coracle asks for.
const SLICE: Duration = Duration::from_micros(100);
/// What a member begins its connection with, and no request does.
const GREETING: u8 = 0;
/// What the listener is registered as; connections are by their places.
const LISTENER: u64 = u64::MAX;
/// A frame begins with three numbers of eight bytes: the sender's latest batch, the latest that it
/// has of the receiver, and the length of the requests that follow.
const HEAD_BYTES: usize = 24;

/// Answers GET at once, and SET when another member has it; stores nothing.
#[derive(Debug, Parser)]
#[command(version)]
struct Options {
    /// Where to listen; with port 0 the kernel chooses one, and the first line of output tells it.
    #[arg(long, default_value = "127.0.0.1:7400")]
    addr: SocketAddr,
    /// A member that was started before this one. Once for each of them.
    #[arg(long)]
    join: Vec<SocketAddr>,
    /// Length of every value that is answered, in bytes.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(0..=4096))]
    value_bytes: u16,
}

/// To a client or to a member.
#[derive(Debug)]
struct Connection {
    stream: TcpStream,
    /// The beginning of a request or a frame.
    input: Vec<u8>,
    /// Answers that have not left,
    output: Vec<u8>,
    /// and for so many bytes of them, the batch that they wait for.
    held: VecDeque<(usize, u64)>,
}

/// Another member.
#[derive(Debug, Default)]
struct Member {
    place: usize,
    /// Its latest batch that has come,
    received: u64,
    /// and the latest that it was told of.
    acknowledged: u64,
}

#[derive(Debug)]
struct Relay {
    answers: Answers,
    connections: Vec<Option<Connection>>,
    members: Vec<Member>,
    /// Places of the clients that are owed answers.
    owed: Vec<usize>,
    /// Room for a head, and the writes of this turn.
    frame: Vec<u8>,
    /// The latest batch that was sent,
    sent: u64,
    /// and the latest that another member has.
    committed: u64,
}

fn main() -> io::Result<()> {
    let options = Options::parse();
    ask_for_short_slices();
    let listener = TcpListener::bind(options.addr)?;
    let set = epoll::create(CreateFlags::CLOEXEC)?;
    epoll::add(&set, &listener, EventData::new_u64(LISTENER), EventFlags::IN)?;
    let mut relay = Relay::new(Answers::new(options.value_bytes.into()));
    for address in options.join {
        let mut stream = TcpStream::connect_timeout(&address, SEND_DEADLINE)?;
        stream.write_all(&[GREETING])?;
        let place = relay.add(stream, &set)?;
        relay.members.push(Member { place, ..Member::default() });
    }
    println!("listening on {}", listener.local_addr()?);
    let (mut events, mut buffer) = (Vec::with_capacity(EVENTS_MAX), vec![0; BUFFER_BYTES]);
    loop {
        rustix::io::retry_on_intr(|| epoll::wait(&set, spare_capacity(&mut events), None))?;
        for place in events.drain(..).map(|event| { event.data }.u64()) {
            if place == LISTENER {
                relay.add(listener.accept()?.0, &set)?;
            } else if relay.receive(place as usize, &mut buffer).is_none() {
                relay.close(place as usize);
            }
        }
        relay.send_frames();
        relay.send_answers();
        std::thread::yield_now();
    }
}

/// With the usual ones a member that has yielded waits for milliseconds, which then are the p99.
fn ask_for_short_slices() {
    // SAFETY: the structure is plain numbers, and zeroes stand for the usual policy and priority.
    let mut wish: libc::sched_attr = unsafe { std::mem::zeroed() };
    (wish.size, wish.sched_runtime) = (size_of_val(&wish) as u32, SLICE.as_nanos() as u64);
    // SAFETY: the kernel reads as much of the structure as its first field says, which is all.
    if unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const wish, 0) } != 0 {
        eprintln!("runs without short slices: {}", io::Error::last_os_error());
    }
}

impl Relay {
    fn new(answers: Answers) -> Self {
        Relay {
            answers,
            connections: Vec::new(),
            members: Vec::new(),
            owed: Vec::new(),
            frame: vec![0; HEAD_BYTES],
            sent: 0,
            committed: 0,
        }
    }

    /// Returns the connection's place.
    fn add(&mut self, stream: TcpStream, set: impl std::os::fd::AsFd) -> io::Result<usize> {
        stream.set_nodelay(true)?;
        stream.set_write_timeout(Some(SEND_DEADLINE))?;
        let place = self.connections.iter().position(Option::is_none).unwrap_or_else(|| {
            self.connections.push(None);
            self.connections.len() - 1
        });
        epoll::add(set, &stream, EventData::new_u64(place as u64), EventFlags::IN)?;
        let (input, output, held) = Default::default();
        self.connections[place] = Some(Connection { stream, input, output, held });
        Ok(place)
    }

    fn close(&mut self, place: usize) {
        self.connections[place] = None;
        self.members.retain(|member| member.place != place);
        self.owed.retain(|&owed| owed != place);
    }

    /// Takes what has come on a connection. `None` if that is its end.
    fn receive(&mut self, place: usize, buffer: &mut [u8]) -> Option<()> {
        let Connection { stream, input, output, held } = self.connections[place].as_mut()?;
        let count = stream.read(buffer).ok().filter(|&count| count > 0)?;
        input.extend_from_slice(&buffer[..count]);
        if input[0] == GREETING && self.members.iter().all(|member| member.place != place) {
            input.remove(0);
            self.members.push(Member { place, ..Member::default() });
        }
        let mut used = 0;
        if let Some(member) = self.members.iter_mut().find(|member| member.place == place) {
            while let Some([batch, acknowledged, length]) = whole_frame(&input[used..]) {
                member.received = batch;
                self.committed = self.committed.max(acknowledged);
                used += HEAD_BYTES + length as usize;
            }
        } else {
            let (before, mut awaited) = (output.len(), 0);
            let pass_on = |write: &[u8]| {
                self.frame.extend_from_slice(write);
                awaited = self.sent + 1;
            };
            used = self.answers.answer(input, output, pass_on).ok()?;
            self.owed.extend(held.is_empty().then_some(place));
            held.push_back((output.len() - before, awaited));
        }
        input.drain(..used);
        (input.len() + output.len() <= BUFFER_BYTES).then_some(())
    }

    fn send_frames(&mut self) {
        let length = self.frame.len() - HEAD_BYTES;
        self.sent += u64::from(length > 0);
        for member in &mut self.members {
            if let Some(connection) = &self.connections[member.place]
                && (length > 0 || member.acknowledged < member.received)
            {
                member.acknowledged = member.received;
                let head = [self.sent, member.received, length as u64].map(u64::to_le_bytes);
                self.frame[..HEAD_BYTES].copy_from_slice(head.as_flattened());
                send(&connection.stream, &self.frame);
            }
        }
        self.frame.truncate(HEAD_BYTES);
    }

    fn send_answers(&mut self) {
        self.owed.retain(|&place| {
            let Some(client) = &mut self.connections[place] else { return false };
            let ripe = client.held.iter().take_while(|(_, batch)| *batch <= self.committed).count();
            let length: usize = client.held.drain(..ripe).map(|(length, _)| length).sum();
            send(&client.stream, client.output.drain(..length).as_slice());
            !client.held.is_empty()
        });
    }
}

/// The numbers of the frame that `bytes` begin with, if all of it is there.
fn whole_frame(bytes: &[u8]) -> Option<[u64; 3]> {
    let head = bytes.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
    (head[2] <= (bytes.len() - HEAD_BYTES) as u64).then_some(head)
}

fn send(mut stream: &TcpStream, bytes: &[u8]) {
    if stream.write_all(bytes).is_err() {
        // The next turn finds its end, if it has not ended by itself.
        let _ = stream.shutdown(std::net::Shutdown::Both);
    }
}
