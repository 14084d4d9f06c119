"""Single HTTP requests, each on a connection of its own."""

import contextlib
import http.client
import urllib.request
from collections.abc import Mapping
from typing import NamedTuple

from tests.harness.waiting import PATIENCE


class Response(NamedTuple):
    """A whole response. `is_degraded` says that it has the header `Jumpgate-Degraded`."""

    status: int
    body: bytes
    is_degraded: bool


def request(
    port: int,
    method: str,
    path: str,
    body: bytes | str | None = None,
    headers: Mapping[str, str] | None = None,
    timeout: float = PATIENCE,
) -> Response:
    """The response of a port on loopback, whatever its status."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=timeout)) as connection:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return Response(response.status, response.read(), response.getheader("Jumpgate-Degraded") == "true")


def fetch(url: str, headers: Mapping[str, str] | None = None, timeout: float = 2) -> bytes:
    """The body at any `url`. A status other than a success raises `HTTPError`, which is an `OSError`."""
    with urllib.request.urlopen(urllib.request.Request(url, headers=dict(headers or {})), timeout=timeout) as response:
        return bytes(response.read())
