//! Which of many sockets have something to receive, learnt with one call for all of them.
//!
//! To ask the executor for each socket by itself costs a request and a completion per wait. Here a
//! socket is registered once, edge-triggered, in an epoll set of the thread's own. Whoever looks
//! at the set ([`core_loop`](crate::core_loop)) wakes who waits; what nobody looks for wakes
//! nobody. The set is also what a core sleeps on, so everything that is to wake it from outside has
//! to be in it: sockets, the end of a write to the log, and the [doorbell](super::doorbell).
//!
//! An edge is told once. Whoever was woken must receive until fewer bytes come than there was room
//! for, or none, before it waits again; the end of the stream and errors are remembered, so that
//! they are found even if they came with the last bytes. Room to send is asked for only while
//! somebody waits for it: a socket nearly always has some, and would be told of for that. A receive
//! also ends at urgent data, which no protocol here has: what is behind it waits for the next edge.
//!
//! Where several connections have something to receive at once, it is received for them here, with
//! one call as well ([`reception`](super::reception)).
//!
//! The kernel tells of descriptors in the order in which they became ready. What other nodes send
//! must not wait behind ten thousand clients, so links are in a second set as well, which is looked
//! at when the first has more than one call tells of.
//!
//! Invariants: at most one task waits for one direction of a socket; a place belongs to one
//! registration at a time, and an event of a former one is recognised by its generation.

use std::cell::RefCell;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};

use super::reception::{Arrived, Reception};
use super::stream::Transfer;

/// Sockets told of by one call. Those beyond it are told by the next.
const EVENTS_MAX: usize = 256;

/// What every registered descriptor is watched for.
const ARRIVALS: EventFlags = EventFlags::IN.union(EventFlags::RDHUP).union(EventFlags::ET);

/// The descriptors that an executor waits for.
#[derive(Debug)]
pub struct ReadySet {
    epoll: OwnedFd,
    urgent: OwnedFd,
    places: RefCell<Places>,
    reception: RefCell<Reception>,
}

/// What a look at the set came to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Look {
    /// Something was ready, and who waited for it is woken.
    Found,
    /// Nothing was ready, for as long as it could have waited.
    Nothing,
    /// Something else wanted this thread.
    Interrupted,
}

#[derive(Debug, Default)]
struct Places {
    all: Vec<Place>,
    free: Vec<u32>,
}

#[derive(Debug, Default)]
struct Place {
    generation: u32,
    /// What to receive from before the task that waits for it runs, if it is to be so,
    socket: Option<RawFd>,
    /// and what has come.
    arrived: Option<Arrived>,
    /// Whether more has come behind that, of which the kernel does not tell once more.
    has_more: bool,
    arrivals: Edge,
    room: Edge,
}

impl Place {
    /// Who does not wait may not want to receive now, and who has not taken what was received
    /// before gets that first.
    fn socket_to_receive_from(&self) -> Option<RawFd> {
        self.socket.filter(|_| self.arrivals.waiter.is_some() && self.arrived.is_none())
    }
}

/// A change that is told once, to at most one task.
#[derive(Debug, Default)]
struct Edge {
    is_raised: bool,
    /// Nobody has to wait any more: the stream has ended, or an error is there to be told.
    is_final: bool,
    /// Whether the task would go on at once by its own doing, and lets others run first.
    must_yield: bool,
    waiter: Option<Waker>,
}

impl Edge {
    fn raise(&mut self, is_final: bool) {
        self.is_raised = true;
        self.is_final |= is_final;
        if let Some(waiter) = self.waiter.take() {
            waiter.wake();
        }
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if std::mem::take(&mut self.must_yield) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        if std::mem::take(&mut self.is_raised) || self.is_final {
            return Poll::Ready(());
        }
        match &mut self.waiter {
            Some(waiter) => waiter.clone_from(context.waker()),
            None => self.waiter = Some(context.waker().clone()),
        }
        Poll::Pending
    }
}

