#!/usr/bin/env python3
"""
Measure how long the web UI takes to open a room with ten or 10,000 unread messages.

The time runs from the click in the sidebar until the first unread message has been
painted. The node and the browser are real, and both rooms have the same length.

Example:
    bench/unread.py --rounds 15
"""

from collections.abc import Sequence
from contextlib import closing
from statistics import median

if not __package__:
    from _launcher import use_venv

    use_venv(needs=["selenium"])

from bench.harness import options
from bench.harness.results import markdown_table, save_results
from testbed.lab import Lab, NodeProcess
from testbed.lab.browser import WEB_UI_OPTIONS, open_browsers
from testbed.lab.history import write_history

READ = 200
"""Number of messages that have been read in the room with many unread ones."""

FEW = 10

LEAVE_ROOM_JS = """
const items = [...document.querySelectorAll(".nav-item")];
items.find((each) => each.querySelector("bdi")?.innerText === "lobby").click();
"""

OPEN_ROOM_JS = """
const [name, done] = arguments;
// A window without the focus reads nothing, so every round finds the same messages.
document.hasFocus = () => false;
dispatchEvent(new Event("blur"));
const items = [...document.querySelectorAll(".nav-item")];
const item = items.find((each) => each.querySelector("bdi")?.innerText === name);
const started = performance.now();
new MutationObserver((_, observer) => {
  const isOpen = document.querySelector("main h1").textContent.includes(name);
  if (!isOpen || !document.querySelector(".divider.unread")) return;
  observer.disconnect();
  requestAnimationFrame(() => setTimeout(() => done(performance.now() - started)));
}).observe(document, { childList: true, subtree: true });
item.click();
"""


def main(argv: Sequence[str] | None = None) -> None:
    """Open both rooms in turn, and print and save the median times."""
    parser = options.new_parser(__doc__)
    parser.add_argument("--unread", type=int, default=10_000, help="the larger backlog")
    parser.add_argument(
        "--rounds", type=int, default=15, help="the number of page loads"
    )
    args = parser.parse_args(argv)
    options.require_programs(parser, "chromium", "chromedriver")
    backlogs = {"few": FEW, "many": args.unread}
    times: dict[str, list[float]] = {room: [] for room in backlogs}
    with closing(Lab(lambda *_: None)) as lab:
        write_history(lab.home / "alice", 2 * (args.unread + READ), ["#few", "#many"])
        node = lab.start("alice", *WEB_UI_OPTIONS)
        for room, unread in backlogs.items():
            _leave_unread(node, room, unread)
        with open_browsers(node) as (ui,):
            for number in range(args.rounds):
                # Reloading empties the page's cache of conversations.
                ui.driver.execute_script(LEAVE_ROOM_JS)
                ui.open()
                for room in sorted(backlogs, reverse=number % 2 == 1):
                    times[room].append(
                        ui.driver.execute_async_script(OPEN_ROOM_JS, room)
                    )
    rows = [
        [f"{unread:,}", f"{median(times[room]):.0f} ms", f"{min(times[room]):.0f} ms"]
        for room, unread in backlogs.items()
    ]
    table = markdown_table(["Unread messages", "Median", "Fastest"], rows)
    print(table)
    save_results("unread", times, table)


def _leave_unread(node: NodeProcess, room: str, count: int) -> None:
    """Join a room, and dismiss all but its last messages."""
    node.request("join", room=room)
    numbers = [message["n"] for message in node.stream("tail", room=room, since=0)]
    node.request("read", room=room, n=numbers[-count - 1])


if __name__ == "__main__":
    main()
