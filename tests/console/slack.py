"""A stand-in for Slack's Web API and Socket Mode. Slack itself cannot be reached from the tests.

`test_slack.py` runs Slack's own library against it, and that library's models check every block that it receives.
"""

import asyncio
import itertools
import json
import threading
import time
import uuid

from testkit import tools
from testkit.dev import until

TEAM, CONVERSATION, BOT_TOKEN, APP_TOKEN = "T0WRIT", "C0APPROVALS", "xoxb-secret-1", "xapp-secret-2"


def install():
    tools.importable("slack", "slack-bolt", "aiohttp")


def texts(value):
    """Returns all visible texts of a message or a part of it, one on each line."""
    if isinstance(value, dict):
        return "".join(f"{part}\n" if key == "text" and isinstance(part, str) else texts(part) for key, part in value.items())
    return "".join(map(texts, value)) if isinstance(value, list) else ""


def buttons(message):
    return [button["action_id"] for block in message["blocks"] if block["type"] == "actions" for button in block["elements"]]


class Slack:
    """One workspace with one app. `calls` has the name of each method that was called, and `errors` the errors that methods return."""

    def __init__(self):
        self.calls, self.messages, self.ephemeral, self.sockets, self.acks, self.errors = [], [], [], [], {}, {}
        self.numbers, self.loop = itertools.count(1), asyncio.new_event_loop()
        threading.Thread(target=self.loop.run_forever, daemon=True).start()
        self.run(self.listen())

    def run(self, work):
        return asyncio.run_coroutine_threadsafe(work, self.loop).result(30)

    async def listen(self):
        from aiohttp import web
        app = web.Application()
        app.add_routes([web.post("/api/{method}", self.answer), web.get("/socket", self.connect)])
        runner = web.AppRunner(app, access_log=None)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        self.address = "%s:%d" % runner.addresses[0]
        self.api_url = f"http://{self.address}/api/"

    async def answer(self, request):
        from aiohttp import web
        from slack_sdk.errors import SlackObjectFormationError
        from slack_sdk.models.blocks import Block
        method = request.match_info["method"]
        body = await request.json() if request.content_type == "application/json" and request.can_read_body else dict(await request.post())
        self.calls.append(method)
        token = APP_TOKEN if method == "apps.connections.open" else BOT_TOKEN
        error = self.errors.get(method) or request.headers.get("authorization") != f"Bearer {token}" and "invalid_auth"
        try:
            [Block.parse(block).to_dict() for block in body.get("blocks", [])]
        except (SlackObjectFormationError, AttributeError):
            error = "invalid_blocks"
        return web.json_response({"ok": False, "error": error} if error else {"ok": True, **self.call(method, body)})

    def call(self, method, body):
        match method:
            case "auth.test":
                return {"team_id": TEAM, "user_id": "U0BOT", "bot_id": "B0BOT"}
            case "apps.connections.open":
                return {"url": f"ws://{self.address}/socket?ticket={uuid.uuid4()}"}
            case "chat.postMessage":
                self.messages.append({**body, "ts": f"{int(time.time())}.{next(self.numbers):06}"})
                return {"channel": body["channel"], "ts": self.messages[-1]["ts"]}
            case "chat.update":
                [message] = [it for it in self.messages if (it["channel"], it["ts"]) == (body["channel"], body["ts"])]
                message.update(body)
            case "chat.postEphemeral":
                self.ephemeral.append(body)
        return {}

    async def connect(self, request):
        from aiohttp import web
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        await socket.send_json({"type": "hello", "num_connections": len(self.sockets) + 1, "connection_info": {"app_id": "A0WRIT"}})
        self.sockets.append(socket)
        try:
            async for frame in socket:
                if frame.type == web.WSMsgType.TEXT:
                    ack = json.loads(frame.data)
                    self.acks[ack["envelope_id"]] = ack
        finally:
            self.sockets.remove(socket)
        return socket

    def send(self, frame):
        self.run(until("a Socket Mode connection", lambda: self.sockets[-1:], 60)[0].send_json(frame))

    def deliver(self, kind, payload):
        """Sends an envelope, and returns the payload of its acknowledgement."""
        name = str(uuid.uuid4())
        self.send({"type": kind, "envelope_id": name, "payload": payload, "accepts_response_payload": kind == "slash_commands"})
        return until("the acknowledgement", lambda: self.acks.get(name)).get("payload")

    def command(self, user, text, team=TEAM):
        """Runs `/writ TEXT`, and returns the answer."""
        return self.deliver("slash_commands", {"command": "/writ", "text": text, "team_id": team, "user_id": user, "channel_id": CONVERSATION})["text"]

    def click(self, user, message, action, reason=None, team=TEAM, age=0):
        """Sends a click, also on a button that the message lacks. Returns the payload."""
        payload = {
            "type": "block_actions", "api_app_id": "A0WRIT", "team": {"id": TEAM}, "user": {"id": user, "team_id": team}, "channel": {"id": message["channel"]},
            "container": {"type": "message", "channel_id": message["channel"], "message_ts": message["ts"], "is_ephemeral": False}, "message": dict(message),
            "state": {"values": {"reason": {"reason": {"type": "plain_text_input", "value": reason}}}},
            "actions": [{"type": "button", "block_id": "decision", "action_id": action, "action_ts": f"{time.time() - age:.6f}"}],
        }
        self.deliver("interactive", payload)
        return payload

    def refusal(self, user, *click, **options):
        """Sends a click, and returns the refusal that only this user sees."""
        before = len(self.ephemeral)
        self.click(user, *click, **options)
        [answer] = until("a refusal", lambda: self.ephemeral[before:])
        assert answer["user"] == user
        return answer["text"]

    def message(self, request, title="", to=CONVERSATION):
        """Waits for the only message about a request in a conversation, and until it starts with `title`."""
        def found():
            return [it for it in self.messages if it["channel"] == to and request in json.dumps(it["blocks"])]
        until(f"the message {title!r}", lambda: any(it["text"].startswith(title) for it in found()), 60)
        [message] = found()
        return message
