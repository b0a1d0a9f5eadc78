"""The servers that are compared: how each is started on loopback addresses and known to be ready,
how the load generator reaches it, and what processor time it has used.

Every contestant is a context manager that yields its `Servers`. Whatever goes wrong inside, or
while they start, its processes are ended and its files removed. Each process has one thread for
data unless the options say otherwise, so that processor times can be compared; etcd has no such
setting and takes the threads it likes.
"""

import contextlib
import itertools
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
TICKS = os.sysconf("SC_CLK_TCK")
REDIS_HOST, REDIS_PORT = "127.0.0.1", 17379
MEMCACHED_HOST, MEMCACHED_PORT = "127.0.0.1", 17411
ECHO_HOST = "127.0.9.21"
RELAY_HOSTS = ["127.0.9.31", "127.0.9.32", "127.0.9.33"]
ETCD_HOSTS, ETCD_PORT, ETCD_PEER_PORT = ["127.0.9.11", "127.0.9.12", "127.0.9.13"], 17479, 17480
# Its largest sensible size: nothing compacts the history of a run, and none must end for lack of
# room.
ETCD_QUOTA_BYTES = 8 << 30
# Several clusters may run side by side, each in a network of its own: 127.0.CLUSTER.NODE.
NETWORKS = itertools.cycle(range(32, 64))
ANY_CORE_PORT, CORE_PORT, HTTP_PORT = 7400, 7401, 7480
STOP_SECONDS = 15
# Our programs, and what names other builds of them in the environment.
VARIABLES = {"coracle": "CORACLE", "coracle-loadgen": "CORACLE_LOADGEN", "coracle-echo": "ECHO",
             "coracle-relay": "RELAY"}
# Logs are at rest if no more is written to them in so long.
RESTING_BYTES_MAX, RESTING_SECONDS = 256 << 10, 0.05
# What an entry with a time to live counts for against the limit of memory, beside a short value.
REDIS_ENTRY_BYTES, CORACLE_ENTRY_BYTES = 186, 79
# If there are any, the servers of a contestant keep their data in these directories, one each.
DISKS = []


class Servers:
    """Processes of one contestant, and how the load generator reaches them."""

    def __init__(self):
        self.directory = tempfile.mkdtemp(prefix="coracle-versus-")
        self.processes = []
        self.addresses = []
        self.protocol = "resp"
        self.generator_flags = []
        # What the load generator is started by, if not by itself.
        self.generator_prefix = []
        # Whether each address has keys of its own.
        self.are_apart = False
        # Whether all work for the load so far is done.
        self.is_settled = lambda: True
        # How often they have begun to write their logs anew, which is what redis-server does.
        self.rewrites = lambda: 0

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stop()

    def subdirectory(self, name):
        path = os.path.join(self.directory, name)
        os.makedirs(path, exist_ok=True)
        return path

    def data_directory(self, node):
        """That of the first server, the second, and so on."""
        path = os.path.join(self.directory, f"data-{node}")
        if DISKS:
            os.symlink(tempfile.mkdtemp(dir=DISKS[node - 1]), path)
        os.makedirs(path, exist_ok=True)
        return path

    def spawn(self, *command):
        with open(self.log_path(len(self.processes)), "wb") as log:
            self.processes.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log,
                                                   stderr=log, cwd=self.directory))

    def log_path(self, number):
        return os.path.join(self.directory, f"log-{number}")

    def wait_for(self, what, condition, seconds=30):
        """Waits, and fails as soon as a process has ended: who answers then is somebody else."""
        deadline = time.monotonic() + seconds
        while True:
            holds = condition()
            self.check_running()
            if holds:
                return
            if time.monotonic() > deadline:
                raise RuntimeError(f"not within {seconds} s: {what}")
            time.sleep(0.05)

    def settle(self):
        """Waits for work that is left when all requests are answered: it belongs to this turn,
        and would take from the next contestant's."""
        self.wait_for("the work of a turn is done", self.is_settled, 120)

    def check_running(self):
        for number, process in enumerate(self.processes):
            if process.poll() is not None:
                with open(self.log_path(number), errors="replace") as log:
                    last = "".join(log.readlines()[-5:])
                raise RuntimeError(f"{process.args[0]} ended by itself with {process.returncode}: "
                                   f"is its port in use?\n{last}")

    def cpu_seconds(self):
        """Processor time of each process since its start, with its children that have ended."""
        return [cpu_seconds(process.pid) for process in self.processes]

    def disk_bytes(self):
        """What all processes have written to disks, with their children that have ended."""
        return sum(disk_bytes(process.pid) for process in self.processes)

    def resident_bytes(self):
        """Resident memory of each process."""
        return [resident_bytes(process.pid) for process in self.processes]

    def stop(self):
        for process in self.processes:
            process.terminate()
        for process in self.processes:
            try:
                process.wait(STOP_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        shutil.rmtree(self.directory, ignore_errors=True)


def end_orderly():
    """Lets a signal end the run as an error does, its servers included. A second one is ignored."""
    def end(number, _):
        for ignored in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
            signal.signal(ignored, signal.SIG_IGN)
        sys.exit(128 + number)
    for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGINT):
        signal.signal(number, end)


