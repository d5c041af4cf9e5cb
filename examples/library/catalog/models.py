"""Ordinary models. Their defaults are computed once, on the leader."""

# Django has no type annotations.
# mypy: disable-error-code="import-untyped, misc"
# pyright: basic, reportArgumentType=false

from uuid import uuid4

from django.conf import settings
from django.db import models


class Book(models.Model):
    """A book, of which the library has one copy."""

    title = models.CharField(max_length=500, unique=True)


class Loan(models.Model):
    """A book that a reader has at home."""

    id = models.UUIDField(primary_key=True, default=uuid4)
    book = models.OneToOneField(Book, on_delete=models.DB_CASCADE)
    reader = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.DB_CASCADE)
    since = models.DateTimeField(auto_now_add=True)
    renewals = models.PositiveIntegerField(default=0, db_default=0)
