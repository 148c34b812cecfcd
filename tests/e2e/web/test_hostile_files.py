"""Open other people's malicious attachments in Chromium."""

from io import BytesIO
from urllib.parse import urljoin

import pytest
from PIL import Image

from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS, open_browsers
from testbed.lab.irc import connect_as_owner

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("browser")]

ATTACK = "localStorage.setItem('injected', 'yes')"

HOSTILE_FILES = {
    "drawing.svg": f'<svg xmlns="http://www.w3.org/2000/svg" onload="{ATTACK}"/>',
    "page.html": f"<!doctype html><script>{ATTACK}</script>",
    "page.png": f"<!doctype html><script>{ATTACK}</script>",
    "script.png": ATTACK,
    # This is valid JavaScript, and is served inline because it starts like a GIF.
    "polyglot.gif": f"GIF89a/*\1\0*/=1;{ATTACK}//<script>{ATTACK}</script>",
}

FIND_MAIN_SCRIPT = """return document.querySelector("[src$='/main.js']").src"""

LOAD_AS_MODULE = """
    const [url, done] = arguments;
    import(url).then(() => done("ran"), () => done("blocked"));
"""

LOAD_AS_SCRIPT = """
    const [url, done] = arguments;
    const script = document.createElement("script");
    script.onload = () => done("ran");
    script.onerror = () => done("blocked");
    script.src = url;
    document.head.append(script);
"""


@pytest.mark.promise("files")
def test_svg_html_and_script_attachments_never_execute_however_they_are_opened(
    lab: Lab,
) -> None:
    """
    Each file is opened in a tab, and loaded as a script from the web UI's own origin.

    The web UI's policy is switched off for that, so that only the attachment's own
    headers are tested.
    """
    anna = lab.start("anna", "--nick", "anna", "--irc", "tcp:0", *WEB_UI_OPTIONS)
    evil = lab.start("evil", "--nick", "evil", seeds=[anna])
    irc = connect_as_owner(anna)
    irc.send("JOIN #lobby")
    photo = BytesIO()
    Image.new("RGB", (7, 5)).save(photo, "PNG")
    contents = {name: text.encode() for name, text in HOSTILE_FILES.items()}
    for name, content in (contents | {"photo.html": photo.getvalue()}).items():
        (lab.home / name).write_bytes(content)
        result = evil.run_in_process(
            "upload", "lobby", str(lab.home / name), "--original"
        )
        assert result.returncode == 0, result
    irc.wait_for("[file] photo.html")
    links = [line.split()[-1] for line in irc.received if "[file]" in line]
    urls = {link.rpartition("/")[2]: link for link in links}
    irc.close()

    with open_browsers(anna, sign_in=False) as (ui,):
        driver = ui.driver
        driver.get(ui.url)
        main_script = driver.execute_script(FIND_MAIN_SCRIPT)
        downloads = ui.home / "downloads"
        behavior = {"behavior": "allow", "downloadPath": str(downloads)}
        driver.execute_cdp_cmd("Browser.setDownloadBehavior", behavior)
        for name in HOSTILE_FILES:
            driver.get(urls[name])
        for name in HOSTILE_FILES.keys() - {"polyglot.gif"}:
            ui.wait_for((downloads / name).exists, f"{name} is downloaded")

        driver.get(urls["photo.html"])
        assert driver.execute_script("return document.images[0].naturalWidth") == 7
        assert driver.execute_script("return window.origin") == "null"

        driver.execute_cdp_cmd("Page.setBypassCSP", {"enabled": True})
        driver.get(f"{ui.url}missing")
        control = urljoin(main_script, "vendor/emoji.js")
        assert driver.execute_async_script(LOAD_AS_MODULE, control) == "ran"
        for name in HOSTILE_FILES:
            for loader in (LOAD_AS_MODULE, LOAD_AS_SCRIPT):
                assert driver.execute_async_script(loader, urls[name]) == "blocked"
        assert driver.execute_script("return localStorage.getItem('injected')") is None
