"""One HTTP request and its response, whichever version of HTTP carries them."""

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from typing import NoReturn, TypeAlias

Headers: TypeAlias = Sequence[tuple[bytes, bytes]]

READ_BYTES = 256 << 10


class Exchange(ABC):
    """A request, and the means to answer it. An `OSError` means that the client is gone."""

    has_trailers = False
    """Whether `finish` can send trailers, which gRPC needs."""

    def __init__(self, method: bytes, target: bytes, headers: dict[bytes, bytes]) -> None:
        self.method = method
        self.path, _, self.query = target.decode("latin-1").partition("?")
        self.headers = headers
        self.has_started = False
        """Whether the status of the response has been sent."""

        self.refusal = ""
        """If not empty, why the connection cannot take this request."""

    @abstractmethod
    async def read(self) -> bytes:
        """Return the next part of the request's body, or nothing at its end."""

    @abstractmethod
    def start(self, status: int, headers: Headers) -> None:
        """Begin the response."""

    @abstractmethod
    async def writable(self) -> None:
        """Wait until the client can take more."""

    @abstractmethod
    async def write(self, data: bytes) -> None:
        """Send a part of the response's body, as fast as the client takes it."""

    @abstractmethod
    def finish(self, trailers: Headers = ()) -> None:
        """End the response. Without `start`, the trailers are all of an HTTP/2 response."""

    @abstractmethod
    async def disconnected(self) -> NoReturn:
        """Raise `OSError`, or be canceled, when the client leaves. Read the whole body first."""
        raise NotImplementedError

    async def respond(self, status: int, content_type: bytes, body: bytes) -> None:
        """Send a whole response."""
        length = b"%d" % len(body)
        self.start(status, [(b"content-type", content_type), (b"content-length", length)])
        if self.method != b"HEAD":
            await self.write(body)
        self.finish()


Handler: TypeAlias = Callable[[Exchange], Awaitable[None]]
