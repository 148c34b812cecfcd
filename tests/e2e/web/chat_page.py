"""Read and operate the conversation view and the sidebar of the web UI."""

from selenium.webdriver import ActionChains
from selenium.webdriver.common.keys import Keys

from testbed.lab.browser import Browser

MAX_TAB_PRESSES = 80

_FOCUS_MESSAGE = """
    const texts = [...document.querySelectorAll(".message-text")];
    const text = texts.find((element) => element.innerText.includes(arguments[0]));
    text?.closest(".message").focus();
    return Boolean(text);
"""

_CLICK = """
    const [scope, label] = arguments;
    const button = [...document.querySelectorAll(`${scope} button`)].find(
        (each) => each.ariaLabel === label || each.innerText.split("\\n")[0] === label
    );
    button?.focus();
    button?.click();
    return Boolean(button);
"""

_BADGES = """
    return Object.fromEntries(
        [...document.querySelectorAll(".sidebar .badge")].map((badge) => [
            badge.closest(".nav-item").querySelector("bdi").innerText,
            badge.innerText,
        ])
    );
"""

_FOCUSED_LABEL = """
    const element = document.activeElement;
    return element.ariaLabel ?? element.innerText.split("\\n")[0];
"""


def activate(ui: Browser, label: str, scope: str = "body") -> None:
    """
    Wait for a button whose label or first line of text is ``label``, and click it.
    """
    ui.wait_for(
        lambda: ui.driver.execute_script(_CLICK, scope, label), f"the button {label!r}"
    )


def dismiss_toast(ui: Browser) -> None:
    """Dismiss the toast, unless it has already expired."""
    ui.driver.execute_script(_CLICK, ".toast", "Dismiss")
    ui.wait_for(lambda: not ui.texts(".toast"), "the toast is gone")


def open_conversation(ui: Browser, name: str) -> None:
    """Select a conversation in the sidebar, by its name without ``#`` or ``@``."""
    activate(ui, name, ".sidebar-lists")
    ui.wait_for_text(name, "main h1")


def message_action(ui: Browser, words: str, button: str, item: str = "") -> None:
    """Select the first message with the given words, and use its toolbar and menu."""
    ui.wait_for(lambda: ui.driver.execute_script(_FOCUS_MESSAGE, words), repr(words))
    activate(ui, button, ".message:focus-within")
    if item:
        activate(ui, item, "[role=menu]")


def badges(ui: Browser) -> dict[str, str]:
    """Return the sidebar's badges by the name of their conversation."""
    return dict(ui.driver.execute_script(_BADGES))


def draft(ui: Browser) -> str:
    """Return the text in the composer."""
    return str(ui.composer.get_property("value"))


def fill(ui: Browser, text: str) -> None:
    """Replace the text in the composer, as pasting over a selection does."""
    script = """
        const box = document.querySelector(".composer textarea");
        box.focus();
        box.value = arguments[0];
        box.dispatchEvent(new Event("input"));
    """
    ui.driver.execute_script(script, text)


def keys(ui: Browser, *text: str, holding: str | None = None) -> None:
    """Send key presses to whichever element has the focus, as a real keyboard does."""
    actions = ActionChains(ui.driver, duration=0)
    if holding:
        actions.key_down(holding)
    actions.send_keys(*text)
    if holding:
        actions.key_up(holding)
    actions.perform()


def focused_label(ui: Browser) -> str:
    """Return the label, or else the first line of text, of the focused element."""
    return str(ui.driver.execute_script(_FOCUSED_LABEL))


def tab_to(ui: Browser, label: str, *, backward: bool = False) -> None:
    """Press Tab until the element with this label has the focus."""
    for _ in range(MAX_TAB_PRESSES):
        if focused_label(ui) == label:
            return
        keys(ui, Keys.TAB, holding=Keys.SHIFT if backward else None)
    raise AssertionError(f"{label!r} cannot be reached with Tab")


def wait_for_messages(ui: Browser, *texts: str) -> None:
    """Wait until the open conversation shows exactly these messages."""
    ui.wait_for(lambda: ui.messages == list(texts), f"the messages {texts}")
