"""The rows that Django keeps for the whole process."""

import sys


def clear_django_caches() -> None:
    """Forget the content types and the sites, if their apps are loaded."""
    for app, model in [("contenttypes", "ContentType"), ("sites", "Site")]:
        loaded = getattr(sys.modules.get(f"django.contrib.{app}.models"), model, None)
        if loaded is not None:
            loaded.objects.clear_cache()
