//! Lists as queues: workers on any node wait for jobs, and each job goes to one of them.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use crate::cluster::{Cluster, Shape};
use crate::wire::{Resp, Value, connect};

const DEADLINE: Duration = Duration::from_secs(30);

fn worker(cluster: &Cluster, node: u16, port: u16) -> Resp {
    Resp::over(connect(cluster.socket(node, port), DEADLINE).expect("a connection"))
}

fn send(client: &mut Resp, line: &str) {
    let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
    client.send(&Resp::encode(&words)).expect("sent");
}

/// Waits until so many clients of the node wait for something.
fn wait_for_waiting(cluster: &Cluster, node: u16, count: usize) {
    let mut asker = cluster.resp(node, 7400);
    let expected = format!("blocked_clients:{count}\r\n");
    cluster.wait("clients wait", DEADLINE, || {
        asker.command("INFO clients").text().contains(&expected)
    });
}

#[test]
fn each_job_goes_to_one_worker_wherever_it_waits() {
    const JOBS: usize = 600;
    let cluster = Cluster::start(Shape { cores: 2, shards: 16, ..Shape::default() });
    let places = (1..=3).flat_map(|node| [7400, 7400, 7400, 7400].map(|port| (node, port)));
    let workers: Vec<_> = places
        .map(|(node, port)| {
            let mut worker = worker(&cluster, node, port);
            thread::spawn(move || {
                let mut done = Vec::new();
                loop {
                    // Two queues, of different shards.
                    let job = worker.command("BRPOP first second 0");
                    let [queue, job] = job.array() else { panic!("{job:?}") };
                    if job.text() == "end" {
                        return done;
                    }
                    done.push(format!("{} {}", queue.text(), job.text()));
                }
            })
        })
        .collect();
    let mut expected = BTreeSet::new();
    for number in 0..JOBS {
        let queue = ["first", "second"][number % 2];
        let mut master = cluster.resp(1 + (number % 3) as u16, 7400);
        assert!(master.command(&format!("LPUSH {queue} {number}")).integer() > 0);
        expected.insert(format!("{queue} {number}"));
    }
    let mut master = cluster.resp(1, 7400);
    cluster.wait("all jobs are taken", DEADLINE, || {
        master.command("EXISTS first second") == Value::Integer(0)
    });
    workers.iter().for_each(|_| drop(master.command("LPUSH first end")));
    let done: Vec<String> = workers.into_iter().flat_map(|w| w.join().expect("done")).collect();
    assert_eq!(done.len(), JOBS, "a job was done twice, or not at all");
    assert_eq!(done.into_iter().collect::<BTreeSet<_>>(), expected);
}

#[test]
fn who_has_waited_longest_is_served_first_and_who_has_gone_takes_nothing() {
    let cluster = Cluster::start(Shape::default());
    let mut workers: Vec<Resp> = (1..=3).map(|node| worker(&cluster, node, 7400)).collect();
    for (worker, node) in workers.iter_mut().zip(1..) {
        send(worker, "BLPOP jobs 0");
        wait_for_waiting(&cluster, node, 1);
    }
    // It has gone before there was anything.
    drop(workers.remove(0));
    let mut master = cluster.resp(2, 7400);
    for (number, worker) in workers.iter_mut().enumerate() {
        assert_eq!(master.command(&format!("RPUSH jobs {number}")), Value::Integer(1));
        assert_eq!(worker.receive().expect("a job").array()[1].text(), number.to_string());
    }
    assert_eq!(master.command("RPUSH jobs last"), Value::Integer(1));
    assert_eq!(master.command("BLPOP jobs 5").array()[1].text(), "last");
    assert_eq!(master.command("BLPOP jobs 0.2"), Value::Nil);
}

#[test]
fn who_waits_for_a_key_hears_of_it_after_its_leader_has_died() {
    let mut cluster = Cluster::start(Shape { cores: 2, ..Shape::default() });
    let keys: Vec<String> = (0..24).map(|number| format!("queue{number}")).collect();
    let mut workers: Vec<Resp> = keys.iter().map(|_| worker(&cluster, 1, 7400)).collect();
    for (worker, key) in workers.iter_mut().zip(&keys) {
        send(worker, &format!("BLMOVE {key} {{{key}}}done LEFT RIGHT 0"));
    }
    wait_for_waiting(&cluster, 1, keys.len());
    cluster.kill(3);
    let mut master = cluster.resp(2, 7400);
    for (worker, key) in workers.iter_mut().zip(&keys) {
        cluster.wait("the job is taken in", DEADLINE, || {
            master.command(&format!("RPUSH {key} {key}")) == Value::Integer(1)
        });
        assert_eq!(worker.receive().expect("a job").text(), *key);
        assert_eq!(master.command(&format!("LRANGE {{{key}}}done 0 -1")).array().len(), 1);
    }
}

#[test]
fn who_waits_for_a_job_is_told_that_the_node_stops() {
    let mut cluster = Cluster::start(Shape::default());
    let mut workers = [worker(&cluster, 1, 7400), worker(&cluster, 1, 7400)];
    send(&mut workers[0], "BLPOP jobs 0");
    send(&mut workers[1], "BLPOP jobs others 1000");
    wait_for_waiting(&cluster, 1, 2);
    assert!(cluster.terminate(1, DEADLINE));
    let [endless, patient] = &mut workers;
    assert!(endless.receive().expect("an answer").error().starts_with("UNBLOCKED"));
    assert_eq!(patient.receive().expect("an answer"), Value::Nil);
}

#[test]
fn a_core_whose_disk_has_failed_sends_its_clients_away_and_takes_no_new_ones() {
    let mut cluster = Cluster::start(Shape { durability: "fsync", ..Shape::default() });
    let mut stranded = worker(&cluster, 1, 7400);
    send(&mut stranded, "BLPOP jobs 0");
    wait_for_waiting(&cluster, 1, 1);
    cluster.limit_files(1, 0);
    let mut master = cluster.resp(2, 7400);
    cluster.wait("the log has failed", DEADLINE, || {
        master.command("SET key value");
        cluster.http(1, "/healthz").is_some_and(|(code, _)| code == 503)
    });
    assert!(stranded.receive().expect("an answer").error().starts_with("UNBLOCKED"));
    assert!(stranded.receive().is_err(), "its connection has ended");
    for port in [7400, 7401] {
        assert!(Resp::connect(cluster.socket(1, port)).is_err(), "somebody listens at {port}");
    }
    cluster.wait("the others go on", DEADLINE, || master.command("SET jobs done").is_ok());
    assert!(cluster.terminate(1, DEADLINE));
}

#[test]
fn who_has_served_one_queue_does_not_hold_up_another() {
    const JOBS: usize = 3_000;
    let cluster = Cluster::start(Shape::default());
    let workers: Vec<_> = (0..8)
        .map(|number| {
            let mut worker = worker(&cluster, 1 + number % 3, 7400);
            thread::spawn(move || {
                loop {
                    let job = worker.command("BRPOP high low 0");
                    if job.array()[1].text() == "end" {
                        return;
                    }
                }
            })
        })
        .collect();
    let mut master = cluster.resp(1, 7400);
    // Each worker takes its place in both lines many times.
    for number in 0..JOBS {
        assert!(master.command(&format!("LPUSH high {number}")).integer() > 0);
    }
    for _ in &workers {
        assert!(master.command("LPUSH low end").integer() > 0);
    }
    workers.into_iter().for_each(|worker| worker.join().expect("it ends"));
    assert_eq!(master.command("EXISTS high low"), Value::Integer(0));
}
