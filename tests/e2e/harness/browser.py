"""
People who use the page of a node, each in a browser of their own.

It is Debian's chromium, without a window, driven by selenium. A node in a namespace has
its browser there, too, for the page is open to its own machine alone.
"""

import shutil
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest
from selenium import webdriver
from selenium.common.exceptions import WebDriverException
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webelement import WebElement

from tests.e2e.harness.node import NodeProcess

DRIVER = shutil.which("chromedriver")
CHROMIUM = shutil.which("chromium")

WEB_UI_OPTIONS = ("--web", "tcp:0")
"""Options of a node that shows the page."""

CHROMIUM_ARGUMENTS = (
    "--headless=new",
    "--no-sandbox",  # root has none
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--remote-debugging-pipe",  # a port would be in another namespace
    "--window-size=1280,800",
)


class Browser:
    """Somebody who looks at the page of *node*; *arguments*: more for chromium."""

    def __init__(self, node: NodeProcess, arguments: Iterable[str] = ()) -> None:
        assert CHROMIUM and DRIVER
        self.node = node
        self.home = node.lab.home / f"browser-{node.name}"
        self.home.mkdir()
        start = self.home / "chromium"
        inside = " ".join(node.lab.command_prefix(node.name))
        start.write_text(f'#!/bin/sh\nexec {inside} {CHROMIUM} "$@"\n', "ascii")
        start.chmod(0o700)
        options = webdriver.ChromeOptions()
        options.binary_location = str(start)
        profile = f"--user-data-dir={self.home}/profile"
        for argument in (*CHROMIUM_ARGUMENTS, profile, *arguments):
            options.add_argument(argument)
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        self.driver = webdriver.Chrome(options, Service(DRIVER))

    def open(self) -> None:
        """Go to the page, as it says where it is."""
        (status,) = self.node.run_json("status")
        self.driver.get(status["frontends"]["web"])
        self.wait_for(
            lambda: self.messages is not None and self.composer, "the page is there"
        )

    def wait_for(self, condition: Callable[[], object], description: str) -> None:
        """Until *condition* is true of the page, which may be drawing it just now."""

        def holds() -> bool:
            try:
                return bool(condition())
            except (WebDriverException, IndexError):
                return False

        self.node.lab.wait_for(holds, f"{self.node.name}'s page: {description}")

    def texts(self, selector: str) -> list[str]:
        """The texts of all that fits *selector*."""
        script = """
            const fitting = document.querySelectorAll(arguments[0]);
            return [...fitting].map((one) => one.innerText);
        """
        found: list[str] = self.driver.execute_script(script, selector)
        return found

    @property
    def composer(self) -> WebElement:
        """Where one writes."""
        return self.driver.find_element(By.CSS_SELECTOR, "textarea")

    @property
    def messages(self) -> list[str]:
        """What was said, from top to bottom."""
        return self.texts(".line .said > p")

    @property
    def status_text(self) -> str:
        """How things are, in the strip on top."""
        return self.texts("header p")[0]

    def click(self, selector: str) -> None:
        """On the first thing that fits."""
        self.driver.find_element(By.CSS_SELECTOR, selector).click()

    def type(self, selector: str, text: str) -> None:
        """Into the first field that fits, as soon as it is there."""
        self.wait_for(lambda: self.texts(selector), f"{selector} is there")
        self.driver.find_element(By.CSS_SELECTOR, selector).send_keys(text)

    def say(self, text: str) -> None:
        """Type *text* and Enter."""
        self.composer.send_keys(text, Keys.ENTER)

    def press(self, *keys: str) -> None:
        """*keys*, wherever the focus is."""
        self.driver.switch_to.active_element.send_keys(*keys)

    def resize(self, width: int, height: int) -> None:
        """Have a window of so many pixels."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1}
        self.driver.execute_cdp_cmd(
            "Emulation.setDeviceMetricsOverride", {**size, "mobile": False}
        )
        run = self.driver.execute_script
        self.wait_for(lambda: run("return innerWidth") == width, f"{width} pixels wide")

    def console_errors(self) -> list[str]:
        """What the browser complains of, but for connections that a test has cut."""
        log: list[dict[str, str]] = self.driver.get_log("browser")  # type: ignore[no-untyped-call]
        told = [entry["message"] for entry in log]
        return [one for one in told if "WebSocket connection to" not in one]


def wait_for_all_browsers(
    pages: Iterable[Browser], condition: Callable[[Browser], object], what: str
) -> None:
    """Until *condition* has been true of each of *pages*."""
    for page in pages:
        page.wait_for(partial(condition, page), what)


@contextmanager
def open_browsers(
    *nodes: NodeProcess, arguments: Iterable[str] = ()
) -> Iterator[list[Browser]]:
    """A browser for each of *nodes*, with its page open; they are closed again."""
    if CHROMIUM is None or DRIVER is None:
        pytest.skip("not installed: chromium, chromium-driver")
    with ExitStack() as opened:
        each = []
        for node in nodes:
            browser = Browser(node, arguments)
            opened.callback(browser.driver.quit)
            browser.open()
            each.append(browser)
        yield each
