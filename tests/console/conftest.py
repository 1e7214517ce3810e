"""One instance per module, and browser windows that are signed in to its console."""

import pytest

from .browsing import open_console


@pytest.fixture(scope="module")
def dev(new_dev):
    return new_dev().start("--separate")


@pytest.fixture
def sign_in(dev, chromium):
    """Returns a function that opens the console as a sample user, such as "DBA1"."""
    pages = []

    def opened(who, path=None, **options):
        pages.append(open_console(dev, chromium, who, path, **options))
        return pages[-1]

    yield opened
    for page in pages:
        page.context.close()
