"""The commands that make certificates, secrets and tokens."""
