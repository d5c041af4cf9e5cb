"""Routes a request to gRPC, to the JSON gateway, or to the pages for monitoring."""

from http import HTTPStatus
from urllib.parse import parse_qs

from paxos_etcd.api import Api
from paxos_etcd.errors import Code, EtcdError, as_etcd_error
from paxos_etcd.exchange import Exchange
from paxos_etcd.gateway import JsonCall, read_body, send_error, send_json
from paxos_etcd.grpc import GrpcCall, is_grpc
from paxos_etcd.maintenance import CLUSTER_VERSION, ETCD_VERSION
from paxos_etcd.metrics import Metrics

TEXT = b"text/plain; charset=utf-8"


class Routes:
    """The handlers of a node's ports."""

    def __init__(self, api: Api, metrics: Metrics) -> None:
        self._api = api
        self._node = api.node
        self._metrics = metrics
        self._pages = {
            "/version": self._version,
            "/health": self._health,
            "/livez": self._livez,
            "/readyz": self._readyz,
            "/metrics": self._scrape,
        }

    async def serve_client(self, exchange: Exchange) -> None:
        """Answer any request. Its content type selects the protocol, not its HTTP version."""
        if is_grpc(exchange) and exchange.has_trailers:
            await GrpcCall(self._api, exchange).serve()
        else:
            await self._serve_http(exchange, has_api=True)

    async def serve_monitoring(self, exchange: Exchange) -> None:
        """Answer only the requests for health and metrics."""
        await self._serve_http(exchange, has_api=False)

    async def _serve_http(self, exchange: Exchange, *, has_api: bool) -> None:
        try:
            if exchange.refusal:
                raise EtcdError(exchange.refusal, Code.RESOURCE_EXHAUSTED)
            await self._node.pacer.step()
            body = await read_body(exchange, self._node.limits.max_request_bytes)
            if exchange.path in self._pages and exchange.method in (b"GET", b"HEAD"):
                await self._pages[exchange.path](exchange)
            elif not has_api:
                raise EtcdError(f"not found: try {', '.join(self._pages)}", Code.NOT_FOUND)
            elif is_grpc(exchange):
                raise EtcdError("gRPC requires HTTP/2: check the proxies between client and server")
            else:
                await JsonCall(self._api, exchange).serve(body)
        except OSError:  # the connection is gone, so no status can be sent
            raise
        except Exception as error:  # noqa: BLE001 - the client gets a status in any case
            await send_error(exchange, as_etcd_error(error))

    async def _version(self, exchange: Exchange) -> None:
        await send_json(exchange, {"etcdserver": ETCD_VERSION, "etcdcluster": CLUSTER_VERSION})

    async def _health(self, exchange: Exchange) -> None:
        """As in etcd, `?serializable=true` needs no leader, and `?exclude=NOSPACE` no room."""
        query = parse_qs(exchange.query)
        if query.get("serializable") == ["true"]:
            reason = self._node.no_data_reason()
        else:
            reason = self._node.server.not_ready_reason()
        if self._node.alarms() and "NOSPACE" not in query.get("exclude", ()):
            reason = reason or "ALARM NOSPACE"
        status = HTTPStatus.SERVICE_UNAVAILABLE if reason else HTTPStatus.OK
        document = {"health": "false" if reason else "true", "reason": reason}
        await send_json(exchange, document, status)

    async def _livez(self, exchange: Exchange) -> None:
        await exchange.respond(HTTPStatus.OK, TEXT, b"ok\n")

    async def _readyz(self, exchange: Exchange) -> None:
        """A full store is ready: its clients must be able to read and delete."""
        reason = self._node.server.not_ready_reason()
        status = HTTPStatus.SERVICE_UNAVAILABLE if reason else HTTPStatus.OK
        await exchange.respond(status, TEXT, f"{reason or 'ok'}\n".encode())

    async def _scrape(self, exchange: Exchange) -> None:
        await exchange.respond(HTTPStatus.OK, *self._metrics.page())
