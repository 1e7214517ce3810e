"""The instances of the MySQL tests."""

import pytest

from .engines import ENGINES, Shop
from .servers import Server, install_mariadb


@pytest.fixture(scope="module")
def dev(new_dev):
    """An instance with both sample shops."""
    install_mariadb()
    return new_dev().start("--mysql")


@pytest.fixture(params=ENGINES)
def shop(request, dev):
    """The sample shop on each engine."""
    shop = Shop(dev, request.param)
    yield shop
    shop.close()


@pytest.fixture(scope="module", params=["mariadb", "mysql"])
def server(request, new_dev):
    """An empty server of each kind. Its `dev` is not started yet."""
    created = Server(new_dev(), request.param)
    yield created
    created.dev.stop(check=False)
    created.process.kill()
