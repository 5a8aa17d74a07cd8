"""The processor time of a message between two Althing servers, and between two Prosody servers. Needs root.

Pairs of clients, one on each server, send chat messages in both directions over TLS. Each client keeps a fixed number
of messages on their way. The figure is the user and system time of both servers, divided by the messages that have
arrived. The servers take turns, so that other load on the machine affects both alike.
"""

import asyncio
import base64
import os
import ssl
import statistics

from lab import Lab, Server, enter_namespaces

PAIRS = 25
WINDOW = int(os.environ.get("ALTHING_BENCH_WINDOW", "10"))
SECONDS = float(os.environ.get("ALTHING_BENCH_SECONDS", "10"))
WARM_UP_S = 2
ROUNDS = 3
STEP_S = 60
BODY = "x" * 100
END = b"</message>"


class Client:
    """A client that parses nothing, so that it leaves the processors to the servers."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, jid: str) -> None:
        self.reader, self.writer, self.jid = reader, writer, jid
        self.sent = self.received = 0

    @classmethod
    async def arrive(cls, server: Server, user: str) -> "Client":
        """Registers, logs in and sends presence."""
        place, domain = server.places[0], server.domain
        reader, writer = await asyncio.open_connection(place.address, place.c2s)

        async def step(text: str, *answers: bytes) -> None:
            writer.write(text.encode())
            for answer in answers:
                await asyncio.wait_for(reader.readuntil(answer), STEP_S)

        streams = "xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'"
        header, prefix = f"<stream:stream {streams} to='{domain}' version='1.0'>", "urn:ietf:params:xml:ns:xmpp"
        await step(header, b"</stream:features>")
        await step(f"<starttls xmlns='{prefix}-tls'/>", b"<proceed", b">")
        await writer.start_tls(ssl.create_default_context(cafile=place.authority), server_hostname=domain)
        await step(header, b"</stream:features>")
        account = f"<username>{user}</username><password>benchmark</password>"
        await step(f"<iq type='set' id='r'><query xmlns='jabber:iq:register'>{account}</query></iq>", b"result")
        secret = base64.b64encode(f"\0{user}\0benchmark".encode()).decode()
        await step(f"<auth xmlns='{prefix}-sasl' mechanism='PLAIN'>{secret}</auth>", b"<success", b">")
        await step(header, b"</stream:features>")
        await step(f"<iq type='set' id='b'><bind xmlns='{prefix}-bind'><resource>r</resource></bind></iq>", b"</iq>")
        await step("<presence/>", b"<presence")
        return cls(reader, writer, f"{user}@{domain}/r")

    def send(self, to: "Client", count: int) -> None:
        numbers, self.sent = range(self.sent, self.sent + count), self.sent + count
        texts = (f"<message to='{to.jid}' type='chat' id='m{n}'><body>{BODY}</body></message>" for n in numbers)
        self.writer.write("".join(texts).encode())

    async def talk(self, other: "Client") -> None:
        """Sends a message for each one that arrives."""
        self.send(other, WINDOW)
        rest = b""
        while chunk := await self.reader.read(1 << 16):
            complete, end, rest = (rest + chunk).rpartition(END)
            assert b"<error" not in complete, f"{self.jid} got an error: {complete[-600:]!r}"
            count = (complete + end).count(END)
            self.received += count
            self.send(other, count)
        raise ConnectionError(f"{self.jid} was disconnected")


async def measure(north: Server, south: Server) -> tuple[float, float]:
    """Microseconds of processor time for a message, and messages a second."""
    pairs = [[await Client.arrive(server, f"user{number}") for server in (north, south)] for number in range(PAIRS)]
    clients = [client for pair in pairs for client in pair]
    talks = [asyncio.create_task(one.talk(other)) for pair in pairs for one, other in (pair, pair[::-1])]
    marks = []
    for seconds in (WARM_UP_S, SECONDS):
        ended, _ = await asyncio.wait(talks, timeout=seconds, return_when=asyncio.FIRST_EXCEPTION)
        for talk in ended:
            talk.result()
        marks.append((north.cpu_s() + south.cpu_s(), sum(client.received for client in clients)))
    assert all(client.received for client in clients), "a client has received nothing"
    for client, talk in zip(clients, talks):
        talk.cancel()
        client.writer.transport.abort()
    cpu_s, count = marks[1][0] - marks[0][0], marks[1][1] - marks[0][1]
    return cpu_s * 1e6 / count, count / SECONDS


def main() -> None:
    enter_namespaces()
    print(f"{2 * PAIRS} clients with {WINDOW} messages on their way each; medians of {ROUNDS} times {SECONDS:g} s")
    for archive in (True, False):
        figures: dict[str, list[tuple[float, float]]] = {"althing": [], "prosody": []}
        for name in list(figures) * ROUNDS:
            with Lab.open("certs") as lab:
                # Prosody has no such limit here either.
                lab.federation_keys = "bytes_per_second = 0"
                start = lab.althing if name == "althing" else lab.prosody
                north, south = start("north.test", archive), start("south.test", archive)
                lab.until_ready()
                figures[name].append(asyncio.run(measure(north, south)))
        print("with archives" if archive else "without archives")
        medians = {}
        for name, rounds in figures.items():
            costs, rates = zip(*rounds)
            medians[name] = statistics.median(costs)
            spread, rate = f"({min(costs):.0f} to {max(costs):.0f})", statistics.median(rates)
            print(f"  {name}  {medians[name]:6.0f} µs a message {spread}  {rate:6.0f} messages a second")
        print(f"  ratio    {medians['althing'] / medians['prosody']:6.2f}", flush=True)


if __name__ == "__main__":
    main()
