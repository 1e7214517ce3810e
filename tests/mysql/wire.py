"""A minimal MySQL client. It shows everything that a reply contains, and can send packets that no driver would."""

import dataclasses
import hashlib
import socket
import ssl
import struct
import urllib.parse

QUERY, PREPARE, EXECUTE, CLOSE = 0x03, 0x16, 0x17, 0x19
# LONG_PASSWORD, CONNECT_WITH_DB, PROTOCOL_41, TRANSACTIONS, SECURE_CONNECTION, MULTI_RESULTS, PLUGIN_AUTH
CAPABILITIES = 1 | 1 << 3 | 1 << 9 | 1 << 13 | 1 << 15 | 1 << 17 | 1 << 19
LOCAL_FILES, SSL, MULTI_STATEMENTS, CONNECT_ATTRIBUTES = 1 << 7, 1 << 11, 1 << 16, 1 << 20
UTF8MB4 = 45
FRAME_BYTES_MAX = 0xFFFFFF
TIMEOUT_SECONDS = 120


class ServerError(Exception):
    def __init__(self, payload):
        self.number = int.from_bytes(payload[1:3], "little")
        self.message = payload[9 if payload[3:4] == b"#" else 3:].decode(errors="replace")
        super().__init__(f"{self.number}: {self.message}")


@dataclasses.dataclass
class Reply:
    """`rows` has tuples of strings in the text protocol, and each row's bytes in the binary one. `end` is the last packet."""

    columns: list = dataclasses.field(default_factory=list, repr=False)
    rows: list = dataclasses.field(default_factory=list)
    end: bytes = b""

    @property
    def error(self):
        return ServerError(self.end) if self.end[:1] == b"\xff" else None

    @property
    def changed_rows(self):
        return read_count(self.end, 1)[0]

    def ok(self):
        if self.error:
            raise self.error
        return self


def read_count(data, at):
    size = {0xFC: 2, 0xFD: 3, 0xFE: 8}.get(data[at])
    return (int.from_bytes(data[at + 1:at + 1 + size], "little"), at + 1 + size) if size else (data[at], at + 1)


def counted(data):
    return bytes([len(data)]) + data


def read_strings(data):
    at = 0
    while at < len(data):
        if data[at] == 0xFB:
            at += 1
            yield None
        else:
            length, start = read_count(data, at)
            at = start + length
            yield data[start:at].decode(errors="backslashreplace")


def scramble(method, password, nonce):
    digest = (lambda it: hashlib.sha1(it).digest()) if method == b"mysql_native_password" else (lambda it: hashlib.sha256(it).digest())
    first = digest(password)
    pad = digest(nonce + digest(first)) if method == b"mysql_native_password" else digest(digest(first) + nonce)
    return bytes(a ^ b for a, b in zip(first, pad)) if password else b""


