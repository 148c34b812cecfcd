"""
The page and the terminal under load: a long past, many members, much talk.

    python bench/frontends.py page        # first line, echo of keys, scrolling, searching
    python bench/frontends.py memory      # of the tab, over an hour's worth of lines
    python bench/frontends.py terminal    # first line, and memory while it is scrolled
    python bench/frontends.py faults      # how long after `members` the page says the same

The node, the browser and tmux are real. The other members are sockets of this process
that answer pings. Each part prints one JSON object; times are milliseconds.
"""

from __future__ import annotations

import argparse
import json
import re
import selectors
import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from statistics import median

from gossipchat.types import Address, NodeName
from gossipchat.wire.memberlist import OUR_VSN, Ack, NodeState, Ping, State, encode
from gossipchat.wire.packets import PacketCodec
from tests.e2e.harness import Lab, NodeProcess, child_pids
from tests.e2e.harness.browser import WEB_UI_OPTIONS, Browser, open_browsers
from tests.e2e.harness.history import write_history
from tests.e2e.harness.terminal import Tmux
from tests.interop.fake_member import FakeMember

Figures = dict[str, object]

RATE = 20
"""Lines a second."""

SPEAKERS = 200

WATCH = """
const painted = (then) => requestAnimationFrame(() => setTimeout(then));
window.echoes = [];
addEventListener("keydown", ({ timeStamp }) =>
  painted(() => echoes.push(performance.now() - timeStamp)));
new MutationObserver((_, observer) => {
  if (!document.querySelector(".line")) return;
  observer.disconnect();
  painted(() => (window.firstLine = performance.now()));
}).observe(document, { childList: true, subtree: true });
"""
"""Runs before the page: when were the first line and each key on the screen?"""

SCROLL = """
const [done] = arguments;
const times = [];
requestAnimationFrame(function step(time) {
  document.querySelector(".log").scrollTop -= 120;
  times.push(time);
  if (time < times[0] + 5000) requestAnimationFrame(step);
  else done(times.slice(1).map((one, at) => one - times[at]));
});
"""
"""A notch of the wheel in each frame, for 5 s; how long the frames took."""


def page(lab: Lab, node: NodeProcess) -> Figures:
    """Open it, then type, scroll and search while others talk."""
    with open_browsers(node) as (tab,):
        run = tab.driver.execute_script
        before = "Page.addScriptToEvaluateOnNewDocument"
        tab.driver.execute_cdp_cmd(before, {"source": WATCH})
        firsts = []
        for _ in range(5):
            tab.driver.get("about:blank")
            tab.open()
            firsts.append(
                lab.wait_for(lambda: run("return window.firstLine"), "a line")
            )
        say(node, 600)  # as many as the page ever holds
        with beside(lambda: say(node, RATE, 1 / RATE)):
            tab.composer.click()
            for key in "the quick brown fox " * 5:
                down = {"type": "keyDown", "key": key, "text": key}
                tab.driver.execute_cdp_cmd("Input.dispatchKeyEvent", down)
                time.sleep(0.1)
            echoes = run("return echoes")
            frames = tab.driver.execute_async_script(SCROLL)
            tab.click(".find")
            tab.type(".finder input", "line 777")
            search = timed(lambda: tab.texts(".finder small"))
        assert not (mistakes := tab.console_errors()), mistakes
        return {
            "says": tab.status_text,
            "first_line": spread(firsts),
            "echo": spread(echoes),
            "frame_while_scrolling": spread(frames),
            "search": search,
        }


def memory(lab: Lab, node: NodeProcess) -> Figures:
    """What is said in an hour comes as fast as it can, with a look each ten minutes."""
    with open_browsers(node) as (tab,):
        looks = []
        for _ in range(6):
            say(node, RATE * 600)
            looks.append(held_by(tab))
        return {"heap_mb_and_elements": looks}


def held_by(tab: Browser) -> tuple[float, int]:
    """Megabytes and elements that the tab holds once it has shown all."""
    tab.node.say(last := f"that was all at {time.time()}")
    timed(lambda: tab.texts(".line:last-child p") == [last])
    command = tab.driver.execute_cdp_cmd
    command("HeapProfiler.collectGarbage", {})
    used = command("Runtime.getHeapUsage", {})["usedSize"]
    return round(used / 1e6, 1), command("Memory.getDOMCounters", {})["nodes"]


def terminal(lab: Lab, node: NodeProcess) -> Figures:
    """Start it, then press Page Up until the first line of all is there."""
    firsts = [first_line(lab, node) for _ in range(5)]
    with closing(Tmux(lab, node, (200, 100))) as screen:
        screen.wait_for("of a long past")
        (process,) = child_pids(screen.shell_pid)
        held: dict[int, float] = {}
        top = None
        while top != 0:
            screen.press("PPage")
            time.sleep(0.02)
            top = int(re.findall(r"line (\d+) of", "".join(screen.rows))[0])
            pages = Path(f"/proc/{process}/statm").read_text("ascii").split()[1]
            held[top - top % 20_000] = round(int(pages) * 4096 / 1e6, 1)
    return {"first_line": spread(firsts), "mb_at_line": held}


