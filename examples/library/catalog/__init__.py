"""The Django app: its models, and their migrations in Python and in SQL."""
