"""Integrations with other libraries. Each needs an extra, and uses only the public API."""