impl ReadySet {
    /// An empty set.
    ///
    /// # Errors
    /// If the kernel has no descriptor for it.
    pub fn new() -> io::Result<Rc<Self>> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let urgent = epoll::create(CreateFlags::CLOEXEC)?;
        Ok(Rc::new(ReadySet {
            epoll,
            urgent,
            places: RefCell::default(),
            reception: RefCell::default(),
        }))
    }

    /// Registers a descriptor, which must be closed when the registration is dropped.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn register(self: &Rc<Self>, descriptor: impl AsFd) -> io::Result<Registration> {
        let mut places = self.places.borrow_mut();
        let number = places.free.pop().unwrap_or_else(|| {
            places.all.push(Place::default());
            (places.all.len() - 1) as u32
        });
        let registration = Registration { set: self.clone(), number };
        let data = registration.data(&places);
        drop(places);
        epoll::add(&self.epoll, descriptor, data, ARRIVALS)?;
        Ok(registration)
    }

    /// Wakes whoever waits for what has become ready. If nothing has, the thread sleeps for at most
    /// `span`, and the executor with everything on it.
    ///
    /// # Panics
    /// If the kernel does not take the set, which is always open, for one.
    pub fn look(&self, span: Duration) -> Look {
        let mut events = [MaybeUninit::<Event>::uninit(); EVENTS_MAX];
        let span = Timespec {
            tv_sec: i64::try_from(span.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: span.subsec_nanos().into(),
        };
        let events = match epoll::wait(&self.epoll, &mut events, Some(&span)) {
            Ok((events, _)) => events,
            Err(rustix::io::Errno::INTR) => return Look::Interrupted,
            Err(error) => panic!("a core cannot learn what has come: {error}"),
        };
        let (mut places, mut reception) = (self.places.borrow_mut(), self.reception.borrow_mut());
        for event in events.iter() {
            let (data, flags) = (event.data.u64(), event.flags);
            let (generation, number) = ((data >> 32) as u32, data as u32);
            let Some(place) = places.all.get_mut(number as usize) else { continue };
            if place.generation != generation {
                continue;
            }
            // A peer that sends nothing more may still receive.
            let is_broken = flags.intersects(EventFlags::HUP | EventFlags::ERR);
            let has_ended = is_broken || flags.contains(EventFlags::RDHUP);
            if has_ended || flags.contains(EventFlags::IN) {
                if let Some(socket) = place.socket_to_receive_from() {
                    reception.note(number, socket);
                }
                place.has_more = place.arrived.is_some();
                place.arrivals.raise(has_ended);
            }
            if is_broken || flags.contains(EventFlags::OUT) {
                place.room.raise(is_broken);
            }
        }
        reception.receive(|number, arrived| {
            places.all[number as usize].arrived = Some(arrived);
        });
        if events.len() == EVENTS_MAX {
            self.wake_urgent(&mut places);
        }
        if events.is_empty() { Look::Nothing } else { Look::Found }
    }

    /// What they have received since may wake them for nothing. The first set tells of their ends.
    #[cold]
    fn wake_urgent(&self, places: &mut Places) {
        let mut events = [MaybeUninit::<Event>::uninit(); EVENTS_MAX];
        let at_once = Some(&Timespec { tv_sec: 0, tv_nsec: 0 });
        let Ok((events, _)) = epoll::wait(&self.urgent, &mut events, at_once) else { return };
        for data in events.iter().map(|event| event.data.u64()) {
            let place = places.all.get_mut(data as u32 as usize);
            if let Some(place) = place.filter(|place| place.generation == (data >> 32) as u32) {
                place.arrivals.raise(false);
            }
        }
    }
}

/// A descriptor's place in a [`ReadySet`].
#[derive(Debug)]
pub struct Registration {
    set: Rc<ReadySet>,
    number: u32,
}

impl Registration {
    /// Waits until something has come since this was last waited for.
    pub async fn ready(&self) {
        std::future::poll_fn(|context| {
            let mut places = self.set.places.borrow_mut();
            places.all[self.number as usize].arrivals.poll(context)
        })
        .await;
    }

