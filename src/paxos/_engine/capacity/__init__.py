"""Keeps a state within memory and disk space: the quota, headroom and snapshot schedule. No I/O."""