def first_line(lab: Lab, node: NodeProcess) -> int:
    """From the start of a terminal until it shows what was said."""
    with closing(Tmux(lab, node, (80, 24))) as screen:
        took = timed(lambda: "of a long past" in "".join(screen.rows))
    time.sleep(0.5)  # tmux ends
    return took


def faults(lab: Lab, node: NodeProcess) -> Figures:
    """One of three real nodes is killed, started, frozen and thawed."""
    others = [lab.start(name, seeds=[node]) for name in ("ben", "cleo")]
    lab.wait_for_all_alive([node, *others])
    ben = others[0]
    with open_browsers(node) as (tab,):

        def behind(fault: Callable[[], None], status: str, words: str) -> int:
            fault()
            timed(lambda: node.status_of("ben") == status)
            return timed(lambda: words in tab.status_text)

        return {
            "killed": behind(ben.kill, "dead", "ben is offline"),
            "started": behind(ben.restart, "alive", "all 3"),
            "frozen": behind(ben.freeze, "dead", "cut off from ben"),
            "thawed": behind(ben.thaw, "alive", "all 3"),
        }


def say(node: NodeProcess, lines: int, pause: float = 0.0) -> None:
    """Let people say so many *lines*, one each *pause* seconds."""
    with node.connect() as client:
        began, waiting = time.monotonic(), 0
        for n in range(1, lines + 1):
            text = f"number {n} of what is said now, see https://example.org/{n}"
            client.send("say", room="lobby", text=text, nick=f"user{n % SPEAKERS}")
            waiting += 1
            while waiting > (50 if n < lines else 0):
                answers = client.receive()
                assert all("ok" in answer for answer in answers), answers
                waiting -= len(answers)
            time.sleep(max(0, began + n * pause - time.monotonic()))


@contextmanager
def crowd(node: NodeProcess, count: int) -> Iterator[None]:
    """*count* more members, who do nothing but answer pings."""
    packets = PacketCodec(None)
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        members = []
        for n in range(count):
            port = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            port.bind((f"127.77.{n // 250}.{n % 250 + 1}", 0))
            selector.register(port, selectors.EVENT_READ, port)
            name, address = NodeName(f"web-{n:03}"), Address(*port.getsockname())
            members.append(NodeState(name, address, b"", 1, State.ALIVE, OUR_VSN))

        def answer() -> None:
            for ready, _ in selector.select(0.1):
                datagram, sender = ready.data.recvfrom(65535)
                for said in packets.unpack(datagram).messages:
                    if isinstance(said, Ping):
                        ack = packets.pack([encode(Ack(said.seq_no))])
                        ready.data.sendto(ack, sender)

        with beside(answer), FakeMember() as stranger:
            stranger.push_pull(node.address, *members)
            node.lab.wait_for(lambda: len(node.names("alive")) > count, "all are there")
            yield


@contextmanager
def beside(work: Callable[[], None]) -> Iterator[None]:
    """Do *work* again and again meanwhile."""
    over = threading.Event()

    def repeat() -> None:
        while not over.is_set():
            work()

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
        assert thread.is_alive(), "the load has failed"
    finally:
        over.set()
        thread.join()


def timed(condition: Callable[[], object]) -> int:
    """Milliseconds until *condition* is true."""
    began = time.monotonic()
    while not condition():
        assert time.monotonic() < began + 300, "it does not come true"
        time.sleep(0.02)
    return round((time.monotonic() - began) * 1000)


def spread(times: Sequence[float]) -> dict[str, int]:
    """The usual, the rare and the worst of *times*."""
    rare = sorted(times)[len(times) * 95 // 100]
    return {
        "median": round(median(times)),
        "p95": round(rare),
        "max": round(max(times)),
    }


PARTS = {part.__name__: part for part in (page, memory, terminal, faults)}


def main() -> None:
    """Measure the part that is asked for."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("part", choices=PARTS)
    parser.add_argument("--lines", type=int, default=100_000)
    parser.add_argument("--members", type=int, default=500)
    given = parser.parse_args()
    if given.part == "faults":
        given.lines, given.members = 0, 1
    with closing(Lab(lambda *_: None)) as lab:
        write_history(lab.home / "anna", given.lines, ["#lobby"])
        node = lab.start(
            "anna", *WEB_UI_OPTIONS, *lab.config_option("[chat]\nsay_rate = 1000.0")
        )
        with crowd(node, given.members - 1):
            print(json.dumps(PARTS[given.part](lab, node)))


if __name__ == "__main__":
    main()
