import sys

import leat
from django.conf import settings
from django.core.management import BaseCommand, CommandError

from shop.workers import rebuild_customers


class Command(BaseCommand):
    help = "Rebuilds the rows of the customers whose names are on standard input, one on each line."

    def handle(self, **options: object) -> None:
        with leat.Client(settings.LEAT_URL, token=settings.LEAT_TOKEN, name="rebuild") as client:
            result = rebuild_customers(client, sys.stdin.read().splitlines())
        print("customers rebuilt:", result.rebuilt)
        if result.refused:
            raise CommandError(f"refused: {result.refused}")
