"""Installs third-party tools on first use and caches them.

Fixtures call these functions, so a tool is installed only when a selected test needs it. Run as a module, this file
prepares the environment of pytest itself and prints its interpreter.
"""

import contextlib
import fcntl
import importlib
import os
import pathlib
import re
import shutil
import subprocess
import sys

from .paths import DEBUG_BINARY, ROOT

CACHE = pathlib.Path(os.environ.get("WRIT_TEST_TOOLS") or pathlib.Path.home() / ".cache/writ-test-tools").absolute()
SYSTEM_PYTHON = "/usr/bin/python3"
DEBIAN_KEYRING = "/usr/share/keyrings/debian-archive-keyring.gpg"
INSTALL_SECONDS_MAX = 3600
NODE_VERSION = 26
# psycopg2 is not listed: the tests use Debian's build.
PYTEST_PACKAGES = ["pytest>=8", "pytest-xdist>=3.8", "pytest-timeout>=2.3", "psycopg[binary]", "jsonschema[format-nongpl]"]


class MissingTool(Exception):
    """A test needs something that no script can install."""


def require_root():
    if os.geteuid() != 0:
        raise MissingTool("needs root")


@contextlib.contextmanager
def _lock(name):
    """Serialises an installation across pytest workers and concurrent runs."""
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / f"{name}.lock", "w", encoding="utf-8") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def run(*command, **options):
    """Runs an installation or build command and returns its standard output."""
    done = subprocess.run(command, capture_output=True, text=True, timeout=INSTALL_SECONDS_MAX, **options)
    if done.returncode != 0:
        raise RuntimeError(f"{command} failed ({done.returncode}):\n{done.stdout[-3000:]}\n{done.stderr[-3000:]}")
    return done.stdout.strip()


def build_with_feature(feature, directory):
    """Builds `writ` with a test feature, and returns its path. It is moved to `directory` at once, so that no other test can run it."""
    build = ["cargo", "build", "--quiet", "--workspace", "--bin", "writ"]
    try:
        run(*build, "--features", feature, cwd=ROOT)
        # deploy/dist refuses a binary with this mark.
        run("grep", "--quiet", "--text", f"writ-test-build:{feature.partition('/')[2]}", DEBUG_BINARY)
        return str(shutil.move(DEBUG_BINARY, directory / "writ"))
    finally:
        run(*build, cwd=ROOT)


def debian(*packages):
    """Installs the Debian packages that are missing."""
    run(ROOT / "deploy/install-deps", *packages)


def jdbc():
    """Installs a JDK and PostgreSQL's JDBC driver."""
    debian("libpostgresql-jdbc-java", *([] if shutil.which("javac") else ["default-jdk-headless"]))


def nodejs():
    """Puts a current Node.js and npm on the PATH. Debian's are too old."""
    installed = shutil.which("node") and shutil.which("npm") and int(run("node", "--print", "parseInt(process.versions.node)"))
    if installed and installed >= NODE_VERSION:
        return

    # The gate needs Node.js, and must run without micromamba.
    directory = CACHE / "nodejs"
    package = f"nodejs={NODE_VERSION}"
    installer = [venv("rattler", "py-rattler"), "-P", ROOT / "tests/testkit/install_from_conda.py"]
    _cached(directory, [package], lambda: run(*installer, directory / "env", package))
    os.environ["PATH"] = f"{directory / 'env/bin'}:{os.environ['PATH']}"


def _cached(directory, packages, install):
    """Calls `install` on an empty directory, unless the directory already has exactly these packages."""
    stamp, wanted = directory / "installed.txt", "\n".join(packages)
    with _lock(directory.name):
        if not stamp.exists() or stamp.read_text() != wanted:
            print(f"tests: installing {' '.join(packages)}", file=sys.stderr, flush=True)
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir(parents=True)
            install()
            stamp.write_text(wanted)
    return directory


def python_of(name):
    """Returns the interpreter of a virtual environment, whether or not it is installed yet."""
    return str(CACHE / f"python-{name}/bin/python")


