"""Clusters of real processes on loopback, and a JSON client for them."""

import base64
import http.client
import json
import os
import queue
import socket
import ssl
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing, suppress
from functools import cache

import psutil

from runtime.loopback import free_addresses

PAXOS_ETCD = sys.executable, "-m", "paxos_etcd"
BROKEN = OSError, http.client.HTTPException
TLS = '[tls]\nauthority = "ca.pem"\ncertificate = "{node}.pem"\nkey = "{node}.key"\n'


class RequestError(Exception):
    def __init__(self, document):
        super().__init__(document["message"])
        self.code = document["code"]


def b64(text):
    return base64.b64encode(text.encode() if isinstance(text, str) else text).decode()


def text(encoded):
    return base64.b64decode(encoded).decode()


def eventually(check, timeout=60):
    """Poll another process until the check returns something true."""
    deadline = time.monotonic() + timeout
    error = None
    while time.monotonic() < deadline:
        try:
            if result := check():
                return result
        except (*BROKEN, RequestError) as raised:
            error = raised
        time.sleep(0.05)
    raise AssertionError(f"{check} did not hold within {timeout} s") from error


def leader_among(cluster, names):
    for name in names:
        status = cluster[name]("maintenance/status")
        if status.get("leader") == status["header"]["member_id"]:
            return name
    return None


def check_logs(paths):
    logs = "".join(path.read_text() for path in paths)
    print(logs[-5000:])  # noqa: T201 - pytest shows it after a failure
    assert "Traceback" not in logs


class Endpoint:
    """The JSON gateway of one node."""

    def __init__(self, port, tls=None):
        self.port = port
        self.tls = tls
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{port}"

    def connect(self, timeout=60):
        if self.tls:
            return http.client.HTTPSConnection(
                "127.0.0.1", self.port, timeout=timeout, context=self.tls
            )
        return http.client.HTTPConnection("127.0.0.1", self.port, timeout=timeout)

    def __call__(self, path, timeout=60, **request):
        with closing(self.connect(timeout)) as connection:
            connection.request("POST", f"/v3/{path}", json.dumps(request))
            document = json.load(connection.getresponse())
        if "code" in document:
            raise RequestError(document)
        return document

    def page(self, path):
        """Return the status and the text of a GET."""
        with closing(self.connect()) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()

    def fill(self, count, value="v"):
        """Put the keys k000000, k000001 and so on."""
        for start in range(0, count, 100):
            keys = (f"k{number:06}" for number in range(start, min(count, start + 100)))
            puts = [{"request_put": {"key": b64(key), "value": b64(value)}} for key in keys]
            self("kv/txn", success=puts)

    def put(self, key, value, **options):
        return int(self("kv/put", key=b64(key), value=b64(value), **options)["header"]["revision"])

    def get(self, key, **options):
        found = self("kv/range", key=b64(key), **options).get("kvs")
        return text(found[0].get("value", "")) if found else None

    def watch(self, timeout=60, headers=(), **request):
        """Yield the documents of a watch."""
        with closing(self.connect(timeout)) as connection:
            body = json.dumps({"create_request": request})
            connection.request("POST", "/v3/watch", body, dict(headers))
            with connection.getresponse() as response:
                yield from map(json.loads, response)