    /// From now on what comes on `socket`, whose registration this is, is told of by the next look,
    /// however many others are ready. Where the kernel has no memory for that, it has its turn.
    pub fn make_urgent(&self, socket: impl AsFd) {
        let data = self.data(&self.set.places.borrow());
        let _ = epoll::add(&self.set.urgent, socket, data, ARRIVALS);
    }

    /// From now on receives from `socket`, whose registration this is, before the task that waits
    /// for it runs. It has to [take](Self::take_arrived) what has come so before it receives.
    pub fn receive_ahead(&self, socket: &impl AsRawFd) {
        self.set.places.borrow_mut().all[self.number as usize].socket = Some(socket.as_raw_fd());
    }

    /// Fills the front of `room` with what was received ahead, if anything was.
    pub fn take_arrived(&self, room: &mut [MaybeUninit<u8>]) -> Option<io::Result<Transfer>> {
        let mut places = self.set.places.borrow_mut();
        let place = &mut places.all[self.number as usize];
        let transfer = place.arrived.as_mut()?.take(room);
        if let Some(arrived) = place.arrived.take_if(|arrived| arrived.left_bytes() == 0) {
            place.arrivals.is_raised |= std::mem::take(&mut place.has_more) || arrived.was_full();
            self.set.reception.borrow_mut().take_back(arrived);
        }
        Some(transfer)
    }

    /// How many bytes that were received ahead have not been taken.
    pub fn arrived_bytes(&self) -> usize {
        let places = self.set.places.borrow();
        places.all[self.number as usize].arrived.as_ref().map_or(0, Arrived::left_bytes)
    }

    /// Wakes who waits for something to come, as if it had.
    pub fn wake(&self) {
        self.set.places.borrow_mut().all[self.number as usize].arrivals.raise(false);
    }

    /// The same, but after other tasks have run: a task that wakes itself for as long as its socket
    /// has something would leave the core no turn, and no timer.
    pub fn wake_behind_others(&self) {
        self.set.places.borrow_mut().all[self.number as usize].arrivals.must_yield = true;
        self.wake();
    }

    /// Waits until `socket`, whose registration this is, has room to send, or has ended.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub async fn room(&self, socket: impl AsFd) -> io::Result<()> {
        let asked = AskedForRoom::new(self, socket)?;
        std::future::poll_fn(|context| {
            let mut places = self.set.places.borrow_mut();
            places.all[self.number as usize].room.poll(context)
        })
        .await;
        drop(asked);
        Ok(())
    }

    fn data(&self, places: &Places) -> EventData {
        let generation = places.all[self.number as usize].generation;
        EventData::new_u64(u64::from(generation) << 32 | u64::from(self.number))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut places = self.set.places.borrow_mut();
        let place = &mut places.all[self.number as usize];
        if let Some(arrived) = place.arrived.take() {
            self.set.reception.borrow_mut().take_back(arrived);
        }
        *place = Place { generation: place.generation.wrapping_add(1), ..Place::default() };
        places.free.push(self.number);
    }
}

/// While it lives, the set tells of room in a socket as well.
struct AskedForRoom<'a, S: AsFd> {
    registration: &'a Registration,
    socket: S,
}

impl<'a, S: AsFd> AskedForRoom<'a, S> {
    fn new(registration: &'a Registration, socket: S) -> io::Result<Self> {
        registration.set.places.borrow_mut().all[registration.number as usize].room.is_raised =
            false;
        let asked = AskedForRoom { registration, socket };
        // The kernel tells at once of room that is there already.
        asked.watch(ARRIVALS | EventFlags::OUT)?;
        Ok(asked)
    }

    fn watch(&self, flags: EventFlags) -> io::Result<()> {
        let set = &self.registration.set;
        let data = self.registration.data(&set.places.borrow());
        Ok(epoll::modify(&set.epoll, &self.socket, data, flags)?)
    }
}

impl<S: AsFd> Drop for AskedForRoom<'_, S> {
    fn drop(&mut self) {
        // At worst the set goes on telling of room, which wakes nobody.
        let _ = self.watch(ARRIVALS);
    }
}

