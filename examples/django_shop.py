"""A Django service whose orders are replicated across three nodes.

Write a cluster.toml, as the README shows, and run `paxos node` on each of the three hosts. Then:

    pip install django gunicorn
    export PAXOS_SECRET=$(cat shop.secret)
    PAXOS_CLUSTER=paxos://10.0.0.1:7000/shop gunicorn --preload --workers 4 django_shop:app

For development, run `python django_shop.py runserver`.
"""

# Django has no type annotations.
# mypy: disable-error-code="import-untyped, no-any-unimported, misc"
# pyright: basic

from functools import cache

from django.conf import settings
from django.core.management import execute_from_command_line
from django.core.wsgi import get_wsgi_application
from django.http import Http404, HttpRequest, JsonResponse
from django.urls import path
from django.utils.deprecation import MiddlewareMixin

from paxos import FaultError, blocking


@cache
def get_cluster() -> blocking.ObjectCluster:
    """Connect on first use, so that tests can substitute their own cluster."""
    return blocking.connect(timeout=5)


def place_order(request: HttpRequest) -> JsonResponse:
    """Store an order. When this returns, a majority of the nodes has saved it."""
    item = str(request.POST["item"])
    number = get_cluster().counter("order-numbers").add()
    get_cluster().dict[int, str]("orders").set(number, item)
    return JsonResponse({"number": number})


def show_order(_: HttpRequest, number: int) -> JsonResponse:
    """Return an order, whichever worker or host stored it."""
    item = get_cluster().dict[int, str]("orders").get(number)
    if item is None:
        raise Http404
    return JsonResponse({"item": item})


def ready(_: HttpRequest) -> JsonResponse:
    """Check that a majority of the nodes answers."""
    get_cluster().counter("order-numbers").get()
    return JsonResponse({"ready": True})


class Outages(MiddlewareMixin):
    """Answers with status 503 if no majority of the nodes has answered in time."""

    def process_exception(self, _: HttpRequest, error: Exception) -> JsonResponse | None:
        """Leave all other errors to Django."""
        if isinstance(error, FaultError):
            return JsonResponse({"error": str(error)}, status=503)
        return None


urlpatterns = [
    path("orders", place_order),
    path("orders/<int:number>", show_order),
    path("readyz", ready),
]

settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["127.0.0.1", "localhost"],
    MIDDLEWARE=[f"{__name__}.Outages"],
)
app = get_wsgi_application()

if __name__ == "__main__":
    execute_from_command_line()