class RealCluster:
    """With `proxied`, all peer traffic passes through proxies that can isolate a node.

    They hold it back for `delay` seconds. `files` is the limit of open files.
    """

    def __init__(self, root, names="ABC", *, options=(), tls=False, proxied=False, files=None):
        self.root = root
        self.options = options
        self.has_tls = tls
        self.files = files
        self.delay = 0
        self.name = "etcd"
        self.members = list(names)
        self.joining = []
        self.processes = {}
        self.isolated = None
        self._reserved = ExitStack()
        ports = (address.port for address in self._reserved.enter_context(free_addresses(12)))
        self.ports = {name: (next(ports), next(ports), next(ports)) for name in "ABCD"}
        self._listeners = [self._proxy(name) for name in self.ports] if proxied else []
        self.write_file()

    def write_file(self):
        lines = [f'cluster = "{self.name}"\nmode = "log"\n']
        for name in self.members + self.joining:
            _, public, private = self.ports[name]
            lines.append(f'[nodes.{name}]\naddress = "127.0.0.1:{public}"\n')
            if self._listeners:
                lines.append(f'bind = "127.0.0.1:{private}"\n')
            if name in self.joining:
                lines.append("joins = true\n")
        if self.has_tls:
            lines.append(TLS)
        (self.root / "cluster.toml").write_text("".join(lines))
        if self.has_tls:
            self.paxos("certs")

    def paxos(self, *arguments):
        command = [sys.executable, "-m", "paxos", *arguments]
        done = subprocess.run(command, cwd=self.root, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def __getitem__(self, name):
        context = None
        if self.has_tls:
            context = ssl.create_default_context(cafile=self.root / "ca.pem")
            context.load_cert_chain(self.root / "client.pem", self.root / "client.key")
        return Endpoint(self.ports[name][0], context)

    def start(self, name):
        command = [*PAXOS_ETCD, "--cluster=cluster.toml", f"--node={name}"]
        command += [f"--listen=127.0.0.1:{self.ports[name][0]}", *self.options]
        if self.has_tls:
            command += [
                f"--cert-file={name}.pem",
                f"--key-file={name}.key",
                "--trusted-ca-file=ca.pem",
            ]
        if self.files:
            command = ["sh", "-c", f'ulimit -n {self.files} && exec "$@"', "sh", *command]
        with (self.root / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(command, cwd=self.root, stderr=log)

    def start_all(self):
        for name in self.members:
            self.start(name)
        for name in self.members:
            eventually(lambda name=name: self._knows_all_urls(name))
        return self

    def _knows_all_urls(self, name):
        members = self[name]("cluster/member/list", linearizable=True)["members"]
        return all("clientURLs" in member for member in members)

    def kill(self, name):
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def log(self, name):
        return (self.root / f"{name}.log").read_text()

    def leader(self):
        return eventually(lambda: leader_among(self, self.processes.keys() - {self.isolated}))

    def close(self):
        for name in list(self.processes):
            self.kill(name)
        for listener in self._listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()
        self._reserved.close()
        check_logs(self.root.glob("?.log"))

    def _proxy(self, name):
        listener = socket.create_server(("127.0.0.1", self.ports[name][1]))

        def accept():
            with suppress(OSError):
                while True:
                    near, (_, port) = listener.accept()
                    threading.Thread(
                        target=self._relay, args=(name, near, port), daemon=True
                    ).start()

        threading.Thread(target=accept, daemon=True).start()
        return listener

    def _relay(self, name, near, port):
        def copy(source, target):
            waiting = queue.SimpleQueue()
            delivery = threading.Thread(target=deliver, args=(waiting, target), daemon=True)
            delivery.start()
            with suppress(OSError):
                while data := source.recv(1 << 16):
                    if self.isolated and self.isolated in ends():
                        break
                    waiting.put((time.monotonic() + self.delay, data))
            waiting.put(None)
            delivery.join()

        def deliver(waiting, target):
            with suppress(OSError):
                for due, data in iter(waiting.get, None):
                    time.sleep(max(0, due - time.monotonic()))
                    target.sendall(data)
            with suppress(OSError):
                target.shutdown(socket.SHUT_RDWR)

        @cache
        def ends():  # finding a socket's process is slow
            return {name, self._owner_of(port)}

        with (
            near,
            suppress(OSError),
            socket.create_connection(("127.0.0.1", self.ports[name][2])) as far,
        ):
            for end in near, far:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            back = threading.Thread(target=copy, args=(far, near), daemon=True)
            back.start()
            copy(near, far)
            back.join()

    def _owner_of(self, port):
        for name, process in list(self.processes.items()):
            with suppress(psutil.Error):
                if any(c.laddr.port == port for c in psutil.Process(process.pid).net_connections()):
                    return name
        return "another process"


class StaticCluster:
    """Nodes that start with the flags in etcd's guide to static clustering, or with its variables.

    `program` is etcd or paxos-etcd.
    """

    def __init__(self, root, program, count=3, *, use_variables=False, peer_scheme="http"):
        self.peer_scheme = peer_scheme
        self.root = root
        self.program = program
        self.use_variables = use_variables
        self.members = [f"infra{number}" for number in range(count)]
        self.processes = {}
        self._reserved = ExitStack()
        ports = (address.port for address in self._reserved.enter_context(free_addresses(8)))
        self.ports = {f"infra{number}": (next(ports), next(ports)) for number in range(4)}
        root.mkdir(exist_ok=True)

    def __getitem__(self, name):
        return Endpoint(self.ports[name][0])

    def leader(self):
        return eventually(lambda: leader_among(self, self.processes))

    def peer_url(self, name):
        return f"{self.peer_scheme}://127.0.0.1:{self.ports[name][1]}"

    def start(self, name, state="new"):
        flags = {
            "name": name,
            "initial-advertise-peer-urls": self.peer_url(name),
            "listen-peer-urls": self.peer_url(name),
            "listen-client-urls": self[name].url,
            "advertise-client-urls": self[name].url,
            "initial-cluster-token": "etcd-cluster-1",
            "initial-cluster": ",".join(f"{it}={self.peer_url(it)}" for it in self.members),
            "initial-cluster-state": state,
        }
        command = list(self.program)
        environment = {"PATH": os.environ["PATH"]}
        for flag, value in flags.items():
            if self.use_variables:
                environment[f"ETCD_{flag.upper().replace('-', '_')}"] = value
            else:
                command += [f"--{flag}", value]
        with (self.root / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(command, cwd=self.root, env=environment, stderr=log)
        self.processes[name] = process

    def start_all(self):
        for name in self.members:
            self.start(name)
        for name in self.members:
            eventually(lambda name=name: self[name].page("/health")[0] == 200)
        return self

    def kill(self, name):
        process = self.processes.pop(name)
        process.kill()
        process.wait()

    def close(self):
        for name in list(self.processes):
            self.kill(name)
        self._reserved.close()
        check_logs(self.root.glob("*.log"))


def run(*command, **options):
    """Run a command to its end, and return its status and all its output."""
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    done = subprocess.run(command, **output, text=True, check=False, timeout=120, **options)
    return done.returncode, done.stdout
