"""
Drive a node's web UI in headless Chromium, using Selenium.

By default the web UI accepts only local connections, so the browser for a node in a
network namespace runs in that namespace too.
"""

import os
import shlex
import shutil
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from unittest import SkipTest
from urllib.parse import urlsplit

from selenium import webdriver
from selenium.common.exceptions import WebDriverException
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webelement import WebElement

from gossipchat.api import schema
from testbed.lab.node import NodeProcess

DRIVER = shutil.which("chromedriver")
CHROMIUM = shutil.which("chromium")

AXE_CORE = Path(__file__).parents[2] / "node_modules" / "axe-core" / "axe.min.js"

DESKTOP = (1280, 800)
PHONE = (390, 844)

WEB_UI_OPTIONS = ("--web", "tcp:0")
"""Node options that serve the web UI on a free port."""

CHROMIUM_ARGUMENTS = (
    "--headless=new",
    "--no-sandbox",  # Chromium's sandbox does not support running as root.
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--remote-debugging-pipe",  # A TCP port could be in another network namespace.
    "--window-size=1280,800",
    "--ignore-certificate-errors",  # The web UI's certificate is self-signed.
    "--force-prefers-reduced-motion",  # Contrast cannot be measured during a fade.
    # Without the next options, half of the time that Chromium takes to start goes into
    # its own toolbar and into services that no page uses.
    "--disable-features=InitialWebUI,WebUIReloadButton,WebUIOmniboxPopup,"
    "WebUIOmniboxAimPopup,WebUIOmniboxFullPopup,PreloadTopChromeWebUI,"
    "SpareRendererForSitePerProcess,OptimizationHints,Translate,"
    "AutofillServerCommunication,BackForwardCache",
    "--disable-component-extensions-with-background-pages",
    "--disable-component-update",
    "--disable-extensions",
    "--disable-field-trial-config",
    "--disable-software-rasterizer",
    # Pages live for seconds, which repays neither a process for each page and service,
    # nor the optimizing compiler. This saves another fifth of the CPU time.
    "--disable-site-isolation-trials",
    "--process-per-site",
    "--in-process-gpu",
    "--enable-features=NetworkServiceInProcess2",
    "--js-flags=--max-opt=1",
)

SKIP_WELCOME = """
    document.querySelector(".skip-welcome")?.click();
    if (!document.querySelector(".app .profile-card")) return false;
    const main = document.querySelector("[src$='/main.js']").src;
    return import(new URL("lazy.js", main)).then(({ parts }) => parts.peek() !== null);
"""

SCRIPT_TIMEOUT = 120
"""Seconds for which a script, such as axe-core, may run on a busy host."""

DISABLE_SERVICE_WORKERS = "delete Navigator.prototype.serviceWorker"

COLOR_RULES = ("color-contrast", "link-in-text-block")
"""The rules of axe-core whose results depend on the theme."""

RUN_AXE = """
    const [rules, done] = arguments;
    const describe = ({ id, nodes }) =>
        nodes.map((node) => `${id} at ${node.target}: ${node.failureSummary}`);
    axe.run({ resultTypes: ["violations"], runOnly: rules ?? undefined }).then(
        ({ violations }) => done(violations.flatMap(describe)),
        (error) => done([String(error)]),
    );
"""


