"""Eleven drivers behave the same through the edge as directly. CLIENTS_REPORT=FILE writes the tables of docs/guides/drivers.md."""

import os
import pathlib
import re

import pytest

from .matrix import DRIVERS, Matrix, install

pytestmark = [pytest.mark.alone, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def matrix(module_dev):
    matrix = Matrix(module_dev.url, module_dev.work, module_dev.env)
    yield matrix
    if report := os.environ.get("CLIENTS_REPORT"):
        pathlib.Path(report).write_text(matrix.report(), encoding="utf-8")


@pytest.fixture(params=DRIVERS, ids=lambda driver: re.sub(r"\W+", "_", driver).strip("_").lower())
def driver(request, matrix):
    install(request.param, matrix.env)
    return request.param


def test_each_driver_gets_the_same_results_as_on_a_direct_connection(matrix, driver):
    print(matrix.compare(driver))