#[cfg(test)]
impl ReadySet {
    /// A set that a task of this executor attends to, in the simplest way.
    pub fn attended() -> Rc<Self> {
        use super::runtime::{is_over, let_others_run};
        use super::{clock, timers};
        let set = ReadySet::new().expect("a set");
        let attending = set.clone();
        super::runtime::spawn(async move {
            loop {
                let is_quiet = let_others_run(1).await;
                if is_over() {
                    return;
                }
                let left = timers::wake_due(clock::monotonic()).unwrap_or(Duration::MAX);
                let span = if is_quiet { left.min(Duration::from_secs(1)) } else { Duration::ZERO };
                attending.look(span);
            }
        });
        set
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpStream;

    use rustix::event::{PollFd, PollFlags, poll};

    use super::*;
    use crate::net::runtime::on_an_executor;
    use crate::net::stream::{Stream, Transfer, Transport, socket_pair};
    use crate::net::timers::with_deadline;

    fn pair(set: &Rc<ReadySet>) -> (Stream, TcpStream) {
        let (near, far) = socket_pair();
        (Stream::new(near.into(), set).expect("registered"), far)
    }

    fn receive(stream: &Stream) -> Transfer {
        stream.receive(&mut [MaybeUninit::uninit(); 64]).expect("no error")
    }

    #[test]
    fn an_end_that_came_with_the_last_bytes_is_found() {
        on_an_executor(|| async {
            let set = ReadySet::attended();
            let (near, mut far) = pair(&set);
            far.write_all(b"last").expect("written");
            drop(far);
            near.readable().await;
            // The end may still be on its way when the bytes are there.
            assert_eq!(receive(&near), Transfer::Bytes(4));
            near.readable().await;
            assert_eq!(receive(&near), Transfer::End);
        });
    }

    #[test]
    fn an_urgent_socket_is_told_of_at_once_although_many_were_ready_before_it() {
        let set = ReadySet::new().expect("a set");
        let pairs: Vec<_> = (0..EVENTS_MAX + 2).map(|_| pair(&set)).collect();
        let (usual, urgent) = (&pairs[EVENTS_MAX].0, &pairs[EVENTS_MAX + 1].0);
        urgent.make_urgent();
        for (near, far) in &pairs {
            (&*far).write_all(b"x").expect("written");
            // A wait of the test's own, since the set is not to be looked at yet.
            let mut waited = [PollFd::new(&near.socket, PollFlags::IN)];
            let deadline = Timespec { tv_sec: 20, tv_nsec: 0 };
            assert_eq!(poll(&mut waited, Some(&deadline)), Ok(1));
        }
        set.look(Duration::ZERO);
        let is_told = |stream: &Stream| {
            set.places.borrow().all[stream.registration.number as usize].arrivals.is_raised
        };
        assert_eq!([usual, urgent].map(is_told), [false, true]);
    }

    #[test]
    fn more_sockets_than_one_call_tells_of_are_all_told() {
        on_an_executor(|| async {
            let set = ReadySet::attended();
            let pairs: Vec<_> = (0..EVENTS_MAX + 50).map(|_| pair(&set)).collect();
            for round in 0..3 {
                for (_, far) in &pairs {
                    (&*far).write_all(&[round]).expect("written");
                }
                for (near, _) in &pairs {
                    while receive(near) == Transfer::WouldBlock {
                        near.readable().await;
                    }
                }
            }
        });
    }

    fn is_readable_at_once(stream: &Stream) -> bool {
        let mut context = Context::from_waker(Waker::noop());
        std::pin::pin!(stream.readable()).poll(&mut context).is_ready()
    }

    #[test]
    fn who_has_left_something_on_his_socket_lets_others_run_first() {
        on_an_executor(|| async {
            let (near, _far) = pair(&ReadySet::new().expect("a set"));
            near.look_again();
            assert!(!is_readable_at_once(&near) && is_readable_at_once(&near));
        });
    }

    #[test]
    fn what_comes_behind_something_that_was_received_ahead_is_told_of() {
        on_an_executor(|| async {
            let set = ReadySet::new().expect("a set");
            let pairs: Vec<_> = (0..5).map(|_| pair(&set)).collect();
            for (near, _) in &pairs {
                near.registration.receive_ahead(&near.socket);
                assert!(!is_readable_at_once(near));
            }
            for bytes in [b"first", b"later"] {
                pairs.iter().for_each(|(_, far)| (&*far).write_all(bytes).expect("written"));
                assert_eq!(set.look(Duration::from_secs(10)), Look::Found);
            }
            let (near, mut received) = (&pairs[0].0, 0);
            while received < 10 {
                assert!(is_readable_at_once(near), "nobody tells of the rest");
                let Transfer::Bytes(count) = receive(near) else { panic!("nothing has come") };
                received += count;
            }
        });
    }

    #[test]
    fn a_place_tells_nothing_of_the_socket_that_had_it_before() {
        on_an_executor(|| async {
            let set = ReadySet::new().expect("a set");
            let (near, mut far) = pair(&set);
            far.write_all(b"x").expect("written");
            // The former socket stays open, so that its event is still told.
            let Stream { socket, registration, .. } = near;
            drop(registration);
            let (next, _next_far) = pair(&set);
            assert_eq!(set.look(Duration::ZERO), Look::Found);
            let place = &set.places.borrow().all[next.registration.number as usize];
            assert!(!place.arrivals.is_raised, "told of a socket that it is not");
            drop(socket);
        });
    }

    #[test]
    fn who_has_no_room_to_send_is_told_of_it_and_of_a_broken_connection() {
        on_an_executor(|| async {
            let set = ReadySet::attended();
            let (near, mut far) = pair(&set);
            let fill = || {
                let mut sent = 0;
                while let Transfer::Bytes(count) = near.send(&[0; 64 << 10]).expect("sent") {
                    sent += count;
                }
                sent
            };
            for _ in 0..3 {
                let mut sent = vec![0; fill()];
                let emptying = std::thread::spawn(move || far.read_exact(&mut sent).map(|()| far));
                near.writable().await.expect("told");
                assert_eq!(near.send(b"x").expect("sent"), Transfer::Bytes(1));
                far = emptying.join().expect("it reads").expect("all that was sent comes");
            }
            fill();
            drop(far);
            near.writable().await.expect("told");
            assert!(near.send(b"x").is_err(), "the other end is gone with bytes unread");
        });
    }

    #[test]
    fn who_takes_little_at_a_time_is_waited_for_and_who_takes_nothing_is_not() {
        const PATIENCE: Duration = Duration::from_millis(200);
        on_an_executor(|| async {
            let set = ReadySet::attended();
            let (near, mut far) = pair(&set);
            // The socket grows for a while.
            let given_up = with_deadline(100 * PATIENCE, async {
                while near.writable_unless_stalled(PATIENCE).await {
                    while near.send(&[0; 64 << 10]).expect("sent") != Transfer::WouldBlock {}
                }
            });
            given_up.await.expect("who takes nothing is given up");
            // The reader has the same timers, so no stall of the machine makes him seem slower.
            let mut has_room = std::pin::pin!(near.writable_unless_stalled(PATIENCE));
            let has_room = loop {
                far.read_exact(&mut vec![0; 128 << 10]).expect("a socket that is full has more");
                if let Some(has_room) = with_deadline(PATIENCE / 4, has_room.as_mut()).await {
                    break has_room;
                }
            };
            assert!(has_room);
        });
    }

    #[test]
    fn an_end_of_what_comes_does_not_pass_for_room_to_send() {
        on_an_executor(|| async {
            let set = ReadySet::attended();
            let (near, far) = pair(&set);
            while near.send(&[0; 64 << 10]).expect("sent") != Transfer::WouldBlock {}
            far.shutdown(std::net::Shutdown::Write).expect("half closed");
            near.readable().await;
            assert_eq!(receive(&near), Transfer::End);
            let told = with_deadline(Duration::from_millis(50), near.writable()).await;
            assert!(told.is_none(), "there is no room");
            drop(far);
        });
    }
}
