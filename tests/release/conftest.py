"""The release artifacts, built from the binary under test. Most tests here need root."""

import os
import subprocess

import pytest

from testkit import tools
from testkit.paths import ROOT

from .sandbox import Network, Podman


def build(binary, directory, *options):
    # Strong compression of a debug binary would take minutes.
    env = {**os.environ, "DPKG_DEB_COMPRESSOR_TYPE": "gzip", "DPKG_DEB_COMPRESSOR_LEVEL": "1"}
    subprocess.run([ROOT / "deploy/dist", "--binary", binary, "--out", directory, *options], env=env, check=True)
    return directory


@pytest.fixture(scope="session")
def artifacts(writ_binary, tmp_path_factory):
    """The output directory of deploy/dist. WRIT_TEST_ARTIFACTS names one that exists already."""
    given = os.environ.get("WRIT_TEST_ARTIFACTS")
    return ROOT / given if given else build(writ_binary, tmp_path_factory.mktemp("artifacts"))


@pytest.fixture(scope="session")
def newer_package(writ_binary, tmp_path_factory):
    return next(build(writ_binary, tmp_path_factory.mktemp("newer"), "--package-version", "999", "deb").glob("*.deb"))


@pytest.fixture(scope="session")
def debian_root():
    """A minimal Debian with systemd and the package's dependencies. Only database machines enable its PostgreSQL."""
    return tools.debian_root("systemd", "systemd-sysv", "dbus", "sudo", "ca-certificates", "postgresql", "procps")


@pytest.fixture
def network(tmp_path):
    tools.require_root()
    tools.debian("iproute2")
    with Network(tmp_path) as created:
        yield created


@pytest.fixture
def podman(artifacts, tmp_path):
    """A private container store with the image in it."""
    tools.require_root()
    tools.debian("podman", "crun", "catatonit", "containernetworking-plugins", "iptables")
    with Podman(tmp_path) as created:
        created.run("podman", "load", "--input", next(artifacts.glob("*.docker.tar")))
        yield created
