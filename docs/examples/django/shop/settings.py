import os

from psycopg.conninfo import conninfo_to_dict

LEAT_URL = os.environ.get("LEAT_URL", "http://127.0.0.1:8080")
LEAT_TOKEN = os.environ.get("LEAT_TOKEN")
PAYMENTS_URL = os.environ.get("PAYMENTS_URL", "http://127.0.0.1:8091/charges")

# With these, a connection fails after about 30 s if the database's host vanishes. The URL can override them.
TIMEOUTS = {
    "connect_timeout": 10,
    "keepalives_idle": 10,
    "keepalives_interval": 5,
    "keepalives_count": 4,
    "tcp_user_timeout": 30_000,
}

database = TIMEOUTS | conninfo_to_dict(os.environ.get("DATABASE_URL", "dbname=leat"))
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": database["dbname"], "OPTIONS": database}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
INSTALLED_APPS = ["shop"]
ROOT_URLCONF = "shop.urls"
ALLOWED_HOSTS = ["127.0.0.1", "localhost"]
