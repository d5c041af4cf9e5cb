"""A lending library whose commands and queries use Django's ORM.

In this directory:

    pip install django
    paxos node --node A --with library.py:Library
    paxos call --with library.py:Library add Emma
    paxos call --with library.py:Library lend Emma ann

After you change a model, generate its migration:

    python manage.py makemigrations
    python manage.py sqlmigrate catalog 0003 > catalog/migrations/0003.sql
"""

# Django has no type annotations.
# mypy: disable-error-code="import-untyped, no-any-return"
# pyright: basic, reportAttributeAccessIssue=false

import os
from pathlib import Path
from uuid import UUID

import django
from django.db.models import F

from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import CommandError, command, query

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
django.setup()

from catalog.models import Book, Loan  # noqa: E402 - models need the setup

SCRIPTS = sorted(Path(__file__).parent.glob("catalog/migrations/*.sql"))
MAX_RENEWALS = 2


class Library(SQLiteStateMachine):
    """Each command is a transaction, so any exception undoes it."""

    migrations = tuple(script.read_text() for script in SCRIPTS)

    @command
    def add(self, title: str) -> None:
        """Add a book. Raises `IntegrityError` if the library has it already."""
        Book.objects.create(title=title)

    @command
    def lend(self, title: str, reader: str) -> UUID:
        """Return the ID of a new loan. Raises `Book.DoesNotExist` for an unknown title."""
        book = Book.objects.get(title=title)
        loan, is_new = Loan.objects.get_or_create(book=book, defaults={"reader": reader})
        if not is_new:
            raise CommandError(f"{title} is on loan")
        return loan.id

    @command
    def renew(self, loan: UUID) -> bool:
        """Extend a loan, and return whether that was still possible."""
        renewable = Loan.objects.filter(id=loan, renewals__lt=MAX_RENEWALS)
        return renewable.update(renewals=F("renewals") + 1) == 1

    @command
    def take_back(self, loan: UUID) -> None:
        """End a loan."""
        Loan.objects.filter(id=loan).delete()

    @query
    def borrowed_by(self, reader: str) -> list[str]:
        """Return the titles that a reader has, as a list: a lazy `QuerySet` cannot leave a call."""
        loans = Loan.objects.filter(reader=reader).order_by("since")
        return list(loans.values_list("book__title", flat=True))
