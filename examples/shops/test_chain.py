"""What the application does when a line is cut, or a node is killed."""

from chain import tasks, views
from chain.models import Booking, Order
from django.core.cache import cache
from django.test import RequestFactory


def post(view, *arguments, **form):
    """Send a form to a view."""
    assert view(RequestFactory().post("/", form), *arguments).status_code == 302


def test_a_shop_sells_offline(places, at):
    """It keeps the old price, and head office gets the sales afterwards."""
    with at("office"):
        post(views.set_price, product="tea", cents=120)

    places.cut("shop1")
    with at("office"):
        post(views.set_price, product="tea", cents=150)
    with at("shop1"):
        post(views.sell, "tea")
        post(views.sell, "tea")
        assert cache.get("price:tea") == 120
    with at("office"):
        assert views.sold("shop1", "tea") == 0

    places.heal()
    with at("office"):
        assert (views.sold("shop1", "tea"), views.sold("shop2", "tea")) == (2, 0)
    with at("shop1") as worker:
        assert cache.get("price:tea") == 150
        assert worker.work("shop1:jobs") == 2
        assert cache.get("label") == "tea: 150 cents"


def test_an_order_that_arrives_twice_is_booked_once(places, at):
    """The shop sends an order again if its confirmation is late."""
    with at("office"):
        post(views.set_price, product="tea", cents=120)
    places.heal()
    with at("shop1"):
        post(views.place_order, "tea")

    places.cut("shop1")
    with at("office") as worker:
        assert worker.work("orders") == 1
    with at("shop1"):
        Order.objects.update(resend_at=Order.objects.get().placed_at)  # It is overdue.
        tasks.resend()

    places.heal()
    with at("office") as worker:
        assert worker.work("orders") == 1
    assert Booking.objects.count() == 1

    places.heal()
    with at("shop1") as worker:
        worker.work("shop1:jobs")
    assert Order.objects.get().is_confirmed


def test_offline_sales_and_orders_survive_a_crash(places, at):
    """Only the shop's node has them when it is killed."""
    with at("office"):
        post(views.set_price, product="milk", cents=90)

    places.cut("shop2")
    with at("shop2"):
        post(views.sell, "milk")
        post(views.place_order, "milk")
    places.kill("shop2")
    places.start("shop2")

    places.heal()
    with at("office") as worker:
        assert views.sold("shop2", "milk") == 1
        worker.work("orders")
    assert [*Booking.objects.values_list("shop", "cents")] == [("shop2", 90)]
