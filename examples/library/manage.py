"""Runs Django's commands, such as `makemigrations` and `test`."""

# Django has no type annotations.
# mypy: disable-error-code="import-untyped"
# pyright: basic

import os

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
    execute_from_command_line()
