# Django has no type annotations.
# mypy: ignore-errors
# pyright: basic, reportArgumentType=false

from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [
        ("catalog", "0001_initial"),
    ]

    operations = [
        migrations.AddField(
            model_name="loan",
            name="renewals",
            field=models.PositiveIntegerField(db_default=0, default=0),
        ),
    ]