class Browser:
    """
    A browser with its own profile, for using one node's web UI.

    Args:
        node: The node that serves the web UI.
        arguments: Extra command-line arguments for Chromium.
    """

    def __init__(self, node: NodeProcess, arguments: Iterable[str] = ()) -> None:
        assert CHROMIUM and DRIVER
        self.node = node
        self._is_phone = False
        self.home = Path(mkdtemp(prefix=f"browser-{node.name}-", dir=node.lab.home))

        # The wrapper script starts Chromium in the node's network namespace.
        wrapper = self.home / "chromium"
        prefix = shlex.join(node.lab.command_prefix(node.name))
        wrapper.write_text(f'#!/bin/sh\nexec {prefix} {CHROMIUM} "$@"\n', "ascii")
        wrapper.chmod(0o700)

        options = webdriver.ChromeOptions()
        options.binary_location = str(wrapper)
        profile = f"--user-data-dir={self.home}/profile"
        for argument in (*CHROMIUM_ARGUMENTS, profile, *arguments):
            options.add_argument(argument)
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        # Linux divides the CPUs among sessions. Each node has one, so a browser that
        # shared the session of all the test workers would be starved.
        service = Service(DRIVER, popen_kw={"start_new_session": True})
        self.driver = webdriver.Chrome(options, service)
        self.driver.set_script_timeout(SCRIPT_TIMEOUT)
        # A page that is loaded again does not get the focus until it is clicked.
        focus = {"enabled": True}
        self.driver.execute_cdp_cmd("Emulation.setFocusEmulationEnabled", focus)
        # Otherwise, the offer of notifications would cover the less important banners.
        denial = {"permission": {"name": "notifications"}, "setting": "denied"}
        self.driver.execute_cdp_cmd("Browser.setPermission", denial)
        # Each node is a new origin, for which a worker would fetch all files again.
        self._worker_blocker = self.driver.execute_cdp_cmd(
            "Page.addScriptToEvaluateOnNewDocument", {"source": DISABLE_SERVICE_WORKERS}
        )

    def allow_service_worker(self) -> None:
        """Let the pages that are opened from now on register the service worker."""
        self.driver.execute_cdp_cmd(
            "Page.removeScriptToEvaluateOnNewDocument", self._worker_blocker
        )

    def open(self) -> None:
        """Open the web UI without a sign-in link, reusing the browser's session."""
        self.driver.get(self.url)
        self.wait_until_loaded()

    def sign_in(
        self,
        node: NodeProcess | None = None,
        account: str | None = None,
        *,
        wait: bool = True,
    ) -> None:
        """
        Open a sign-in link, as ``gossipchat web`` does.

        Args:
            node: The node to use from now on. Starting Chromium is slow, so tests share
                a browser. The node must be in the browser's network namespace.
            account: The account to sign in to, instead of the node's owner.
            wait: Whether to wait for the chat.
        """
        self.node = node or self.node
        secret = urlsplit(sign_in_link(self.node, account)).fragment
        self.driver.get("about:blank")
        self.driver.get(f"{self.url}#{secret}")
        if wait:
            self.wait_until_loaded()

    def wait_until_loaded(self) -> None:
        """
        Wait for the chat view, skipping the welcome page that a lone node shows.

        This includes the parts that load in the background. Until then, a dialog would
        open too late for the keys that a test sends to it.
        """
        self.wait_for(lambda: self.driver.execute_script(SKIP_WELCOME), "the chat")

    @property
    def url(self) -> str:
        """The address of the web UI on the node's own host."""
        with self.node.connect() as client:
            return client.typed.request(schema.StatusRequest()).frontends["web"]

    def wait_for(self, condition: Callable[[], object], description: str) -> None:
        """Wait for a condition, retrying if an element has not been rendered yet."""

        def is_met() -> bool:
            try:
                return bool(condition())
            except (WebDriverException, IndexError):
                return False

        self.node.lab.wait_for(is_met, f"{self.node.name}'s browser: {description}")

    def texts(self, selector: str) -> list[str]:
        """Return the text of every element that matches a CSS selector."""
        script = """
            const elements = document.querySelectorAll(arguments[0]);
            return [...elements].map((element) => element.innerText);
        """
        texts: list[str] = self.driver.execute_script(script, selector)
        return texts

    @property
    def composer(self) -> WebElement:
        """The text box for writing messages."""
        return self.driver.find_element(By.CSS_SELECTOR, "textarea")

    @property
    def messages(self) -> list[str]:
        """The text of each message in the open conversation, from top to bottom."""
        return self.texts(".message .message-text")

    def click(self, selector: str) -> None:
        """Wait for the first element that matches a CSS selector, and click it."""
        self._click(By.CSS_SELECTOR, selector)

    def click_button(self, label: str) -> None:
        """Wait for the first button with this text, and click it."""
        self._click(By.XPATH, f"//button[normalize-space()='{label}']")

    def _click(self, by: str, locator: str) -> None:
        def click() -> bool:
            self.driver.find_element(by, locator).click()
            return True

        self.wait_for(click, f"{locator} can be clicked")

    def wait_for_text(self, words: str, selector: str = "body") -> None:
        """
        Wait until an element that matches a CSS selector contains the given words.
        """
        self.wait_for(
            lambda: any(words in text for text in self.texts(selector)),
            f"{selector} shows {words!r}",
        )

    def type(self, selector: str, text: str) -> None:
        """Wait for an element that matches a CSS selector, and type into it."""
        self.wait_for(lambda: self.texts(selector), f"{selector} is rendered")
        self.driver.find_element(By.CSS_SELECTOR, selector).send_keys(text)

    def say(self, text: str) -> None:
        """Type a message or slash command into the composer, and send it."""
        if self._is_phone:
            self.composer.send_keys(text)
            self.click(".send")
        else:
            self.composer.send_keys(text, Keys.ENTER)

    def press(self, *keys: str) -> None:
        """Send key presses to the focused element."""
        self.driver.switch_to.active_element.send_keys(*keys)

    def compose(self, text: str) -> None:
        """
        Type into the focused field with an input method, and confirm with Enter.

        That Enter only ends the composition, so it must not submit anything.
        """
        devtools = self.driver.execute_cdp_cmd
        caret = {"selectionStart": len(text), "selectionEnd": len(text)}
        devtools("Input.imeSetComposition", {"text": text, **caret})
        enter = {"key": "Enter", "code": "Enter", "windowsVirtualKeyCode": 229}
        devtools("Input.dispatchKeyEvent", {"type": "rawKeyDown", **enter})
        devtools("Input.insertText", {"text": text})

    def set_theme(self, theme: str) -> None:
        """Make the system prefer the ``light`` or the ``dark`` color scheme."""
        color_scheme = {"name": "prefers-color-scheme", "value": theme}
        self.driver.execute_cdp_cmd(
            "Emulation.setEmulatedMedia", {"features": [color_scheme]}
        )

    def emulate_phone(self) -> None:
        """Use a phone's screen size and touch input."""
        self._is_phone = True
        self.resize(*PHONE)
        self.driver.execute_cdp_cmd(
            "Emulation.setTouchEmulationEnabled", {"enabled": True}
        )

    def emulate_desktop(self) -> None:
        """Restore the desktop screen size and input after emulating a phone."""
        self._is_phone = False
        self.resize(*DESKTOP)
        self.driver.execute_cdp_cmd(
            "Emulation.setTouchEmulationEnabled", {"enabled": False}
        )

    def assert_accessible(self, rules: Sequence[str] | None = None) -> None:
        """Assert that axe-core finds no violations of the rules (by default, all)."""
        if not AXE_CORE.exists() and not os.environ.get("CI"):
            warnings.warn("accessibility not checked: run `npm ci`", stacklevel=1)
            return
        if not self.driver.execute_script("return 'axe' in window"):
            self.driver.execute_script(AXE_CORE.read_text("utf-8"))
        violations = self.driver.execute_async_script(RUN_AXE, rules)
        assert not violations, "\n".join(violations)

    def assert_accessible_in_all_layouts(self) -> None:
        """
        Run axe-core in the dark, phone and light layouts, and stay in the light one.
        """
        self.set_theme("dark")
        self.assert_accessible(COLOR_RULES)
        self.set_theme("light")
        self.emulate_phone()
        self.assert_accessible()
        assert (
            self.driver.execute_script("return document.body.scrollWidth") <= PHONE[0]
        )
        self.emulate_desktop()
        self.assert_accessible()

    def resize(self, width: int, height: int) -> None:
        """Set the size of the viewport, in pixels."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1}
        self.driver.execute_cdp_cmd(
            "Emulation.setDeviceMetricsOverride", {**size, "mobile": False}
        )
        self.wait_for(
            lambda: self.driver.execute_script("return innerWidth") == width,
            f"the viewport is {width} pixels wide",
        )

    def console_errors(self) -> list[str]:
        """Return the console log, without the WebSocket errors that tests cause."""
        log: list[dict[str, str]] = self.driver.get_log("browser")  # type: ignore[no-untyped-call]
        errors = [entry["message"] for entry in log]
        return [error for error in errors if "WebSocket connection to" not in error]


def sign_in_link(node: NodeProcess, account: str | None = None) -> str:
    """Create a one-time link for a node's owner or for one of its accounts."""
    with node.connect() as client:
        return client.typed.request(schema.LinkRequest(account=account)).url


def wait_for_all_browsers(
    browsers: Iterable[Browser],
    condition: Callable[[Browser], object],
    description: str,
) -> None:
    """Wait for a condition in each browser in turn."""
    for browser in browsers:
        browser.wait_for(partial(condition, browser), description)


@contextmanager
def open_browsers(
    *nodes: NodeProcess, arguments: Iterable[str] = (), sign_in: bool = True
) -> Iterator[list[Browser]]:
    """Open each node's web UI in its own browser, and close the browsers on exit."""
    if CHROMIUM is None or DRIVER is None:
        raise SkipTest("not installed: chromium, chromium-driver")
    with ExitStack() as cleanup:
        browsers = []
        for node in nodes:
            browser = Browser(node, arguments)
            cleanup.callback(browser.driver.quit)
            if sign_in:
                browser.sign_in()
            browsers.append(browser)
        yield browsers
