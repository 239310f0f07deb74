"""The hash models of redis-om, with fields that expire; ``find`` needs a module."""

from common import OTHER_URL, URL, eventually
from redis import Redis
from redis_om import Field, HashModel, get_redis_connection


class Login(HashModel, index=True):
    """A login with a second factor."""

    user: str
    token: str | None = Field(default=None, expire=600)
    code: str | None = None

    class Meta:
        """Where the models are stored."""

        database = get_redis_connection(url=URL)


login = Login(user="ada", token="secret", code="1234").save()
assert Login.get(login.pk) == login
assert list(Login.all_pks()) == [login.pk]
assert 0 < login.field_ttl("token") <= 600
assert login.field_ttl("user") == -1

# A save keeps the TTLs.
assert login.expire_field("code", 9000) == 1
login.update(user="grace")
assert 600 < login.field_ttl("code") <= 9000
assert login.persist_field("token") == 1
assert Redis.from_url(OTHER_URL).httl(login.key(), "token") == [-1]

login.expire_field("code", 1)
eventually(lambda: Login.get(login.pk).code is None)
assert Login.get(login.pk).user == "grace"
assert Login.delete(login.pk) == 1
assert list(Login.all_pks()) == []
