"""Tests for `manage.py test` in the library example. `test_django.py` runs them."""

import pytest
from catalog.models import Book
from django.contrib.auth.models import Permission, User
from django.db import OperationalError
from django.test import TestCase, TransactionTestCase
from library import Library

from paxos.state_machine import CommandError, query
from paxos.testing import LocalCluster


class WithWritingQuery(Library):
    @query
    def write(self) -> None:
        Book.objects.create(title="Emma")


class InTransaction(TestCase):
    def test_the_tool_has_created_the_permissions(self):
        assert Permission.objects.filter(codename="add_book").exists()

    def test_a_plain_instance_shares_the_test_database(self):
        Book.objects.create(title="Emma")
        library = Library()
        library.migrate()
        library.lend("Emma", "ann")
        assert User.objects.get().username == "ann"
        assert library.borrowed_by("ann") == ["Emma"]

    def test_a_rejected_command_is_undone(self):
        library = Library()
        library.add("Emma")
        library.lend("Emma", "ann")
        with pytest.raises(CommandError):
            library.lend("Emma", "bob")
        assert not User.objects.filter(username="bob").exists()

    def test_a_query_cannot_write(self):
        with pytest.raises(OperationalError, match="readonly"):
            WithWritingQuery().write()
        Book.objects.create(title="Emma")

    def test_a_cluster_has_its_own_databases(self):
        Library().add("Emma")
        with LocalCluster(Library) as cluster:
            cluster.call(Library.migrate.call())
            cluster.call(Library.add.call("Emma"))
            cluster.call(Library.lend.call("Emma", "bob"))
            cluster.crash(cluster.leader)
            assert cluster.ask(Library.borrowed_by.call("bob")) == ["Emma"]
        assert Library().borrowed_by("bob") == []


class WithoutTransaction(TransactionTestCase):
    def test_a_command_commits(self):
        Library().add("Emma")
        assert Book.objects.count() == 1

    def test_a_plain_instance_can_migrate_back_and_forth(self):
        library = Library()
        library.add("Emma")
        library.lend("Emma", "ann")
        library.migrate("catalog 0003")
        library.migrate()
        assert library.borrowed_by("ann") == ["Emma"]
