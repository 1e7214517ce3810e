"""The relay of `deploy/regions`: whatever goes from one region to another passes here, takes its time, and waits where a link is cut.

Each node of the control plane and the lake listens on 127.0.0.1, and tells the others an address of the relay. The kernel knows which process
has the other end of a connection, and a process is in the region whose directory its command line names. One that is started with
WRIT_REGION=NAME is in that region; all others are next to whatever they call.

What is sent into a cut link is not lost, since TCP would send it again: it arrives when the link is healed, if both ends still wait. A new
connection needs both directions. It differs from a real one in that the caller sees it accepted at once, as by a machine that hangs. Where no
process listens, the relay does not either, and the caller is refused.
"""

import asyncio
import itertools
import json
import os
import signal
import socket
import sys
import time

CHUNK_BYTES = 64 * 1024
# So many chunks are on the way at one time, in each direction of a connection.
CHUNKS_ON_THE_WAY = 256
LOOK_EVERY_SECONDS = 0.1


class Links:
    """Between each two regions: how long a way takes, in seconds, and whether it is cut."""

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
    """The region of a process; None: none."""
    def read(name):
        with open(f"/proc/{pid}/{name}", "rb") as file:
            return os.fsdecode(file.read()).split("\0")
    named = [value.partition("=")[2] for value in read("environ") if value.startswith("WRIT_REGION=")]
    command = " ".join(read("cmdline"))
    return next((region for region in regions if region in named or f"{lab}/{region}/" in command), None)


def caller(peer, own):
    """The process that has the other end of a connection; None: it is gone."""
    def end(address):
        number = int.from_bytes(socket.inet_aton(address[0]), sys.byteorder)
        return f"{number:08X}:{address[1]:04X}"
    with open("/proc/net/tcp", encoding="ascii") as file:
        line = next((line for line in file if f" {end(peer)} {end(own)} " in line), "")
    wanted = f"socket:[{line.split()[9]}]" if line else None
    for pid in filter(str.isdigit, os.listdir("/proc") if wanted else ()):
        try:
            if any(os.readlink(file.path) == wanted for file in os.scandir(f"/proc/{pid}/fd")):
                return int(pid)
        except OSError:  # it ended, or is another user's
            continue
    return None


async def take(links, way, reader, queue):
    """Notes what is sent, and when it arrives. The last is empty."""
    chunk = b"first"
    while chunk:
        try:
            chunk = await reader.read(CHUNK_BYTES)
        except OSError:
            chunk = b""
        await queue.put((time.monotonic() + links.delays.get(way, 0), chunk))


async def deliver(links, way, queue, writer):
    """Hands it over when it is time."""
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
        """Listens at one place for as long as a process does at the other."""
        gone = asyncio.Event()

        async def accepted(reader, writer):
            try:
                await self.pass_on(reader, writer, to, region)
            except ConnectionRefusedError:
                gone.set()
            except OSError:
                pass  # whoever called tries again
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
            raise ConnectionError("whose link it is has to be known, or it would not be cut")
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
            # It is over when an end of it has arrived, or nobody waits for anything any more.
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
        """What a command wants of the links; the answer is how they are."""
        try:
            self.links.change(**json.loads(await reader.readline()))
            writer.write(json.dumps(self.links.state()).encode() + b"\n")
            await writer.drain()
        finally:
            writer.close()


async def main(lab):
    # Whatever the directory is called, this path is short enough for a socket.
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
    # A place that cannot be served ends the relay, and its log says why.
    ended = asyncio.create_task(ended.wait())
    done, _ = await asyncio.wait([ended, *serving], return_when=asyncio.FIRST_COMPLETED)
    for task in done:
        task.result()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
