"""`makemigrations` has written the Python files, and `sqlmigrate` the SQL."""
