"""Only a test that runs alone may have a short deadline. Any other would fail on a busy machine."""

import ast

from testkit.paths import ROOT

SHORT_SECONDS_MAX = 20


def deadlines(node):
    """Returns the arguments of a call, or the bounds of a comparison, that limit a time."""
    if isinstance(node, ast.Call) and ast.unparse(node.func) == "until":
        return node.args[2:3] + [it.value for it in node.keywords if it.arg == "seconds"]
    if isinstance(node, ast.Call):
        return [it.value for it in node.keywords if it.arg == "timeout"]
    if isinstance(node, ast.Compare) and isinstance(node.ops[0], ast.Lt | ast.LtE) and "monotonic()" in ast.unparse(node.left):
        return node.comparators
    return []


def short_deadline_lines(source):
    """Yields the line of each short literal deadline outside the tests that are marked `alone`."""
    for statement in ast.parse(source).body:
        if isinstance(statement, ast.Assign) and "pytest.mark.alone" in ast.unparse(statement):
            return
        if "pytest.mark.alone" in map(ast.unparse, getattr(statement, "decorator_list", [])):
            continue

        for node in ast.walk(statement):
            for deadline in deadlines(node):
                if isinstance(deadline, ast.Constant) and deadline.value and deadline.value <= SHORT_SECONDS_MAX:
                    yield deadline.lineno


def test_short_deadlines_are_only_in_tests_that_run_alone():
    hasty = "def test():\n  until('a', b, 5)\n  c.wait(timeout=2)\n  assert time.monotonic() - d < 1\n  until('a', b, 90)"
    assert sorted(short_deadline_lines(hasty)) == [2, 3, 4], "control"
    assert not list(short_deadline_lines(f"@pytest.mark.alone\n{hasty}")), "control"

    found = [f"{path.relative_to(ROOT)}:{line}" for path in sorted(ROOT.glob("tests/*/*.py"))
             for line in short_deadline_lines(path.read_text(encoding="utf-8"))]
    assert not found, "use the default of `until` or PATIENCE_SECONDS, or mark the test `alone` if it checks the deadline"
