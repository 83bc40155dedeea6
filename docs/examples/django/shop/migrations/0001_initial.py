from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    operations = [
        migrations.RunSQL("create schema if not exists messaging", migrations.RunSQL.noop),  # for the client's tables
        migrations.CreateModel(
            name="Customer",
            fields=[
                ("name", models.TextField(primary_key=True, serialize=False)),
                ("orders", models.IntegerField(default=0)),
                ("cents", models.IntegerField(default=0)),
            ],
            options={
                "db_table": "customers",
            },
        ),
        migrations.CreateModel(
            name="Invoice",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("order_id", models.TextField()),
                ("cents", models.IntegerField()),
            ],
            options={
                "db_table": "invoices",
            },
        ),
    ]
