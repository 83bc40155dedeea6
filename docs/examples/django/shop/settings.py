import os

from psycopg.conninfo import conninfo_to_dict

LEAT_URL = os.environ.get("LEAT_URL", "http://127.0.0.1:8080")
PAYMENTS_URL = os.environ.get("PAYMENTS_URL", "http://127.0.0.1:8091/charges")

database = conninfo_to_dict(os.environ.get("DATABASE_URL", "dbname=leat"))
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": database["dbname"], "OPTIONS": database}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.urls"
ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
