"""HTTP responses, for the health port and for requests that reach the wrong port."""

from typing import TypeAlias

TEXT = "text/plain; charset=utf-8"

REASONS = {
    200: "OK",
    400: "Bad Request",
    404: "Not Found",
    405: "Method Not Allowed",
    431: "Request Header Fields Too Large",
    503: "Service Unavailable",
}

Page: TypeAlias = tuple[int, str, bytes]
"""The status, the type of the content, and the content."""


def refusal(reason: str) -> bytes:
    """Answer a request to a port that does not speak HTTP."""
    return encode_page((400, TEXT, f"{reason}\n".encode()))


def encode_page(page: Page, *, with_body: bool = True, with_allow: bool = False) -> bytes:
    """Encode a page as the whole answer to a request."""
    status, kind, body = page
    allow = "Allow: GET, HEAD, OPTIONS\r\n" if with_allow else ""
    head = (
        f"HTTP/1.1 {status} {REASONS[status]}\r\nContent-Type: {kind}\r\n"
        f"Content-Length: {len(body)}\r\n{allow}Connection: close\r\n\r\n"
    )
    return head.encode() + (body if with_body else b"")
