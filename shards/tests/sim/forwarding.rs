//! Requests that another node passes on are under way while the leadership moves.

use crate::options::{MICRO, MILLI, Options};
use crate::scenarios::{Stage, at, quiet, set};

/// A leader refuses a batch while an older one that it has refused is under way. Node 3 always has
/// several under way, and hears late that the leadership has left node 1 and come back.
#[test]
fn a_steady_sender_that_was_refused_is_served_again() {
    let (delay_min, delay_mean) = (MILLI, MICRO);
    let mut stage = Stage::settled(Options { delay_min, delay_mean, ..quiet() }).expect("settled");
    let client = stage.client(3);
    let routed_bytes =
        |stage: &Stage| stage.world.seat(at(3)).expect("it runs").core.held().routed_bytes;
    let mut usual_bytes = 0;
    for step in 0..400 {
        match step {
            40 => {
                usual_bytes = routed_bytes(&stage);
                stage.block(&[1, 2], &[3]);
                stage.transfer(1, 2);
            }
            80 => {
                assert!(stage.leads(2));
                stage.transfer(2, 1);
            }
            120 => {
                assert!(stage.leads(1));
                stage.unblock(&[1, 2], &[3]);
            }
            _ => {}
        }
        stage.ask(3, client, set(&format!("v{step:03}"), None));
        stage.pass(250 * MICRO).expect("no violation");
    }
    let bytes = routed_bytes(&stage);
    assert!(bytes <= 2 * usual_bytes, "{bytes} bytes wait, and {usual_bytes} did before");
    stage.judge().expect("no violation");
}