def cpu_seconds(pid):
    with open(f"/proc/{pid}/stat") as stat:
        fields = stat.read().rsplit(")", 1)[1].split()
    return sum(map(int, fields[11:15])) / TICKS


def disk_bytes(pid):
    with open(f"/proc/{pid}/io") as file:
        return int(dict(line.split(":") for line in file)["write_bytes"])


def resident_bytes(pid):
    with open(f"/proc/{pid}/statm") as file:
        return int(file.read().split()[1]) * os.sysconf("SC_PAGESIZE")


def ask(host, port, line):
    """What a server answers to a line, or nothing if it does not."""
    try:
        with socket.create_connection((host, port), 2) as connection:
            connection.sendall(line.encode() + b"\r\n")
            return connection.recv(65536).decode(errors="replace")
    except OSError:
        return ""


def redis_command(host, directory, *more):
    return ["redis-server", "--bind", host, "--port", str(REDIS_PORT), "--save", "", "--dir",
            directory, "--daemonize", "no", *more]


def program(name):
    """Where one of ours is, also for who starts it in another directory."""
    built = os.path.join(ROOT, "target/release", name)
    return os.path.abspath(os.environ.get(VARIABLES[name], built))


def coracle_command(*flags):
    return [program("coracle"), "serve", "--pin", "float", *flags]


def certify(directory, key, networks=range(32, 64)):
    """The flags of nodes with a certificate for all addresses that contestants get, or for those
    of other `networks`. Clients may encrypt, and then trust `authority.crt` in `directory`."""
    authority, node = (os.path.join(directory, name) for name in ("authority", "node"))
    names = ",".join(f"IP:127.0.{network}.{host}" for network in networks for host in (1, 2, 3))
    signed = ["-CA", f"{authority}.crt", "-CAkey", f"{authority}.key", "-addext",
              f"subjectAltName={names}", "-addext", "basicConstraints=CA:FALSE"]
    for path, more in [(authority, []), (node, signed)]:
        subprocess.run(["openssl", "req", "-x509", "-newkey", key, "-nodes", "-days", "1",
                        "-subj", f"/CN={os.path.basename(path)}", "-keyout", f"{path}.key",
                        "-out", f"{path}.crt", *more], check=True, capture_output=True)
    return [f"--tls-certificate={node}.crt", f"--tls-key={node}.key",
            f"--tls-authority={authority}.crt", "--tls-optional"]


def new_hosts(count):
    """Addresses that no other contestant has."""
    network = next(NETWORKS)
    return [f"127.0.{network}.{node}" for node in range(1, count + 1)]


@contextlib.contextmanager
def redis(replicas=0, settings=("--appendonly", "no")):
    """A redis-server with so many asynchronous replicas."""
    with Servers() as servers:
        primary, *followers = hosts = new_hosts(replicas + 1)
        for node, host in enumerate(hosts, 1):
            # By default a replica that was dropped waits five seconds, and costs nothing meanwhile.
            follow = ["--repl-diskless-sync-delay", "0"]
            if host != primary:
                follow = ["--replicaof", primary, str(REDIS_PORT), "--repl-diskless-load",
                          "on-empty-db"]
            directory = servers.data_directory(node)
            servers.spawn(*redis_command(host, directory, *settings, *follow))
        # One that was there before would answer sooner than this one gives up.
        itself = f"process_id:{servers.processes[0].pid}\r\n"
        servers.wait_for("redis-server answers",
                         lambda: itself in ask(primary, REDIS_PORT, "INFO server"))
        for host in followers:
            servers.wait_for("the replica follows", lambda: "master_link_status:up" in ask(
                host, REDIS_PORT, "INFO replication"))
        servers.addresses = [f"{primary}:{REDIS_PORT}"]
        servers.is_settled = lambda: have_caught_up(hosts)
        servers.rewrites = lambda: sum(map(rewrites_of, hosts))
        yield servers


