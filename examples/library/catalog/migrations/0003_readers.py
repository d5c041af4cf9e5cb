"""Replaces the name of each reader with a user: add a column, fill it, and remove the old one."""

# Django has no type annotations.
# mypy: ignore-errors
# pyright: basic, reportArgumentType=false

from typing import Any

from django.conf import settings
from django.db import migrations, models


def create_users(apps: Any, _schema_editor: object) -> None:
    """Give each loan the user with its reader's name."""
    users = apps.get_model(settings.AUTH_USER_MODEL).objects
    for loan in apps.get_model("catalog", "Loan").objects.order_by("since"):
        loan.user, _ = users.get_or_create(username=loan.reader)
        loan.save()


class Migration(migrations.Migration):
    dependencies = [
        ("catalog", "0002_loan_renewals"),
        migrations.swappable_dependency(settings.AUTH_USER_MODEL),
    ]

    operations = [
        migrations.AddField(
            model_name="loan",
            name="user",
            field=models.ForeignKey(settings.AUTH_USER_MODEL, models.PROTECT, null=True),
        ),
        migrations.RunPython(create_users),
        migrations.RemoveField(model_name="loan", name="reader"),
        migrations.RenameField(model_name="loan", old_name="user", new_name="reader"),
        migrations.AlterField(
            model_name="loan",
            name="reader",
            field=models.ForeignKey(settings.AUTH_USER_MODEL, models.DB_CASCADE),
        ),
        migrations.AlterField(
            model_name="loan",
            name="book",
            field=models.OneToOneField("catalog.book", models.DB_CASCADE),
        ),
    ]
