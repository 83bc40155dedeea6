import leat
from django.conf import settings
from django.core.management import BaseCommand

from shop.workers import billing


class Command(BaseCommand):
    def handle(self, **options: object) -> None:
        billing(leat.Client(settings.LEAT_URL, token=settings.LEAT_TOKEN, name="billing"))
