"""A small blocking client for HTTP/2, and for gRPC on top of it."""

import socket
import struct
from collections import defaultdict

from h2 import events
from h2.connection import H2Connection

GRPC = "application/grpc"


class Http2:
    """One connection. It sends its first requests without waiting for the server's settings."""

    def __init__(self, endpoint):
        self.socket = socket.create_connection(("127.0.0.1", endpoint.port), 60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if endpoint.tls:
            endpoint.tls.set_alpn_protocols(["h2"])
            self.socket = endpoint.tls.wrap_socket(self.socket, server_hostname="127.0.0.1")
        self.h2 = H2Connection()
        self.h2.initiate_connection()
        self.headers = defaultdict(dict)
        self.data = defaultdict(bytearray)
        self.ended = set()
        self.events = []
        self.reads = True
        """Whether it reopens the flow control windows."""

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def open(self, path, content_type=GRPC, method="POST", headers=()):
        stream = self.h2.get_next_available_stream_id()
        start = (":method", method), (":scheme", "http"), (":path", path), (":authority", "etcd")
        self.h2.send_headers(stream, [*start, ("content-type", content_type), *headers])
        return stream

    def send(self, stream, message, *, end=False):
        body = message.SerializeToString()
        self.h2.send_data(stream, struct.pack("!?I", False, len(body)) + body, end_stream=end)

    def start(self, path, message):
        """Start a unary gRPC call."""
        stream = self.open(path)
        self.send(stream, message, end=True)
        return stream

    def flush(self):
        self.socket.sendall(self.h2.data_to_send())

    def wait(self, holds):
        self.flush()
        while not holds():
            received = self.socket.recv(1 << 20)
            assert received, "the server closed the connection"
            for event in self.h2.receive_data(received):
                self._handle(event)
            self.flush()

    def _handle(self, event):
        if isinstance(event, events.DataReceived):
            self.data[event.stream_id] += event.data
            if self.reads:
                self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
        elif isinstance(event, events.ResponseReceived | events.TrailersReceived):
            self.headers[event.stream_id] |= dict(event.headers)
        elif isinstance(event, events.StreamEnded):
            self.ended.add(event.stream_id)
        else:
            self.events.append(event)

    def status(self, stream):
        """Wait for the end of a gRPC call, and return its status."""
        self.wait(lambda: stream in self.ended)
        return int(self.headers[stream][b"grpc-status"])

    def messages(self, stream, kind):
        """Return the complete messages that a gRPC call has received."""
        found = []
        data = self.data[stream][:]
        while len(data) >= 5 and len(data) >= (end := 5 + int.from_bytes(data[1:5])):
            found.append(kind.FromString(bytes(data[5:end])))
            del data[:end]
        return found

    def call(self, path, message, kind):
        stream = self.start(path, message)
        assert self.status(stream) == 0, self.headers[stream]
        return self.messages(stream, kind)[0]
