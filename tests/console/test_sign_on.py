"""Signing in to the console at the sample identity provider, and `@step_up`."""

import time

import pytest

from sso.people import Employee
from testkit import tools
from testkit.browser import authenticate
from testkit.dev import until

from . import slack as stand_in
from .browsing import hold_rule, new_page, post, shows

TOKEN_SECONDS = 8


@pytest.fixture(scope="module")
def dev(new_dev):
    tools.nodejs()
    instance = new_dev()
    instance.env["WRIT_CONTROL_PLANE_SSO_TOKEN_VALID_SECONDS"] = str(TOKEN_SECONDS)
    instance.start("--oidc")
    instance.apply_policy(hold_rule("fresh", "@step_up", "update") + hold_rule("fresh-confirmation", "@confirm @step_up", "delete"))
    return instance


def signed_in(dev, chromium, user, path="/inbox", age=0):
    """Signs in. The provider reports that the login is `age` seconds old."""
    page = new_page(dev, chromium)
    page.goto(path)
    page.get_by_role("link", name="Continue with sample").click()
    button = page.get_by_role("button", name=user.email)
    button.evaluate("""(it, age) => it.form.append(Object.assign(document.createElement("input"), { name: "age", value: age }))""", age)
    button.click()
    page.wait_for_url(dev.env["WRIT_CONSOLE"] + path)
    return page


def test_a_session_is_renewed_until_the_provider_refuses(dev, chromium):
    user = Employee(dev, ["Compliance"])
    page = signed_in(dev, chromium, user, "/audit?person=dana")
    expired = time.monotonic() + TOKEN_SECONDS + 1
    until("the first token to expire", lambda: time.monotonic() > expired)
    assert "/audit" in page.reload().url and page.get_by_text(user.email).is_visible()
    user.set_account(None)
    until("the session to end", lambda: "/login" in page.reload().url, interval=0.5)


def test_a_login_cannot_be_finished_in_another_browser_or_lead_elsewhere(dev, chromium):
    user, attacker, victim = Employee(dev), new_page(dev, chromium), new_page(dev, chromium)
    start = attacker.request.get("/login/sso?next=//evil.example/", max_redirects=0)
    callback = authenticate(start.headers["location"], user.subject)
    assert victim.goto(callback).status == 403
    finished = attacker.request.get(callback, max_redirects=0)
    assert finished.status == 303 and finished.headers["location"].startswith(dev.env["WRIT_CONSOLE"] + "/")


def test_step_up_needs_a_login_after_the_request(dev, chromium):
    dba, colleague = Employee(dev, ["Database Team"]), Employee(dev, ["Database Team"])
    dba.log_in()
    page = signed_in(dev, chromium, dba)
    logged_in = int(time.time())
    until("the next second", lambda: int(time.time()) > logged_in)
    held = dev.hold("UPDATE products SET stock = stock WHERE id = 1")
    url = f"/approvals/{held.id}"
    # A stolen cookie, a stolen token from single sign-on, and a token from a login key.
    assert "Confirm that it is you" in post(page, url, vote="approve").text()
    assert "writ login --fresh" in dba.writ("approvals", "approve", held.id, check=False).stderr
    assert "requires single sign-on" in dev.writ("approvals", "approve", held.id, token="DBA1", check=False).stderr
    # The thief starts a vote, and gets the owner of the session to log in for it.
    thief = new_page(dev, chromium)
    thief.context.add_cookies([it for it in page.context.cookies() if not it["name"].startswith("writ-step-up")])
    thief.goto("/inbox")
    page.goto(post(thief, url, vote="approve").headers["refresh"].removeprefix("0; url="))
    page.get_by_role("button", name=dba.email).click()
    shows(page, "started in another browser")
    # The thief also has the owner's session at the provider, and removes the request for a new login.
    logged_in = time.time()
    until("that login to be old", lambda: time.time() > logged_in + 4)
    page.goto("/inbox")
    page.goto(post(page, url, vote="approve").headers["refresh"].removeprefix("0; url=").replace("&prompt=login", "").replace("&max_age=0", ""))
    shows(page, "did not authenticate you again")
    for account, result in (colleague, "That is another account"), (dba, "The statement was sent to the database."):
        assert [request["votes"] for request in dev.pending()] == [[]]
        page.goto(url)
        page.get_by_role("button", name="Approve: update up to 1").click()
        page.get_by_role("button", name=account.email).click()
        shows(page, result)
    assert held.end()[0] == "UPDATE 1"


def test_a_program_with_its_persons_saved_login_cannot_confirm_a_step_up(dev, chromium):
    person = Employee(dev)
    person.log_in()
    page = signed_in(dev, chromium, person)
    logged_in = int(time.time())
    until("the next second", lambda: int(time.time()) > logged_in)
    agent, log, request = person.start("agent", "run", "--purpose", "tidy up", "--", "psql", "-c", "DELETE FROM order_items WHERE order_id = 1 AND line = 1",
                                       until_output=r"apr-\w+")
    assert "writ login --fresh" in person.writ("approvals", "confirm", request[0], check=False).stderr
    page.goto(f"/approvals/{request[0]}")
    page.get_by_role("button", name="Confirm: ").click()
    page.get_by_role("button", name=person.email).click()
    shows(page, "Your confirmation is recorded.")
    assert agent.poll() is None
    person.writ("logout")
    assert agent.wait(30) != 0 and "DELETE 1" not in log.read_text().splitlines()


def test_a_token_from_the_console_ends_with_the_account(dev, chromium):
    user = Employee(dev)
    page = signed_in(dev, chromium, user, "/")
    page.get_by_role("button", name="Connect prod/shop").click()
    settings = {name: page.locator(f"dt:text-is('{name}') + dd code").inner_text() for name in ("Host", "Port", "User", "Password")}
    login = f"host={settings['Host']} port={settings['Port']} user={settings['User']} dbname=shop sslmode=require"

    def connects():
        return dev.run(["psql", login, "-Xc", "SELECT 1"], check=False, PGPASSWORD=settings["Password"]).returncode == 0

    until("the new user at the edge", connects)
    dev.writ("identities", "disable", user.id, token="ADMIN")
    until("the token to be refused", lambda: not connects())


@pytest.mark.parametrize("path, button, secret", [("/connect?database=prod/shop", "Get a token", "Password"), ("/slack", "Get a code", "/writ link")])
def test_a_token_and_a_slack_code_need_a_login_from_the_last_15_minutes(dev, chromium, path, button, secret):
    stand_in.install()
    tokens = {"WRIT_SLACK_BOT_TOKEN": stand_in.BOT_TOKEN, "WRIT_SLACK_APP_TOKEN": stand_in.APP_TOKEN}
    dev.writ("channels", "add", "slack", "--slack-app", stand_in.CONVERSATION, "--slack-api", stand_in.Slack().api_url, "--allow-private", "--replace",
             token="ADMIN", env=tokens)
    user, colleague = Employee(dev), Employee(dev)
    recent, old = (signed_in(dev, chromium, user, age=minutes * 60) for minutes in (13, 16))
    recent.goto(path)
    assert secret in post(recent, path).text(), "control"
    for account, result in (colleague, "That is another account"), (user, secret):
        old.goto(path)
        old.get_by_role("button", name=button).click()
        old.get_by_role("button", name=account.email).click()
        shows(old, result)
    old.goto(path)
    assert old.get_by_role("button", name=button).is_visible(), "the secret is shown once"
    assert "Confirm that it is you" in post(old, path).text(), "the session itself is still old"
