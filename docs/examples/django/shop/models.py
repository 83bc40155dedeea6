from django.db import models


class Invoice(models.Model):
    order_id = models.TextField()
    cents = models.IntegerField()

    class Meta:
        db_table = "invoices"


class Customer(models.Model):
    """The read model. Only the projector writes it."""

    name = models.TextField(primary_key=True)
    orders = models.IntegerField(default=0)
    cents = models.IntegerField(default=0)

    class Meta:
        db_table = "customers"
