"""The shortcuts around `h2` change nothing that a client sees."""

from random import Random

import pytest
from h2.connection import H2Connection
from h2.exceptions import DenialOfServiceError
from h2.stream import H2Stream
from hpack import Decoder, Encoder

from paxos_etcd._h2 import CachingDecoder, CachingEncoder, ServerConnection

REQUEST = [(":method", "GET"), (":scheme", "http"), (":path", "/"), (":authority", "etcd")]
HEADERS = [(b":status", b"200"), (b"a", b"1"), (b"a", b"2"), (b"b", b""), (b"c", b"long" * 10)]
SEEDS = pytest.mark.parametrize("seed", range(5))


def random_blocks(encoder, seed):
    """Yield headers with their block. They often repeat, and the table evicts and is resized."""
    rng = Random(seed)
    headers = HEADERS
    for _ in range(1000):
        if rng.random() < 0.05:
            encoder.header_table_size = rng.choice([0, 40, 120, 4096])
        if rng.random() < 0.5:
            headers = rng.choices(HEADERS, k=rng.randrange(3))
        yield headers, encoder.encode(headers)


@SEEDS
def test_the_caching_encoder_writes_the_same_blocks_as_hpack(seed):
    assert list(random_blocks(CachingEncoder(), seed)) == list(random_blocks(Encoder(), seed))


@SEEDS
def test_the_caching_decoder_returns_the_headers_that_were_sent(seed):
    decoder = CachingDecoder(1000)
    for headers, block in random_blocks(Encoder(), seed):
        assert list(decoder.decode(block, raw=True)) == headers


def test_a_repeated_literal_enters_the_table_each_time():
    literal = Encoder().encode([(b"a", b"1")])
    second_entry = b"\xbf"
    caching = CachingDecoder(1000)
    plain = Decoder()
    for block in literal, literal, second_entry:
        assert list(caching.decode(block)) == plain.decode(block)


@pytest.fixture
def server():
    server = ServerConnection()
    server.initiate_connection()
    return server


@pytest.fixture
def open_stream(server):
    client = H2Connection()
    client.initiate_connection()

    def open_stream(headers=()):
        stream = client.get_next_available_stream_id()
        client.send_headers(stream, [*REQUEST, *headers], end_stream=True)
        server.receive_data(client.data_to_send())
        return stream

    return open_stream


def test_headers_that_are_too_large_once_decoded_are_refused(open_stream):
    with pytest.raises(DenialOfServiceError):
        open_stream([("a", "x" * 1000)] * 100)


@pytest.mark.parametrize("watches", [0, 1, 20])
def test_closed_streams_are_freed(server, open_stream, watches):
    for _ in range(watches):
        open_stream()
    for _ in range(200):
        server.send_headers(open_stream(), [(b":status", b"200")], end_stream=True)
        assert len(server.streams) <= 2 * watches + 1


def test_a_new_stream_does_not_visit_all_others(server, open_stream, monkeypatch):
    visits = []
    is_open = H2Stream.open.fget

    def visit(stream):
        if stream.config is server.config:
            visits.append(stream)
        return is_open(stream)

    monkeypatch.setattr(H2Stream, "open", property(visit))
    for _ in range(100):
        open_stream()
    assert len(visits) <= 200
