"""Operate the web UI's controls by their labels, as a person would."""

from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webelement import WebElement

from testbed.lab.browser import Browser

MAX_TAB_STOPS = 80

FIND_CONTROL = """
    const label = arguments[0];
    const layers = [
        document,
        ...document.querySelectorAll("dialog[open]"),
        ...document.querySelectorAll("[role=menu]"),
    ];
    const names = (control) => [
        control.ariaLabel,
        control.labels[0]?.innerText.split("\\n")[0],
        control.innerText.split("\\n")[0],
    ];
    return [...layers.at(-1).querySelectorAll("button, input, textarea")].find(
        (control) =>
            control.checkVisibility() &&
            names(control).some((name) => name?.trim() === label),
    );
"""


def control(ui: Browser, label: str) -> WebElement:
    """Wait for a button or a field in the topmost menu or dialog, or on the page."""
    found: list[WebElement] = []

    def find() -> bool:
        found[:] = [ui.driver.execute_script(FIND_CONTROL, label)]
        return found[0] is not None

    ui.wait_for(find, f"{label!r} is shown")
    return found[0]


def has_control(ui: Browser, label: str) -> bool:
    """Return whether a button or field with this label is present, without waiting."""
    return ui.driver.execute_script(FIND_CONTROL, label) is not None


def click(ui: Browser, *labels: str) -> None:
    """Click several controls in turn."""
    for label in labels:

        def attempt(label: str = label) -> bool:
            element = ui.driver.execute_script(FIND_CONTROL, label)
            if element is not None:
                element.click()
            return element is not None

        ui.wait_for(attempt, f"{label!r} can be clicked")


def focus(ui: Browser, label: str) -> None:
    """Move the focus to a control with the keyboard alone."""
    target = control(ui, label)
    is_in_menu = target.get_attribute("role") == "menuitem"
    for _ in range(MAX_TAB_STOPS):
        if ui.driver.switch_to.active_element == target:
            return
        ui.press(Keys.DOWN if is_in_menu else Keys.TAB)
    raise AssertionError(f"{label!r} cannot be reached with the keyboard")


def activate(ui: Browser, *labels: str) -> None:
    """Press several controls in turn, with the keyboard alone."""
    for label in labels:
        focus(ui, label)
        ui.press(Keys.SPACE)


def fill(ui: Browser, label: str, text: str) -> None:
    """
    Replace a field's text with an input method, and check that nothing was submitted.

    Tests enter all text this way, so that every field is known to work with one.
    """
    field = control(ui, label)
    field.send_keys(Keys.CONTROL, "a")
    ui.compose(text)
    assert ui.driver.switch_to.active_element == field
    assert field.get_property("value") == text


def close_dialogs(ui: Browser) -> None:
    """Close the open dialogs, from the top down."""

    def close_topmost() -> bool:
        # Counting would not do, because a dialog may be about to close by itself.
        if ui.texts("dialog") and (
            button := ui.driver.execute_script(FIND_CONTROL, "Close")
        ):
            button.click()
        return not ui.texts("dialog")

    ui.wait_for(close_topmost, "the dialogs are closed")


def text_of(ui: Browser, selector: str) -> str:
    """Wait for an element that matches a CSS selector, and return its text."""
    ui.wait_for(lambda: ui.texts(selector)[0], f"{selector} has text")
    return ui.texts(selector)[0]
