"""The entry points through which Celery finds `paxos://` in a program that does not import it.

Every Celery program in the environment loads these. So they live outside the `paxos` package, and
import it only for a URL of that scheme.
"""

# pyright: basic

from typing import Final

from kombu.transport import TRANSPORT_ALIASES

INTEGRATION: Final = "paxos.contrib.celery"

NO_SERIALIZER: Final = None, None, "application/x-paxos-none"
"""Kombu has no entry points for transports, but loads those for serializers before it connects.

This one has neither an encoder nor a decoder. It exists to have this module imported.
"""

TRANSPORT_ALIASES.setdefault("paxos", f"{INTEGRATION}:PaxosTransport")
