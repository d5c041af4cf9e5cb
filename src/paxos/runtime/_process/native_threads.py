"""OS threads and locks, even after gevent or eventlet has patched the standard library."""

import _thread
import socket
import sys
from typing import Any


def unpatched(name: str) -> Any:
    """Return the unpatched version of this function of `_thread`."""
    if "gevent.monkey" in sys.modules:
        return sys.modules["gevent.monkey"].get_original("_thread", name)
    if "eventlet.patcher" in sys.modules:
        return getattr(sys.modules["eventlet.patcher"].original("_thread"), name)
    return getattr(_thread, name)


def is_patched() -> bool:
    """Whether threads or sockets are patched. If so, a native wait would block all greenlets."""
    if "gevent" not in sys.modules and "eventlet" not in sys.modules:  # the fast path
        return False
    modules = socket.socket.__module__, _thread.start_new_thread.__module__
    return any(module.startswith(("gevent", "eventlet")) for module in modules)


def stop_hub() -> None:
    """Stop the current thread's hub, which would otherwise leak file descriptors."""
    if "gevent" in sys.modules:
        sys.modules["gevent"].get_hub().destroy(destroy_loop=True)
    if "eventlet.hubs" in sys.modules:
        hub = sys.modules["eventlet.hubs"].get_hub()
        if hub.running:  # otherwise `abort` would start it, and never return
            hub.abort(wait=True)
