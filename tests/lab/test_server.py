"""The lab's server accepts requests only from its own page."""

from __future__ import annotations

import http.client
import json
import threading
from collections.abc import Iterator

import pytest

from paxos.lab import server
from paxos.lab.server import MAX_BYTES, LabServer

LOOK = json.dumps({"do": "look"})


@pytest.fixture(scope="module")
def lab() -> Iterator[LabServer]:
    with LabServer(0) as there:
        thread = threading.Thread(target=there.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        yield there
        there.shutdown()
        thread.join()


def ask(
    lab: LabServer, method: str, path: str = "/ask", body: str = "", **headers: str
) -> tuple[int, str]:
    """Send a request as the lab's own page does, except for these headers."""
    port = lab.server_address[1]
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    sent = {"Host": f"127.0.0.1:{port}", "Origin": lab.origin} | headers
    headers = {name: value for name, value in sent.items() if value}
    connection.request(method, path, body.encode(), headers)
    answer = connection.getresponse()
    text = answer.read().decode()
    connection.close()
    return answer.status, text


def test_the_page_and_its_files_are_served(lab: LabServer) -> None:
    for name in ("", *server.KINDS):
        status, text = ask(lab, "GET", f"/{name}")
        assert status == 200
        assert len(text) > 100


def test_a_click_is_answered(lab: LabServer) -> None:
    status, text = ask(lab, "POST", body=LOOK)
    assert status == 200
    assert "Three computers must agree on one drink." in json.loads(text)["html"]


@pytest.mark.parametrize(
    "headers",
    [
        {"Origin": "http://example.com"},
        {"Origin": "null"},
        {"Origin": ""},
        {"Host": "example.com"},
        {"Host": "localhost:80"},
    ],
)
def test_a_cross_origin_request_is_rejected(lab: LabServer, headers: dict[str, str]) -> None:
    assert ask(lab, "POST", body=LOOK, **headers)[0] == 403


def test_a_foreign_host_header_is_rejected(lab: LabServer) -> None:
    status, text = ask(lab, "GET", "/", Host="example.com")
    assert (status, text) == (403, f"open {lab.origin} instead")


@pytest.mark.parametrize(
    "path", ["/../server.py", "/%2e%2e/server.py", "/page/lab.js", "/etc/passwd"]
)
def test_only_the_files_of_the_page_are_served(lab: LabServer, path: str) -> None:
    assert ask(lab, "GET", path)[0] == 404


@pytest.mark.parametrize(
    "body", ["", "{", "[]", '{"do": 3}', '{"do": "go", "state": {"run": "~"}}']
)
def test_a_bad_request_gets_an_error_message(lab: LabServer, body: str) -> None:
    status, text = ask(lab, "POST", body=body)
    assert status == 400
    assert text
    assert ask(lab, "POST", body=LOOK)[0] == 200


def test_an_oversized_request_is_not_read(lab: LabServer) -> None:
    headers = {"Content-Length": str(MAX_BYTES + 1)}
    assert ask(lab, "POST", body="{}", **headers)[0] == 413


def test_the_browser_may_load_nothing_from_elsewhere(lab: LabServer) -> None:
    connection = http.client.HTTPConnection("127.0.0.1", lab.server_address[1], timeout=60)
    connection.request("GET", "/")
    answer = connection.getresponse()
    assert answer.headers["Content-Security-Policy"].startswith("default-src 'self'")
    connection.close()
