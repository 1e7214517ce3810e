"""The instances of the pipeline tests."""

import pytest

from mysql.engines import ENGINES

from .helpers import PipelineShop, start_with_pipeline


@pytest.fixture(scope="module")
def dev(new_dev):
    return start_with_pipeline(new_dev(), "--separate")


@pytest.fixture(params=ENGINES)
def shop(request, dev):
    """The sample shop on each engine."""
    shop = PipelineShop(dev, request.param)
    yield shop
    shop.close()
