//! What a core hears when it looks for work.

use std::fs::File;
use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::Duration;

use shards::wal::BLOCK_BYTES;

use super::{Plan, wait_until};
use crate::core_loop::Assembled;
use crate::core_loop::rest::Rest;
use crate::disk::ring::DiskRing;
use crate::net::doorbell::Doorbell;
use crate::net::readiness::Look;
use crate::net::runtime::on_an_executor;

#[test]
fn a_core_that_a_sibling_has_woken_takes_its_mail_at_once() {
    on_an_executor(|| async {
        let shared = Plan::single().assemble().shared;
        let doorbell = Doorbell::new().expect("a bell");
        let bell = doorbell.clone().answer(&shared.sockets).expect("registered");
        let rest = Rest { bell, disk: None, busy_poll: Duration::ZERO };
        let sibling = std::thread::spawn(move || {
            wait_until("it sleeps", || doorbell.is_asleep());
            doorbell.ring();
        });
        wait_until("it is woken", || rest.look(&shared, true) == Look::Found);
        assert!(shared.siblings_rang.is_raised());
        sibling.join().expect("it has rung");
    });
}

#[test]
fn a_core_that_never_sleeps_hears_its_sockets_again_while_a_write_of_its_log_is_slow() {
    on_an_executor(|| async {
        let Assembled { shared, mut rest, .. } = Plan::single().assemble();
        // A write to a full socket does not end.
        let (_reader, mut writer) = UnixStream::pair().expect("sockets");
        writer.set_nonblocking(true).expect("a socket");
        while writer.write(&[0; BLOCK_BYTES]).is_ok() {}
        writer.set_nonblocking(false).expect("a socket");
        let file = File::from(OwnedFd::from(writer));
        let (ring, bytes) = (DiskRing::new(&shared.sockets), Rc::new(vec![0; BLOCK_BYTES]));
        let ring = ring.expect("a ring");
        let write = pin!(ring.write(&file, 0, &bytes, 0..BLOCK_BYTES));
        assert!(write.poll(&mut Context::from_waker(Waker::noop())).is_pending());
        rest.disk = Some(ring.clone());
        wait_until("a write follows a fast one", || {
            shared.gate.close();
            shared.gate.end_write();
            shared.gate.close();
            !shared.gate.is_open()
        });
        wait_until("it looks at its sockets", || {
            rest.look(&shared, false);
            shared.gate.is_open()
        });
    });
}
