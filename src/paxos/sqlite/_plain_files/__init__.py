"""Conversions between backups and plain SQLite files."""
