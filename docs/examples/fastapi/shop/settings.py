import os

LEAT_URL = os.environ.get("LEAT_URL", "http://127.0.0.1:8080")
LEAT_TOKEN = os.environ.get("LEAT_TOKEN")
DATABASE_URL = os.environ.get("DATABASE_URL", "postgresql:///leat")
PAYMENTS_URL = os.environ.get("PAYMENTS_URL", "http://127.0.0.1:8091/charges")
