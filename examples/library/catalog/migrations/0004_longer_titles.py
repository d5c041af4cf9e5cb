"""SQLite cannot alter a column, so Django copies the table of books. Their loans stay."""

# Django has no type annotations.
# mypy: ignore-errors
# pyright: basic

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("catalog", "0003_readers"),
    ]

    operations = [
        migrations.AlterField(
            model_name="book",
            name="title",
            field=models.CharField(max_length=500, unique=True),
        ),
    ]
