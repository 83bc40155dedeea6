from django.urls import path

from shop import views

urlpatterns = [
    path("customers/<slug:name>", views.customer),
    path("customers/<slug:name>/orders", views.place_order),
]
