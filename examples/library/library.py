"""A lending library whose commands and queries use Django's ORM.

In this directory:

    pip install django
    paxos node --node A --with library.py:Library
    paxos call --with library.py:Library migrate
    paxos call --with library.py:Library add Emma
    paxos call --with library.py:Library lend Emma ann

After you change a model, run `python manage.py makemigrations`, restart the node, and call
`migrate` again.
"""

# Django has no type annotations.
# mypy: disable-error-code="import-untyped, no-any-return"
# pyright: basic, reportAttributeAccessIssue=false

import os
from io import StringIO
from uuid import UUID

import django
from django.core.management import call_command
from django.db.models import F

from paxos.sqlite import SQLiteStateMachine, migration
from paxos.state_machine import CommandError, command, query

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
django.setup()

from catalog.models import Book, Loan  # noqa: E402 - models need the setup
from django.contrib.auth.models import User  # noqa: E402 - as above

MAX_RENEWALS = 2


class Library(SQLiteStateMachine):
    """Each command is a transaction, so any exception undoes it."""

    @migration
    def migrate(self, arguments: str = "") -> list[str]:
        """Run `manage.py migrate` on the cluster's database, and return what it prints."""
        output = StringIO()
        call_command("migrate", *arguments.split(), interactive=False, stdout=output)
        return output.getvalue().splitlines()

    @command
    def add(self, title: str) -> None:
        """Add a book. Raises `IntegrityError` if the library has it already."""
        Book.objects.create(title=title)

    @command
    def lend(self, title: str, reader: str) -> UUID:
        """Return the ID of a new loan. Raises `Book.DoesNotExist` for an unknown title."""
        book = Book.objects.get(title=title)
        user, _ = User.objects.get_or_create(username=reader)
        loan, is_new = Loan.objects.get_or_create(book=book, defaults={"reader": user})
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
        loans = Loan.objects.filter(reader__username=reader).order_by("since")
        return list(loans.values_list("book__title", flat=True))
