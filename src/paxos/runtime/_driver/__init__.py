"""The event loop and disk thread that perform a service's effects."""