def venv(name, *packages, system_packages=False):
    """Creates a virtual environment with these PyPI packages and returns its interpreter."""
    directory = CACHE / f"python-{name}"

    def install():
        run(SYSTEM_PYTHON, "-m", "venv", *(["--system-site-packages"] if system_packages else []), directory)
        run(python_of(name), "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *packages)

    _cached(directory, packages, install)
    return python_of(name)


def importable(name, *packages):
    """Like `venv`, and also lets this process import the packages."""
    python = venv(name, *packages)
    sys.path.insert(0, run(python, "-c", "import sysconfig; print(sysconfig.get_path('purelib'))"))
    importlib.invalidate_caches()
    return python


def npm(name, *packages):
    """Installs npm packages and returns the directory that contains their `node_modules`."""
    nodejs()
    directory = CACHE / f"node-{name}"
    return _cached(directory, packages, lambda: run("npm", "install", "--prefix", directory, "--no-audit", "--no-fund", "--silent", *packages))


def conda(name, *packages, cache=CACHE):
    """Installs packages from conda-forge, which needs micromamba, and returns their `bin` directory."""
    if not shutil.which("micromamba"):
        raise MissingTool("needs micromamba")
    directory = cache / f"conda-{name}"
    command = ["micromamba", "create", "--quiet", "--yes", "--prefix", directory / "env", "--override-channels", "--channel", "conda-forge"]
    return _cached(directory, packages, lambda: run(*command, *packages)) / "env/bin"


def debian_root(*packages):
    """Creates a minimal Debian 12 root file system with these packages, and returns its path. Needs root."""
    require_root()
    debian("debootstrap")
    directory = CACHE / "debian-root"
    return _cached(directory, packages, lambda: run("debootstrap", "--variant=minbase", f"--include={','.join(packages)}", "bookworm",
                                                    directory / "root")) / "root"


def _apt_for_release(directory, release):
    """Returns an `apt-get` command with package lists of its own, so that the machine's stay as they are."""
    (directory / "lists/partial").mkdir(parents=True)
    (directory / "sources.list").write_text(f"deb [signed-by={DEBIAN_KEYRING}] http://deb.debian.org/debian {release} main\n")
    apt = ["apt-get", f"-oDir::Etc::sourcelist={directory}/sources.list", "-oDir::Etc::sourceparts=/dev/null",
           f"-oDir::State::Lists={directory}/lists", f"-oDir::Cache={directory}", "-oDir::State::status=/dev/null", "-oAPT::Sandbox::User=root"]
    run(*apt, "-qq", "update")
    return apt


def unpacked(package, release=None):
    """Unpacks a Debian package without installing it, so that no service starts, and returns the directory."""
    directory = CACHE / f"deb-{package}"

    def install():
        apt = _apt_for_release(directory, release) if release else ["apt-get"]
        run(*apt, "download", package, cwd=directory)
        run("dpkg-deb", "--extract", next(directory.glob("*.deb")), directory)

    return _cached(directory, [package], install)


def haproxy():
    """Returns the path of HAProxy."""
    debian("liblua5.3-0", "libopentracing-c-wrapper0")
    return unpacked("haproxy") / "usr/sbin/haproxy"


def pgbouncer():
    """Returns the command that runs a current PgBouncer: that of Debian's testing release, with that release's libraries."""
    directory = CACHE / "pgbouncer"

    def install():
        apt = _apt_for_release(directory, "forky")
        wanted, libraries = ["pgbouncer"], set()
        while wanted:
            dependencies = run("apt-cache", *apt[1:], "depends", *wanted)
            wanted = set(re.findall(r"Depends: (lib\S+|zlib1g)", dependencies)) - libraries
            libraries |= wanted
        run(*apt, "download", "pgbouncer", *libraries, cwd=directory)
        for package in directory.glob("*.deb"):
            run("dpkg-deb", "--extract", package, directory)

    [loader] = _cached(directory, ["pgbouncer"], install).glob("usr/lib/*-linux-gnu/ld-linux-*")
    return [loader, "--library-path", loader.parent, directory / "usr/sbin/pgbouncer"]


def nginx():
    """Returns the path of nginx."""
    return unpacked("nginx") / "usr/sbin/nginx"


def litewitness():
    """Returns the directory of `litewitness` and `witnessctl`. The version in Debian 13 is too old."""
    debian("openssh-client")
    return unpacked("torchwood", release="forky") / "usr/bin"


def minio():
    """Returns the path of the MinIO server."""
    return conda("minio", "minio-server") / "minio"


def postgres(major):
    """Installs another major version of the PostgreSQL server and returns its `bin` directory."""
    nodejs()
    with _lock(f"postgres-{major}"):
        return run(ROOT / "tests/testkit/postgres-build", str(major))


def conda_postgres(major):
    """Installs conda-forge's PostgreSQL outside the home directory, which its user cannot enter. Returns its `bin` directory."""
    cache = pathlib.Path(os.environ.get("WRIT_POSTGRES_BUILDS") or "/var/tmp/writ-postgres")
    return conda(f"postgresql-{major}", f"postgresql={major}", cache=cache)


def postgres_tests(*options):
    """Downloads PostgreSQL's regression tests and returns their directory."""
    debian("bzip2")
    with _lock("postgres-tests"):
        return run(ROOT / "tests/regress/fetch-postgres-tests", *options)


if __name__ == "__main__":
    print(venv("pytest", *PYTEST_PACKAGES, system_packages=True))


def shifted_clock(offset):
    """Returns the variables with which libfaketime shifts a process's clock, for example by "+2h"."""
    debian("faketime")
    [library] = pathlib.Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    return {"LD_PRELOAD": str(library), "FAKETIME": offset, "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
