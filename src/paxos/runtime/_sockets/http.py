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
"""The status code, content type and body of a response."""


def refusal(reason: str) -> bytes:
    """Encode the response to an HTTP request that reached the wrong port."""
    return encode_page((400, TEXT, f"{reason}\n".encode()))


def encode_page(page: Page, *, with_body: bool = True, with_allow: bool = False) -> bytes:
    """Encode a complete HTTP response."""
    status, content_type, body = page
    allow = "Allow: GET, HEAD, OPTIONS\r\n" if with_allow else ""
    head = (
        f"HTTP/1.1 {status} {REASONS[status]}\r\nContent-Type: {content_type}\r\n"
        f"Content-Length: {len(body)}\r\n{allow}Connection: close\r\n\r\n"
    )
    return head.encode() + (body if with_body else b"")
