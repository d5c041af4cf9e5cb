"""Creating backups, and their file format."""