def rewrites_of(host):
    """How often this redis-server has begun to rewrite its log; zero before version 7."""
    told = re.search(r"aof_rewrites:(\d+)", ask(host, REDIS_PORT, "INFO persistence"))
    return int(told[1]) if told else 0


def have_caught_up(hosts):
    """Whether these redis-servers have all applied the same, and none rewrites its log."""
    told = [ask(host, REDIS_PORT, "INFO replication") for host in hosts]
    offsets = {tuple(re.findall(r"master_repl_offset:\d+", text)) for text in told}
    return len(offsets) == 1 and all(
        "aof_rewrite_in_progress:0" in ask(host, REDIS_PORT, "INFO persistence") for host in hosts)


@contextlib.contextmanager
def memcached():
    """memcached with one thread for data."""
    with Servers() as servers:
        # The user matters only if root starts it, which memcached refuses unless told.
        servers.spawn("memcached", "-t", "1", "-U", "0", "-m", "1024", "-l", MEMCACHED_HOST,
                      "-p", str(MEMCACHED_PORT), "-u", "root")
        servers.wait_for("memcached answers", lambda: ask(
            MEMCACHED_HOST, MEMCACHED_PORT, "version").startswith("VERSION"))
        servers.addresses = [f"{MEMCACHED_HOST}:{MEMCACHED_PORT}"]
        servers.protocol = "binary"
        yield servers


@contextlib.contextmanager
def coracle(options, protocol="resp-cluster", durability="memory", nodes=3, cores=None,
            shards=None, read_from="leader", memory="1GiB", flags=(), apart=False):
    """So many nodes of Coracle, ready: one cluster, or each one of its own if they are `apart`.
    Load that follows the map of the cluster begins at the core ports, other load goes to the
    any-core ports."""
    with Servers() as servers:
        hosts = new_hosts(nodes)
        named = [f"{node}={host}" for node, host in enumerate(hosts, 1)]
        for node, itself in enumerate(named, 1):
            members = itself if apart else ",".join(named)
            servers.spawn(*coracle_command(
                "--node-id", str(node), "--members", members,
                "--cores", str(cores or options.cores), "--shards", str(shards or options.shards),
                "--memory", memory, "--durability", durability,
                "--data-dir", servers.data_directory(node), *flags))
        servers.wait_for("the cluster is ready", lambda: all(is_ready(host) for host in hosts), 60)
        port = CORE_PORT if protocol == "resp-cluster" else ANY_CORE_PORT
        servers.addresses = [f"{host}:{port}" for host in hosts]
        servers.protocol, servers.are_apart = protocol, apart
        servers.generator_flags = ["--read-from", read_from]
        if durability == "fsync":
            servers.is_settled = lambda: are_logs_at_rest(servers)
        yield servers


def are_logs_at_rest(servers):
    """Whether no checkpoint is being written: one that has begun goes on without load."""
    before = servers.disk_bytes()
    time.sleep(RESTING_SECONDS)
    return servers.disk_bytes() - before <= RESTING_BYTES_MAX


@contextlib.contextmanager
def pinned(contestant):
    """A contestant whose load generator stays on the first CPU, and whose processes stay on one
    each: on the next ones, and around."""
    cpus = sorted(os.sched_getaffinity(0))
    with contestant as servers:
        for number, process in enumerate(servers.processes, 1):
            for thread in os.listdir(f"/proc/{process.pid}/task"):
                # A thread may have ended since it was listed.
                with contextlib.suppress(ProcessLookupError):
                    os.sched_setaffinity(int(thread), {cpus[number % len(cpus)]})
        servers.generator_prefix = ["taskset", "--cpu-list", str(cpus[0])]
        yield servers


def is_ready(host):
    return ask_http(f"http://{host}:{HTTP_PORT}/readyz") is not None


def ask_http(url):
    """What a server says if it says so with status 200, else nothing."""
    try:
        with urllib.request.urlopen(url, timeout=2) as answer:
            return answer.read().decode(errors="replace") if answer.status == 200 else None
    except OSError:
        return None


