"""Attach files in the web UI, and wait for their images."""

from selenium.webdriver.common.by import By

from testbed.lab.browser import Browser

SHOWN_IMAGES = """
    return [...document.querySelectorAll(`${arguments[0]} img:not(.unchecked)`)].map(
        (image) => [image.naturalWidth, image.naturalHeight]
    );
"""


def choose(ui: Browser, name: str, content: bytes) -> None:
    """Attach a file as the browser's file chooser does."""
    path = ui.home / name
    path.write_bytes(content)
    ui.driver.find_element(By.CSS_SELECTOR, "input[type=file]").send_keys(str(path))
    ui.wait_for_text(path.stem, ".attached-files")


def wait_for_images(ui: Browser, scope: str, *sizes: list[int]) -> None:
    ui.wait_for(
        lambda: ui.driver.execute_script(SHOWN_IMAGES, scope) == list(sizes),
        f"{scope} shows images of the sizes {sizes}",
    )
