"""The scripts that test and package the client. These tests do not need root."""

import hashlib
import re
import shlex

import pytest

from testkit import tools
from testkit.paths import ROOT

from .sandbox import run

SCRIPTS = ROOT / "deploy/client"
URL = "https://example.com/writ/releases/download/v1.2.3"


def script(path, text):
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return path


@pytest.fixture
def archives(tmp_path):
    """A directory with an archive of a stub for each target of the workflow."""
    stub = script(tmp_path / "writ", "echo writ 1.2.3")
    for target in re.findall(r"\{ target: ([\w-]+)", (ROOT / ".github/workflows/client.yml").read_text()):
        run(SCRIPTS / "archive", stub, target, tmp_path / "out")
    return tmp_path / "out"


def test_the_smoke_test_passes_if_init_is_refused(writ_binary, tmp_path):
    refusal = re.search(r'fn client_only.*?"(.*?)"', (ROOT / "cli/src/planes/mod.rs").read_text(), re.S)[1]
    client = script(tmp_path / "the client", f'''[ "$1" = init ] || exec {shlex.quote(str(writ_binary))} "$@"
                                                 echo {shlex.quote(refusal)} >&2; exit 1''')
    assert "ok: writ init" in run(SCRIPTS / "smoke-test", client).stdout


def test_the_smoke_test_rejects_a_server_build(writ_binary):
    done = run(SCRIPTS / "smoke-test", writ_binary, check=False)
    assert done.returncode == 1 and "FAILED: writ init" in done.stderr, done.stderr


def test_an_archive_has_the_program_and_the_license(archives):
    run("tar", "--strip-components=1", "-xf", next(archives.iterdir()), cwd=archives)
    assert run(archives / "writ").stdout == "writ 1.2.3\n" and (archives / "LICENSE").exists()


def test_the_formula_has_the_archive_and_checksum_of_each_system(archives):
    tools.debian("ruby")
    formula = run(SCRIPTS / "formula", "1.2.3", archives, URL).stdout
    run("ruby", "-c", input=formula)
    for system, ending in ("macos", "apple-darwin"), ("linux", "unknown-linux-gnu"):
        block = " ".join(re.search(rf"on_{system} do(.*?)\n  end", formula, re.S)[1].split())
        for cpu, start in ("arm", "aarch64"), ("intel", "x86_64"):
            file = archives / f"writ-client-1.2.3-{start}-{ending}.tar.gz"
            assert f'on_{cpu} do url "{URL}/{file.name}" sha256 "{hashlib.sha256(file.read_bytes()).hexdigest()}" end' in block


@pytest.mark.parametrize("version, url, error", [
    ("1.2.3", URL, "aarch64-apple-darwin"), ('1"', URL, "invalid version"), ("1.2.3", URL + "#{exit}", "invalid URL")])
def test_a_missing_archive_or_a_bad_argument_gives_no_formula(archives, version, url, error):
    next(archives.glob("*aarch64-apple-darwin*")).unlink()
    done = run(SCRIPTS / "formula", version, archives, url, check=False)
    assert done.returncode and not done.stdout and error in done.stderr, done.stderr
