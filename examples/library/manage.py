"""Runs `makemigrations` and `sqlmigrate`. They are no commands, so they get an empty database."""

# Django has no type annotations.
# mypy: disable-error-code="import-untyped"
# pyright: basic

from django.conf import settings
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    settings.configure(
        INSTALLED_APPS=["catalog"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    )
    execute_from_command_line()