@contextlib.contextmanager
def etcd():
    """Three members of etcd, with a leader that all of them know. Load is spread over them."""
    def url(host, port):
        return f"http://{host}:{port}"

    with Servers() as servers:
        names = {host: f"member-{number}" for number, host in enumerate(ETCD_HOSTS, 1)}
        cluster = ",".join(f"{name}={url(host, ETCD_PEER_PORT)}" for host, name in names.items())
        for host, name in names.items():
            client_url, peer_url = url(host, ETCD_PORT), url(host, ETCD_PEER_PORT)
            servers.spawn("etcd", "--name", name, "--data-dir", servers.subdirectory(name),
                          "--listen-client-urls", client_url,
                          "--advertise-client-urls", client_url,
                          "--listen-peer-urls", peer_url,
                          "--initial-advertise-peer-urls", peer_url,
                          "--initial-cluster", cluster, "--initial-cluster-state", "new",
                          "--quota-backend-bytes", str(ETCD_QUOTA_BYTES),
                          "--logger", "zap", "--log-level", "warn")
        servers.wait_for("all members of etcd are healthy", lambda: all(
            '"true"' in (ask_http(url(host, ETCD_PORT) + "/health") or "")
            for host in ETCD_HOSTS), 60)
        servers.addresses = [f"{host}:{ETCD_PORT}" for host in ETCD_HOSTS]
        servers.protocol = "etcd"
        yield servers


@contextlib.contextmanager
def echo():
    """Coracle's executor and frames on one thread, without a store, and with system calls of its
    own for each connection."""
    with Servers() as servers:
        add_storeless(servers, "echo", ECHO_HOST)
        yield servers


@contextlib.contextmanager
def relay():
    """Three processes without store or Raft that answer a write when two of them have it: what the
    trips to a majority cost."""
    with Servers() as servers:
        for host in RELAY_HOSTS:
            add_storeless(servers, "relay", host,
                          *(f"--join={address}" for address in servers.addresses))
        yield servers


def add_storeless(servers, name, host, *flags):
    """Starts a program of benches/echo, and waits until it answers."""
    address = f"{host}:{ANY_CORE_PORT}"
    servers.spawn(program(f"coracle-{name}"), "--addr", address, *flags)
    servers.wait_for(f"the {name} server answers",
                     lambda: "PONG" in ask(host, ANY_CORE_PORT, "*1\r\n$4\r\nPING"))
    servers.addresses.append(address)


def debian_packages(names):
    """The programs that contestants need besides Coracle, and the Debian packages they are in."""
    programs = {"redis": "redis-server", "memcached": "memcached", "etcd": "etcd"}
    packages = {"etcd": "etcd-server"}
    kinds = {name.split("-")[0] for name in names}
    needed = [program for kind, program in programs.items() if kind in kinds]
    return {program: packages.get(program, program) for program in needed}


def contestants(options):
    """Each name with what starts it."""
    def room(entry_bytes):
        return str(options.keys * (entry_bytes + options.value_bytes))

    # Two of the longest values that are allowed have to fit into a shard.
    value_bytes_max = max(64 << 10, 2 * options.value_bytes)
    always = ("--appendonly", "yes", "--appendfsync", "always")
    # One core leads everything, so its any-core port is the shortest way: unlike the core port it
    # does not look up whether another core leads a key.
    one = {"nodes": 1, "cores": 1}
    return {
        "redis": redis,
        "redis-pinned": lambda: pinned(redis()),
        "redis-async": lambda: redis(replicas=2),
        "redis-always": lambda: redis(replicas=2, settings=always),
        "redis-async-full": lambda: redis(replicas=2, settings=(
            "--maxmemory", room(REDIS_ENTRY_BYTES),
            "--maxmemory-policy", "allkeys-lru")),
        "memcached": memcached,
        "echo": echo,
        "relay": relay,
        "etcd": etcd,
        "coracle-one": lambda: coracle(options, "resp", **one),
        "coracle-one-polling": lambda: coracle(options, "resp", flags=["--busy-poll=1ms"], **one),
        "coracle-one-binary": lambda: coracle(options, "binary", **one),
        "coracle-apart": lambda: coracle(options, "resp", apart=True),
        "coracle": lambda: coracle(options),
        "coracle-pinned": lambda: pinned(coracle(options, cores=1)),
        "coracle-full": lambda: coracle(options, memory=room(CORACLE_ENTRY_BYTES),
                                        flags=[f"--value-bytes-max={value_bytes_max}"]),
        "coracle-any": lambda: coracle(options, "resp"),
        "coracle-replicas": lambda: coracle(options, read_from="replica"),
        "coracle-shard": lambda: coracle(options, shards=1),
        "coracle-shard-replicas": lambda: coracle(options, shards=1, read_from="replica"),
        "coracle-shard-stale": lambda: coracle(options, shards=1, read_from="stale"),
        "coracle-fsync": lambda: coracle(options, durability="fsync"),
        "coracle-fsync-any": lambda: coracle(options, "resp", durability="fsync"),
    }
