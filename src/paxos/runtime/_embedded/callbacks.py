"""Notifications for an application that runs in its node's process."""

import asyncio
from collections.abc import Callable


class ChangeCallbacks[T]:
    """Calls the application when a value of the node has changed, at most once per iteration."""

    def __init__(self, name: str, read: Callable[[], T]) -> None:
        """`name` is the method that registers the callbacks, and `read` returns the value."""
        self._name = name
        self._read = read
        self._callbacks: list[Callable[[T], object]] = []
        self._reported: T | None = None
        self._is_scheduled = False

    def add(self, callback: Callable[[T], object]) -> Callable[[], None]:
        """Register a callback, and return the function that unregisters it."""

        def remove() -> None:
            if callback in self._callbacks:
                self._callbacks.remove(callback)

        if not self._callbacks:
            self._reported = self._read()
        self._callbacks.append(callback)
        return remove

    def check(self) -> None:
        """Schedule the callbacks for the next loop iteration if the value has changed."""
        if self._callbacks and not self._is_scheduled and self._read() != self._reported:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._notify)

    def _notify(self) -> None:
        self._is_scheduled = False
        value = self._read()
        if value == self._reported:  # it has changed back
            return
        self._reported = value
        for callback in tuple(self._callbacks):
            try:
                callback(value)
            except Exception as error:  # noqa: BLE001 - the other callbacks must still run
                context = {"message": f"a callback of {self._name} failed", "exception": error}
                asyncio.get_running_loop().call_exception_handler(context)
