"""Real clients against a three-node cluster on a loopback network of its own.

Each check is a function whose name says the promise. What a client prints or returns is compared;
nothing is retried here, the clients do what they do for their users.
"""

import json
import os
import random
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
import traceback
import urllib.request

import same_answers

NODES = 3
CORES = 2
SHARDS = 32


class Cluster:
    """Three `coracle serve` processes."""

    scheme = "http"
    context = None

    def __init__(self, binary):
        self.binary = binary
        self.network = f"127.{160 + os.getpid() % 60}.{os.getpid() // 60 % 250}"
        self.directory = tempfile.mkdtemp(prefix="coracle-conformance-")
        self.processes = {}

    def host(self, node):
        return f"{self.network}.{node}"

    def start(self):
        members = ",".join(f"{n}={self.host(n)}" for n in range(1, NODES + 1))
        for node in range(1, NODES + 1):
            log = open(os.path.join(self.directory, f"node-{node}.log"), "wb")
            self.processes[node] = subprocess.Popen(
                [self.binary, "serve", "--node-id", str(node), "--members", members,
                 "--cores", str(CORES), "--pin", "float", "--shards", str(SHARDS),
                 "--memory", "512MiB", "--durability", "memory", "--data-dir",
                 os.path.join(self.directory, f"data-{node}"), *self.flags()],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        deadline = time.monotonic() + 60
        while not all(self.is_ready(node) for node in self.processes):
            if time.monotonic() > deadline:
                self.show_logs()
                raise RuntimeError("the cluster did not become ready")
            time.sleep(0.05)

    def flags(self):
        return []

    def is_ready(self, node):
        try:
            url = f"{self.scheme}://{self.host(node)}:7480/readyz"
            return urllib.request.urlopen(url, timeout=2, context=self.context).status == 200
        except OSError:
            return False

    def show_logs(self):
        for node in self.processes:
            with open(os.path.join(self.directory, f"node-{node}.log"), errors="replace") as log:
                print(f"--- node {node}", *log.readlines()[-20:], sep="\n")

    def all_alive(self):
        return all(process.poll() is None for process in self.processes.values())

    def stop(self):
        for process in self.processes.values():
            if process.poll() is None:
                process.send_signal(signal.SIGTERM)
        for process in self.processes.values():
            try:
                process.wait(15)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        shutil.rmtree(self.directory, ignore_errors=True)


class SecuredCluster(Cluster):
    """The same with a password and with TLS."""

    scheme = "https"
    password = "correct horse battery staple"

    def __init__(self, binary):
        super().__init__(binary)
        curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        run("openssl", "req", "-x509", *curve, "-days", "1", "-subj", "/CN=authority",
            "-keyout", self.path("authority.key"), "-out", self.path("authority.crt"))
        run("openssl", "req", *curve, "-subj", "/CN=node", "-keyout", self.path("node.key"),
            "-out", self.path("node.csr"))
        addresses = ",".join(f"IP:{self.host(node)}" for node in range(1, NODES + 1))
        with open(self.path("node.ext"), "w") as extensions:
            extensions.write(f"subjectAltName={addresses}\n")
        run("openssl", "x509", "-req", "-days", "1", "-in", self.path("node.csr"),
            "-CA", self.path("authority.crt"), "-CAkey", self.path("authority.key"),
            "-CAcreateserial", "-extfile", self.path("node.ext"), "-out", self.path("node.crt"))
        with open(self.path("password"), "w") as password:
            password.write(self.password + "\n")
        self.context = ssl.create_default_context(cafile=self.path("authority.crt"))

    def path(self, name):
        return os.path.join(self.directory, name)

    def flags(self):
        return ["--tls-certificate", self.path("node.crt"), "--tls-key", self.path("node.key"),
                "--tls-authority", self.path("authority.crt"),
                "--password-file", self.path("password")]


def run(*command, timeout=120, stdin=None):
    done = subprocess.run(command, capture_output=True, text=True, timeout=timeout, input=stdin)
    assert done.returncode == 0, f"{command}: exit {done.returncode}\n{done.stdout}\n{done.stderr}"
    return done.stdout


def redis_cli_speaks_to_any_core_port(cluster):
    def cli(*arguments):
        return run("redis-cli", "-h", cluster.host(1), "-p", "7400", *arguments).strip()
    assert cli("PING") == "PONG"
    assert cli("SET", "cli", "value", "EX", "100") == "OK"
    assert cli("GET", "cli") == "value"
    assert 90 < int(cli("TTL", "cli")) <= 100
    assert cli("MSET", "a", "1", "b", "2", "c", "3") == "OK"
    assert cli("MGET", "a", "nosuchkey", "b", "c").split("\n") == ["1", "", "2", "3"]
    assert cli("INCRBY", "a", "41") == "42"
    assert cli("DEL", "a", "b", "c", "nosuchkey") == "3"
    assert cli("TYPE", "cli") == "string"
    assert "cluster_enabled:1" in cli("INFO")
    assert "cluster_state:ok" in cli("CLUSTER", "INFO")
    assert cli("-3", "HELLO", "3").count("proto") == 1
    assert int(cli("COMMAND", "COUNT")) > 40
    assert cli("XADD", "cli:stream", "7-1", "field", "value") == "7-1"
    assert "ERR unknown command" in cli("DUMP", "cli")


def redis_cli_in_cluster_mode_follows_redirections(cluster):
    commands = "".join(f"SET cluster:{n} {n}\nGET cluster:{n}\n" for n in range(50))
    output = run("redis-cli", "-c", "-h", cluster.host(2), "-p", "7401", stdin=commands)
    lines = [line for line in output.split("\n") if line and not line.startswith("->")]
    assert lines == [word for n in range(50) for word in ("OK", str(n))], output


def redis_benchmark_runs_on_the_any_core_port(cluster):
    output = run("redis-benchmark", "-h", cluster.host(1), "-p", "7400", "-t", "get,set,incr",
                 "-P", "16", "-n", "200000", "-c", "50", "-r", "10000", "-q")
    print(indent(output))
    assert output.count("requests per second") == 3, output


def redis_benchmark_runs_in_cluster_mode_on_a_core_port(cluster):
    output = run("redis-benchmark", "--cluster", "-h", cluster.host(1), "-p", "7401", "-t",
                 "get,set,incr", "-P", "16", "-n", "200000", "-c", "50", "-r", "10000", "-q")
    print(indent(output.replace("\r", "\n")[-400:]))
    assert output.count("requests per second") >= 3, output


def redis_py_cluster_reads_writes_and_pipelines(cluster):
    import redis
    from redis.cluster import ClusterNode, RedisCluster
    client = RedisCluster(startup_nodes=[ClusterNode(cluster.host(3), 7401)],
                          decode_responses=True)
    assert len(client.get_primaries()) == NODES * CORES
    for n in range(300):
        assert client.set(f"py:{n}", n, ex=1000)
    assert [client.get(f"py:{n}") for n in range(300)] == [str(n) for n in range(300)]
    assert client.incr("py:counter", 5) == 5
    assert client.set("py:counter", 1, nx=True) is None
    assert client.set("py:counter", 7, xx=True, get=True) == "5"
    assert client.mget_nonatomic([f"py:{n}" for n in range(50)]) == [str(n) for n in range(50)]
    pipeline = client.pipeline()
    for n in range(300):
        pipeline.get(f"py:{n}")
        pipeline.append(f"py:{n}", "x")
    replies = pipeline.execute()
    assert replies[0::2] == [str(n) for n in range(300)]
    assert replies[1::2] == [len(str(n)) + 1 for n in range(300)]
    assert client.getdel("py:0") == "0x" and client.get("py:0") is None
    assert sorted(client.scan_iter("py:?")) == [f"py:{n}" for n in range(1, 10)]
    assert client.delete("{tag}a", "{tag}b") == 0
    first = client.xadd("py:stream", {"field": 1})
    assert client.xread({"py:stream": "0"}) in (
        [["py:stream", [(first, {"field": "1"})]]], {"py:stream": [[(first, {"field": "1"})]]})
    try:
        client.dump("py:1")
        raise AssertionError("DUMP must be refused")
    except redis.RedisError as error:
        # The client knows from COMMAND that there is no such command.
        assert "DUMP" in str(error), error
    client.close()


def redis_py_keeps_collections_and_reads_them_on_replicas(cluster):
    import redis
    from redis.cluster import ClusterNode, RedisCluster
    nodes = [ClusterNode(cluster.host(1), 7401)]
    for client in (redis.Redis(cluster.host(1), 7400, decode_responses=True),
                   RedisCluster(startup_nodes=nodes, decode_responses=True),
                   RedisCluster(startup_nodes=nodes, decode_responses=True, protocol=3,
                                read_from_replicas=True)):
        for n in range(50):
            user = {"name": f"user {n}", "visits": "1"}
            assert client.hset(f"py:user:{n}", mapping=user) == 2
            assert client.hincrby(f"py:user:{n}", "visits", n) == n + 1
            assert client.hgetall(f"py:user:{n}") == {**user, "visits": str(n + 1)}
            assert client.expire(f"py:user:{n}", 100)
            assert client.rpush(f"py:log:{n}", *range(n + 1)) == n + 1
            assert client.lrange(f"py:log:{n}", -2, -1) == [str(i) for i in range(n + 1)][-2:]
            assert client.sadd(f"py:tags:{n}", "a", "b", "a") == 2
            assert client.smembers(f"py:tags:{n}") == {"a", "b"}
            assert client.zadd(f"py:scores:{n}", {"low": 1, "high": 2.5, "middle": 2}) == 3
            assert client.zrange(f"py:scores:{n}", 1, 2, withscores=True) in (
                [("middle", 2), ("high", 2.5)], [["middle", 2], ["high", 2.5]])
        assert dict(client.hscan_iter("py:user:3", match="v*")) == {"visits": "4"}
        assert len(list(client.scan_iter("py:*", _type="hash"))) == 50
        for kind in ("user", "log", "tags", "scores"):
            assert sum(client.delete(f"py:{kind}:{n}") for n in range(50)) == 50
        client.close()


def limits_counts_in_windows_that_move(cluster):
    """The library behind Flask-Limiter and others, which keeps its windows by script."""
    from limits import parse, storage, strategies
    store = storage.storage_from_string(f"redis://{cluster.host(1)}:7400")
    for strategy in (strategies.FixedWindowRateLimiter, strategies.MovingWindowRateLimiter,
                     strategies.SlidingWindowCounterRateLimiter):
        limiter, limit = strategy(store), parse("5 per minute")
        hits = [limiter.hit(limit, "py", strategy.__name__) for _ in range(8)]
        assert hits == [True] * 5 + [False] * 3, (strategy, hits)


def metric_total(cluster, name):
    """The sum of a metric over all cores of all nodes."""
    total = 0
    for node in cluster.processes:
        page = urllib.request.urlopen(f"http://{cluster.host(node)}:7480/metrics", timeout=5)
        for line in page.read().decode().splitlines():
            if line.startswith(name + "{"):
                total += int(line.rsplit(" ", 1)[1])
    return total


def redis_py_reads_from_replicas_what_it_has_just_written(cluster):
    from redis.cluster import ClusterNode, RedisCluster
    client = RedisCluster(startup_nodes=[ClusterNode(cluster.host(2), 7402)],
                          decode_responses=True, read_from_replicas=True)
    assert len(client.get_primaries()) == NODES * CORES
    before = metric_total(cluster, "coracle_core_reads_by_follower_total")
    for round_number in range(3):
        for n in range(200):
            assert client.set(f"replica:{n}", f"{round_number}:{n}")
            assert client.get(f"replica:{n}") == f"{round_number}:{n}"
    assert [client.get(f"replica:{n}") for n in range(200)] == [f"2:{n}" for n in range(200)]
    # Of three holders one leads; every one gets its turn.
    answered = metric_total(cluster, "coracle_core_reads_by_follower_total") - before
    assert 400 <= answered <= 700, answered
    client.close()


def redis_py_plain_client_works_on_the_any_core_port(cluster):
    import redis
    for protocol in (2, 3):
        client = redis.Redis(cluster.host(2), 7400, protocol=protocol, decode_responses=True)
        assert client.mset({f"plain:{n}": n for n in range(100)})
        assert client.mget([f"plain:{n}" for n in range(100)]) == [str(n) for n in range(100)]
        assert client.exists(*[f"plain:{n}" for n in range(100)]) == 100
        pipeline = client.pipeline(transaction=False)
        for n in range(200):
            pipeline.set(f"echo:{n}", f"unique-{n}")
            pipeline.get(f"echo:{n}")
        assert pipeline.execute()[1::2] == [f"unique-{n}" for n in range(200)]
        assert client.dbsize() >= 300
        assert client.delete(*[f"plain:{n}" for n in range(100)]) == 100
        client.close()


def redis_py_publishes_to_all_that_listen_on_any_node(cluster):
    import redis

    def messages(listener, count):
        found = []
        deadline = time.monotonic() + 20
        while len(found) < count and time.monotonic() < deadline:
            message = listener.get_message(ignore_subscribe_messages=True, timeout=1)
            found += [message] if message else []
        return [(message["channel"], message["data"]) for message in found]

    protocols = {1: 2, 2: 3, 3: 2}
    clients = [redis.Redis(host=cluster.host(node), port=7400, protocol=protocol)
               for node, protocol in protocols.items()]
    clients.append(redis.RedisCluster(host=cluster.host(1), port=7401))
    listeners = [client.pubsub() for client in clients]
    for listener in listeners:
        listener.subscribe("news")
        listener.psubscribe("weather.*")
        # Nothing is asked before the answer is read.
        assert listener.get_message(timeout=10)["type"] == "subscribe"
        assert listener.get_message(timeout=10)["type"] == "psubscribe"
    for number, client in enumerate(clients[:3]):
        assert client.publish("news", f"n{number}") == len(listeners)
        with client.pipeline() as pipeline:
            pipeline.set("news", number).publish("weather.north", f"w{number}")
            assert pipeline.execute() == [True, len(listeners)]
    expected = [(channel, f"{letter}{number}".encode()) for number in range(3)
                for channel, letter in ((b"news", "n"), (b"weather.north", "w"))]
    for listener in listeners:
        assert messages(listener, 6) == expected
        listener.close()


def celery_runs_tasks_and_returns_their_results(cluster):
    here = os.path.dirname(os.path.abspath(__file__))
    environment = {**os.environ, "C_FORCE_ROOT": "1", "PYTHONPATH": here}

    def on_node(node):
        return {**environment, "CORACLE_URL": f"redis://{cluster.host(node)}:7400/0"}

    client = """if True:
        from celery import group
        from celery_tasks import add, app
        done = group(add.s(number, number) for number in range(100))().get(timeout=60)
        assert done == [2 * number for number in range(100)], done
        assert add.apply_async((1, 2), countdown=0.5).get(timeout=60) == 3
        assert app.control.ping(timeout=5), "no worker hears what all are told"
    """
    log = os.path.join(cluster.directory, "celery.log")
    with open(log, "wb") as output:
        worker = subprocess.Popen(
            [sys.executable, "-m", "celery", "-A", "celery_tasks", "worker", "-c", "2"],
            env=on_node(2), cwd=cluster.directory, stdin=subprocess.DEVNULL, stdout=output,
            stderr=output)
    try:
        done = subprocess.run([sys.executable, "-c", client], env=on_node(1), text=True,
                              capture_output=True, timeout=120)
        if done.returncode != 0:
            with open(log) as output:
                raise AssertionError(f"{done.stderr}\nworker:\n{output.read()[-4000:]}")
    finally:
        worker.terminate()
        worker.wait(30)


def redis_py_locks_and_transactions_work_on_every_port(cluster):
    import redis
    from redis.cluster import ClusterNode, RedisCluster
    plain = redis.Redis(cluster.host(1), 7400, decode_responses=True)
    nodes = [ClusterNode(cluster.host(1), 7401)]
    for client in (plain, RedisCluster(startup_nodes=nodes, decode_responses=True)):
        lock, other = (client.lock("py:lock", timeout=30, blocking=False) for _ in range(2))
        assert lock.acquire() and not other.acquire()
        assert lock.extend(60) and lock.reacquire() and lock.owned()
        lock.release()
        assert other.acquire()
        other.release()
        add = client.register_script("return redis.call('INCRBY', KEYS[1], ARGV[1]) + 0.5")
        assert [add(keys=["py:added"], args=[5]) for _ in range(3)] == [5, 10, 15]
        client.delete("py:added")
    pipeline = plain.pipeline()
    pipeline.incr("py:limit").expire("py:limit", 100).ttl("py:limit")
    assert pipeline.execute() == [1, True, 100]
    # Without being asked, the client makes a transaction of this.
    pipeline = plain.pipeline()
    pipeline.mset({f"py:many:{n}": n for n in range(200)})
    for n in range(200):
        pipeline.expire(f"py:many:{n}", 100)
    assert pipeline.execute() == [True] * 201
    plain.transaction(lambda pipe: pipe.multi() or pipe.incr("py:limit"), "py:limit")
    assert plain.get("py:limit") == "2"
    with plain.pipeline() as pipeline:
        pipeline.watch("py:limit")
        plain.incr("py:limit")
        pipeline.multi()
        pipeline.incr("py:limit")
        try:
            pipeline.execute()
            raise AssertionError("a transaction on a key that has changed")
        except redis.WatchError:
            pass


def random_commands_are_answered_as_by_redis_server(cluster):
    path = os.path.join(cluster.directory, "redis-server.sock")
    with open(os.path.join(cluster.directory, "redis-server.log"), "wb") as log:
        server = subprocess.Popen(
            ["redis-server", "--port", "0", "--unixsocket", path, "--save", ""],
            stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        deadline = time.monotonic() + 30
        while not os.path.exists(path):
            assert server.poll() is None and time.monotonic() < deadline, "no redis-server"
            time.sleep(0.05)
        for seed in (1, 2, 3):
            ours = same_answers.Connection(socket.AF_INET, (cluster.host(1), 7400))
            theirs = same_answers.Connection(socket.AF_UNIX, path)
            same_answers.compare(ours, theirs, seed, count=20_000)
            ours.close()
            theirs.close()
    finally:
        server.terminate()
        server.wait(15)


def binary_memcached_client_works_on_any_core_and_core_ports(cluster):
    import bmemcached
    for port in (7400, 7401):
        # This client sends every command to each of its servers, and they are one cluster.
        client = bmemcached.Client((f"{cluster.host(2)}:{port}",))
        generator = random.Random(7)
        values = {f"bm:{port}:{n}": generator.randbytes(generator.randrange(1, 5000))
                  for n in range(200)}
        for key, value in values.items():
            assert client.set(key, value, time=1000)
        for key, value in values.items():
            assert client.get(key) == value, key
        assert client.get("bm:nosuchkey") is None
        assert not client.add(f"bm:{port}:1", b"x")
        assert client.replace(f"bm:{port}:1", b"y") and client.get(f"bm:{port}:1") == b"y"
        counter = f"bm:{port}:counter"
        client.delete(counter)
        assert client.incr(counter, 5, default=10) == 10
        assert client.incr(counter, 5) == 15
        assert client.decr(counter, 100) == 0
        value, cas = client.gets(f"bm:{port}:2")
        assert cas and client.cas(f"bm:{port}:2", b"swapped", cas)
        assert not client.cas(f"bm:{port}:2", b"again", cas)
        assert client.delete(f"bm:{port}:2") and client.get(f"bm:{port}:2") is None
        assert client.set_multi({f"bm:multi:{n}": str(n) for n in range(50)}) in ([], {})
        found = client.get_multi([f"bm:multi:{n}" for n in range(60)])
        assert found == {f"bm:multi:{n}": str(n) for n in range(50)}, found
        # It stops reading at a failure, and would take what follows for the next responses.
        assert client.get_multi(["k" * 251, "bm:multi:1", "bm:multi:2"]) == {
            "bm:multi:1": "1", "bm:multi:2": "2"}
        assert client.get("bm:multi:3") == "3"
        statistics = client.stats()
        assert all(statistics.values()), statistics
        client.disconnect_all()


def coracle_shards_lists_every_shard(cluster):
    table = run(cluster.binary, "shards", "--addr", f"{cluster.host(1)}:7480")
    print(indent("\n".join(table.split("\n")[:5])))
    listed = json.loads(run(cluster.binary, "shards", "--json", "--addr",
                            f"{cluster.host(1)}:7480"))
    assert len(listed["shards"]) == SHARDS
    digest = run(cluster.binary, "shards", "digest", "--addr", f"{cluster.host(1)}:7480")
    print(indent("\n".join(digest.strip().split("\n")[-3:])))


def indent(text):
    return "\n".join("      " + line for line in text.strip().split("\n"))


def redis_cli_follows_redirections_over_tls(cluster):
    commands = "".join(f"SET cluster:{n} {n}\nGET cluster:{n}\n" for n in range(50))
    options = ["--tls", "--cacert", cluster.path("authority.crt"), "--no-auth-warning"]
    output = run("redis-cli", "-c", "-h", cluster.host(2), "-p", "7401", "-a", cluster.password,
                 *options, stdin=commands)
    lines = [line for line in output.split("\n") if line and not line.startswith("->")]
    assert lines == [word for n in range(50) for word in ("OK", str(n))], output


def redis_py_cluster_speaks_over_tls(cluster):
    import redis
    from redis.cluster import ClusterNode, RedisCluster
    options = {"ssl": True, "ssl_ca_certs": cluster.path("authority.crt")}
    client = RedisCluster(startup_nodes=[ClusterNode(cluster.host(3), 7401)],
                          password=cluster.password, **options)
    for n in range(100):
        assert client.set(f"tls:{n}", b"x" * 1000 * n)
    assert [len(client.get(f"tls:{n}")) for n in range(100)] == [1000 * n for n in range(100)]
    plain = redis.Redis(cluster.host(1), 7400, password="wrong", **options)
    try:
        plain.ping()
        raise AssertionError("a wrong password was taken")
    except redis.AuthenticationError:
        pass


def binary_memcached_client_shows_its_password_over_tls(cluster):
    import bmemcached
    client = bmemcached.Client((f"{cluster.host(1)}:7400",), "default", cluster.password,
                               tls_context=cluster.context)
    assert client.set("binary", "value")
    assert client.get("binary") == "value"


CHECKS = [
    redis_cli_speaks_to_any_core_port,
    redis_cli_in_cluster_mode_follows_redirections,
    redis_benchmark_runs_on_the_any_core_port,
    redis_benchmark_runs_in_cluster_mode_on_a_core_port,
    redis_py_cluster_reads_writes_and_pipelines,
    redis_py_reads_from_replicas_what_it_has_just_written,
    redis_py_plain_client_works_on_the_any_core_port,
    redis_py_locks_and_transactions_work_on_every_port,
    redis_py_publishes_to_all_that_listen_on_any_node,
    celery_runs_tasks_and_returns_their_results,
    redis_py_keeps_collections_and_reads_them_on_replicas,
    limits_counts_in_windows_that_move,
    random_commands_are_answered_as_by_redis_server,
    binary_memcached_client_works_on_any_core_and_core_ports,
    coracle_shards_lists_every_shard,
]

SECURED_CHECKS = [
    redis_cli_follows_redirections_over_tls,
    redis_py_cluster_speaks_over_tls,
    binary_memcached_client_shows_its_password_over_tls,
]


def failures(cluster, checks):
    """How many of the checks fail on a cluster that is started for them."""
    failed = 0
    try:
        cluster.start()
        for check in checks:
            try:
                check(cluster)
                assert cluster.all_alive(), "a node died"
                print(f"ok    {check.__name__}", flush=True)
            except Exception:
                failed += 1
                print(f"FAIL  {check.__name__}", flush=True)
                traceback.print_exc()
        if failed:
            cluster.show_logs()
    finally:
        cluster.stop()
    return failed


def main():
    binary = os.path.abspath(sys.argv[1])
    failed = failures(Cluster(binary), CHECKS)
    failed += failures(SecuredCluster(binary), SECURED_CHECKS)
    print(f"{len(CHECKS) + len(SECURED_CHECKS) - failed} passed, {failed} failed")
    sys.exit(1 if failed else 0)


main()
