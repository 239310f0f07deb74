"""requests-cache keeps the answers of a web server."""

from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

from common import OTHER_URL, URL, token
from redis import Redis
from requests_cache import CachedSession, RedisCache


class _Page(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(token().encode())


server = HTTPServer(("127.0.0.1", 0), _Page)
Thread(target=server.serve_forever, daemon=True).start()
page = f"http://127.0.0.1:{server.server_port}/"
here = CachedSession(backend=RedisCache(connection=Redis.from_url(URL)))
there = CachedSession(backend=RedisCache(connection=Redis.from_url(OTHER_URL)))
here.trust_env = there.trust_env = False

first = here.get(page).text
assert there.get(page).text == first
there.cache.clear()
assert here.get(page).text != first
