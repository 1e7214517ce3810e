"""Helpers for tests that drive the console."""

from testkit import tools
from testkit.dev import until

# The lake of a debug build can need a minute for the dashboard while other tests run.
WAIT_MS = 180_000


def new_page(dev, chromium, **options):
    """Opens a window with its own cookies. Relative URLs refer to the console."""
    context = chromium.new_context(base_url=dev.env["WRIT_CONSOLE"], **options)
    context.set_default_timeout(WAIT_MS)
    return context.new_page()


def link(dev, who):
    """Returns a one-time sign-in link."""
    return dev.writ("console", "--print", token=who).stdout.strip()


def open_console(dev, chromium, who, path=None, **options):
    """Signs in, and opens `path` or else stays on the start page."""
    page = new_page(dev, chromium, **options)
    page.goto(link(dev, who))
    if path:
        page.goto(path)
    return page


def start_query(page, sql):
    """Types a statement into the query page, and runs it with the keyboard."""
    before = page.url
    page.get_by_label("SQL", exact=True).fill(sql)
    page.keyboard.press("Control+Enter")
    page.wait_for_url(lambda url: url != before)


def query_result(page):
    """Waits until the query page's statement has ended. Returns the text of its result."""
    return page.locator("#result > section:not([data-running])").inner_text()


def query(page, sql):
    start_query(page, sql)
    return query_result(page)


def shows(page, text):
    """Waits until the page shows `text`, without reloading it."""
    page.get_by_text(text).locator("visible=true").first.wait_for()


def press_tab_until(page, text):
    """Moves the focus with the Tab key to the element that contains `text`."""
    for _ in range(60):
        page.keyboard.press("Tab")
        if page.evaluate("text => document.activeElement.matches('a, button, summary') && document.activeElement.innerText.includes(text)", text):
            return
    raise AssertionError(f"the keyboard does not reach {text!r}")


def post(page, url, headers=None, **fields):
    """Sends a form with the window's cookies and, unless it is given, the session's CSRF token."""
    fields.setdefault("csrf", page.locator("[name=csrf]").first.input_value())
    return page.request.post(url, form=fields, headers=headers or {})


def recorded(dev, marker):
    """Runs a statement that contains `marker`, and waits until the lake has its outcome and so all earlier records."""
    dev.psql("DEVELOPER", f"SELECT 1 AS {marker}")
    sql = f"SELECT 1 FROM statements WHERE statement_text LIKE '%{marker}%' AND ended_at IS NOT NULL"
    until("the records in the lake", lambda: dev.lake(sql), 60, interval=0.5)


def hold_rule(name, annotations, kind):
    """Returns a rule that holds every statement of one kind for the DBAs."""
    return (f'@id("{name}") @approvers("dba") {annotations}\n'
            f'forbid (principal, action == Action::"WithoutApproval", resource) when {{ context.kinds.contains("{kind}") }};\n')


def violations(page):
    """Returns the accessibility problems that axe finds on the page."""
    page.evaluate((tools.npm("axe", "axe-core") / "node_modules/axe-core/axe.min.js").read_text())
    found = page.evaluate("axe.run({rules: {'target-size': {enabled: true}}, resultTypes: ['violations']})")["violations"]
    return [(rule["id"], node["target"], node["failureSummary"]) for rule in found for node in rule["nodes"][:2]]