class Connection:
    """Logs in with a mysql:// URL. It uses TLS if the server offers it, and verifies it if the URL has a CA."""

    def __init__(self, url, capabilities=0, collation=UTF8MB4, tls=True, program=""):
        parts = urllib.parse.urlsplit(url)
        self.socket = socket.create_connection((parts.hostname, parts.port), TIMEOUT_SECONDS)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sequence, self.inbox = 0, bytearray()
        greeting = self.read()
        if greeting[0] == 0xFF:
            raise ServerError(greeting)
        version, rest = greeting[1:].split(b"\0", 1)
        self.version, self.id, nonce = version.decode(), int.from_bytes(rest[:4], "little"), rest[4:12] + rest[31:43]
        self.offered = int.from_bytes(rest[13:15] + rest[18:20], "little")
        tls = SSL & self.offered if tls else 0
        attributes = counted(counted(b"program_name") + counted(program.encode())) if program else b""
        capabilities |= CONNECT_ATTRIBUTES if program else 0
        start = struct.pack("<IIB23x", CAPABILITIES | capabilities | tls, 1 << 30, collation)
        if tls:
            self.write(start)
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            if ca := urllib.parse.parse_qs(parts.query).get("ssl-ca"):
                context.load_verify_locations(ca[0])
            else:
                context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
            self.socket = context.wrap_socket(self.socket, server_hostname=parts.hostname)
        user, password = (urllib.parse.unquote_to_bytes(it or "") for it in (parts.username, parts.password))
        response = scramble(b"caching_sha2_password", password, nonce)
        self.write(start + user + b"\0" + bytes([len(response)]) + response + parts.path[1:].encode() + b"\0caching_sha2_password\0" + attributes)
        while (answer := self.read())[0] != 0:
            if answer[0] == 0xFF:
                raise ServerError(answer)
            if answer[0] == 0xFE:
                method, nonce = answer[1:].split(b"\0", 1)
                self.write(scramble(method, password, nonce[:20]))
            elif answer == b"\x01\x04":
                self.write(password + b"\0")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def receive(self, count):
        while len(self.inbox) < count:
            if not (part := self.socket.recv(1 << 16)):
                raise ConnectionError("the connection is closed")
            self.inbox += part
        data = bytes(self.inbox[:count])
        del self.inbox[:count]
        return data

    def read(self):
        header = self.receive(4)
        length, self.sequence = int.from_bytes(header[:3], "little"), (header[3] + 1) % 256
        return self.receive(length) + (self.read() if length == FRAME_BYTES_MAX else b"")

    def write(self, payload):
        for at in range(0, len(payload) + 1, FRAME_BYTES_MAX):
            frame = payload[at:at + FRAME_BYTES_MAX]
            self.socket.sendall(len(frame).to_bytes(3, "little") + bytes([self.sequence]) + frame)
            self.sequence = (self.sequence + 1) % 256

    def send(self, command, body=b""):
        self.sequence = 0
        self.write(bytes([command]) + (body if isinstance(body, bytes) else body.encode()))

    def read_list(self):
        """Returns the packets before the next EOF or error packet, and that packet."""
        packets = []
        while not ((packet := self.read())[0] == 0xFF or (packet[0] == 0xFE and len(packet) < 9)):
            packets.append(packet)
        return packets, packet

    def reply(self, binary=False):
        if (first := self.read())[0] in (0, 0xFF):
            return Reply(end=first)
        columns, end = self.read_list()
        rows, end = self.read_list() if end[0] != 0xFF else ([], end)
        return Reply(columns, rows if binary else [tuple(read_strings(row)) for row in rows], end)

    def query(self, sql):
        self.send(QUERY, sql)
        return self.reply()

    def rows(self, sql):
        return self.query(sql).ok().rows

    def value(self, sql):
        return self.rows(sql)[0][0]

    def prepare(self, sql):
        """Returns the ID of a new prepared statement, as bytes."""
        self.send(PREPARE, sql)
        if (first := self.read())[0] == 0xFF:
            raise ServerError(first)
        for count in struct.unpack("<HH", first[5:9]):
            if count:
                self.read_list()
        return first[1:5]

    def execute(self, statement, *values):
        """Runs a prepared statement with integers and short strings."""
        types = b"".join(b"\x08\0" if isinstance(it, int) else b"\xfd\0" for it in values)
        data = b"".join(struct.pack("<q", it) if isinstance(it, int) else bytes([len(it.encode())]) + it.encode() for it in values)
        self.send(EXECUTE, statement + b"\0\x01\0\0\0" + (bytes((len(values) + 7) // 8) + b"\x01" + types + data if values else b""))
        return self.reply(binary=True)

    def binary(self, sql, *values):
        """Prepares, runs and closes a statement."""
        try:
            statement = self.prepare(sql)
        except ServerError as error:
            return Reply(end=b"\xff" + error.number.to_bytes(2, "little") + error.message.encode())
        reply = self.execute(statement, *values)
        self.send(CLOSE, statement)
        return reply
