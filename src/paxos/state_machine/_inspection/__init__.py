"""Looks at states, types and logged calls, without running any command."""
