"""The network relay of `deploy/regions`. All traffic between regions passes through it, so that it can be delayed or blocked.

Each control-plane node and the lake listen on 127.0.0.1 and advertise an address of the relay. The relay looks up the process that opened a
connection. That process is in the region named by WRIT_REGION, or else in the region whose directory appears in its command line. Any other
process counts as local to the server that it connects to.

Data sent over a cut link is held, because TCP would retransmit it. It arrives when the link is healed, if both ends are still open. A new
connection needs both directions. Unlike in a real partition, the client's connect succeeds at once and then hangs. If a server is not
listening, the relay does not listen for it either, and the connection is refused.
"""

import asyncio
import contextlib
import itertools
import json
import os
import signal
import socket
import sys
import time

CHUNK_BYTES = 64 * 1024
# The maximum number of chunks in flight in each direction of a connection.
CHUNKS_ON_THE_WAY = 256
LOOK_EVERY_SECONDS = 0.1
TABLE_READS_MAX = 5


class Links:
    """The state of each directed link between regions: its one-way delay in seconds, and whether it is cut."""

    def __init__(self, regions, round_trip_ms):
        self.cut = set()
        self.delays = {way: round_trip_ms / 2000 for way in itertools.permutations(regions, 2)}
        self._changed = asyncio.Event()

    def change(self, cut=(), heal=(), delay=(), round_trip_ms=0):
        self.cut |= set(map(tuple, cut))
        self.cut -= set(map(tuple, heal))
        self.delays.update({tuple(way): round_trip_ms / 2000 for way in delay})
        self._changed.set()
        self._changed = asyncio.Event()

    def state(self):
        return [{"from": a, "to": b, "ms": delay * 1000, "cut": (a, b) in self.cut} for (a, b), delay in self.delays.items()]

    async def opened(self, *ways):
        while self.cut.intersection(ways):
            await self._changed.wait()


def region_of_process(pid, lab, regions):
    """Returns the region of a process, or None if it is in no region."""
    def read(name):
        with open(f"/proc/{pid}/{name}", "rb") as file:
            return os.fsdecode(file.read()).split("\0")
    named = [value.partition("=")[2] for value in read("environ") if value.startswith("WRIT_REGION=")]
    command = " ".join(read("cmdline"))
    return next((region for region in regions if region in named or f"{lab}/{region}/" in command), None)


def open_files(pid):
    """Yields what the file descriptors of a process refer to, except those that it closes meanwhile."""
    with contextlib.suppress(OSError):  # the process exited, or belongs to another user
        for name in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(FileNotFoundError):
                yield os.readlink(f"/proc/{pid}/fd/{name}")


def caller(peer, own):
    """Returns the process that owns the other end of a connection, or None if it has exited."""
    def end(address):
        number = int.from_bytes(socket.inet_aton(address[0]), sys.byteorder)
        return f"{number:08X}:{address[1]:04X}"

    # The kernel returns the table in pages, and can skip a line if other connections close in between.
    for _ in range(TABLE_READS_MAX):
        with open("/proc/net/tcp", encoding="ascii") as file:
            line = next((line for line in file if f" {end(peer)} {end(own)} " in line), None)
        if line:
            wanted = f"socket:[{line.split()[9]}]"
            return next((int(pid) for pid in os.listdir("/proc") if pid.isdigit() and wanted in open_files(pid)), None)
    return None


async def take(links, way, reader, queue):
    """Queues each chunk with its delivery time. An empty chunk marks the end of the stream."""
    chunk = b"first"
    while chunk:
        try:
            chunk = await reader.read(CHUNK_BYTES)
        except OSError:
            chunk = b""
        await queue.put((time.monotonic() + links.delays.get(way, 0), chunk))


async def deliver(links, way, queue, writer):
    """Delivers each queued chunk at its delivery time."""
    while True:
        arrival, chunk = await queue.get()
        await asyncio.sleep(max(0, arrival - time.monotonic()))
        await links.opened(way)
        if not chunk:
            return
        writer.write(chunk)
        await writer.drain()


async def listens(to):
    try:
        _, writer = await asyncio.open_connection(*to)
    except OSError:
        return False
    writer.close()
    return True


class Relay:
    def __init__(self, lab, regions, round_trip_ms):
        self.lab, self.regions, self.links = lab, regions, Links(regions, round_trip_ms)

    async def serve(self, at, to, region):
        """Listens on the relay address while the server is listening on its own address."""
        gone = asyncio.Event()

        async def accepted(reader, writer):
            try:
                await self.pass_on(reader, writer, to, region)
            except ConnectionRefusedError:
                gone.set()
            except OSError:
                pass  # the client retries
            finally:
                writer.close()
        while True:
            while not await listens(to):
                await asyncio.sleep(LOOK_EVERY_SECONDS)
            gone.clear()
            server = await asyncio.start_server(accepted, *at)
            await gone.wait()
            server.close()

    def _region_of(self, writer):
        pid = caller(writer.get_extra_info("peername"), writer.get_extra_info("sockname"))
        if pid is None:
            raise ConnectionError("could not determine the client's region, so the link cannot be simulated")
        return region_of_process(pid, self.lab, self.regions)

    async def pass_on(self, from_caller, to_caller, to, region):
        links, calling = self.links, await asyncio.to_thread(self._region_of, to_caller)
        there, back = (calling, region), (region, calling)
        sent, answered = asyncio.Queue(CHUNKS_ON_THE_WAY), asyncio.Queue(CHUNKS_ON_THE_WAY)
        taking = asyncio.create_task(take(links, there, from_caller, sent))
        tasks, to_node = [taking], None

        async def reach():
            # SYN and SYN-ACK.
            await asyncio.sleep(links.delays.get(there, 0) + links.delays.get(back, 0))
            await links.opened(there, back)
            return await asyncio.open_connection(*to)

        try:
            tasks.append(asyncio.create_task(reach()))
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if taking in done:
                return
            from_node, to_node = tasks[1].result()
            for writer in (to_caller, to_node):
                writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            answering = asyncio.create_task(take(links, back, from_node, answered))
            arriving = [asyncio.create_task(deliver(links, there, sent, to_node)),
                        asyncio.create_task(deliver(links, back, answered, to_caller))]
            tasks += [answering, *arriving]
            # Finish when the end of a stream has been delivered, or when neither side is waiting for data.
            over = asyncio.gather(taking, answering)
            tasks.append(over)
            await asyncio.wait([*arriving, over], return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            if to_node:
                to_node.close()

    async def told(self, reader, writer):
        """Applies a command's link changes, and replies with the state of all links."""
        try:
            self.links.change(**json.loads(await reader.readline()))
            writer.write(json.dumps(self.links.state()).encode() + b"\n")
            await writer.drain()
        finally:
            writer.close()


async def main(lab):
    # A relative path always fits the length limit of a Unix socket address.
    os.chdir(lab)
    os.umask(0o077)
    with open("relay.json", encoding="utf-8") as file:
        settings = json.load(file)
    relay = Relay(lab, settings["regions"], settings["round_trip_ms"])
    serving = [asyncio.create_task(relay.serve(place["at"], place["to"], place["region"])) for place in settings["places"]]
    if os.path.exists("relay.sock"):
        os.remove("relay.sock")
    await asyncio.start_unix_server(relay.told, "relay.sock")
    ended = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, ended.set)
    # If an address cannot be served, the relay exits and logs the error.
    ended = asyncio.create_task(ended.wait())
    done, _ = await asyncio.wait([ended, *serving], return_when=asyncio.FIRST_COMPLETED)
    for task in done:
        task.result()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
