"""An object store that counts the requests to it, and can seem far away."""

from __future__ import annotations

import asyncio
import contextlib
import re
import threading

REQUEST = re.compile(rb"(?:GET|HEAD|PUT|POST|DELETE) (\S+) HTTP/1")


class DistantStore:
    """A proxy on loopback that delays each request and records its path."""

    def __init__(self, target: int) -> None:
        self.target, self.paths, self.delay_s = target, [], 0.0
        loop = asyncio.new_event_loop()
        self.server = loop.run_until_complete(asyncio.start_server(self.connect, "127.0.0.1", backlog=512))
        self.endpoint = f"127.0.0.1:{self.server.sockets[0].getsockname()[1]}"
        threading.Thread(target=loop.run_forever, daemon=True).start()

    async def connect(self, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        responses, store = await asyncio.open_connection("127.0.0.1", self.target)
        await asyncio.gather(self.copy(requests, store), self.copy(responses, client))

    async def copy(self, source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        with contextlib.closing(target), contextlib.suppress(ConnectionError):
            while data := await source.read(1 << 18):
                if request := REQUEST.match(data):
                    self.paths.append(request[1])
                    await asyncio.sleep(self.delay_s)
                target.write(data)
                await target.drain()
