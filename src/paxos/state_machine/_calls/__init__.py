"""Requests and their outcomes: sessions, errors and versions."""
