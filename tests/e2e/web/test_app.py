"""The web UI as an installed app, with its service worker, in Chromium."""

import shutil
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from selenium.webdriver.common.keys import Keys

import gossipchat
from testbed.lab import Lab
from testbed.lab.browser import WEB_UI_OPTIONS, Browser, open_browsers, sign_in_link
from tests.e2e.web.chat_page import activate, draft, fill, keys

pytestmark = pytest.mark.processes

CACHED_URLS = """
    const urls = async (name) => {
        const requests = await (await caches.open(name)).keys();
        return requests.map((request) => request.url);
    };
    return caches.keys().then((names) => Promise.all(names.map(urls)));
"""


def cached_urls(ui: Browser) -> list[list[str]]:
    """Return the URLs in each of the browser's caches."""
    return list(ui.driver.execute_script(CACHED_URLS))


def test_app_is_installable_opens_without_its_node_and_follows_an_upgrade(
    lab: Lab,
) -> None:
    anna = lab.start("anna", *WEB_UI_OPTIONS)
    anna.say("this must not be cached")
    url, _, code = sign_in_link(anna).partition("#")
    anna.options = (*anna.options, "--web", f"tcp:{url.split(':')[2].rstrip('/')}")
    with open_browsers(anna, sign_in=False) as (ui,):
        ui.allow_service_worker()
        ui.driver.get(url)
        ui.type("input", code[:-1] + Keys.ENTER)
        ui.wait_for_text("mistyped")
        ui.assert_accessible_in_all_layouts()
        ui.type("input", f" {url}#{code} " + Keys.ENTER)
        ui.wait_until_loaded()

        is_controlled = "return navigator.serviceWorker.controller !== null"
        ui.wait_for(lambda: ui.driver.execute_script(is_controlled), "the worker runs")
        errors = ui.driver.execute_cdp_cmd("Page.getInstallabilityErrors", {})
        assert errors == {"installabilityErrors": []}
        (cached,) = cached_urls(ui)
        assert [each for each in cached if "/static/" not in each] == [url]

        activate(ui, "Profile menu")
        activate(ui, "Preferences")
        activate(ui, "Send a test notification")
        ui.wait_for_text("notifications", "dialog [role=alert]")
        activate(ui, "Close", "dialog")

        fill(ui, "half a thought")
        anna.stop()
        ui.wait_for_text("Reconnecting")
        ui.driver.execute_cdp_cmd("Network.clearBrowserCache", {})
        ui.driver.get(url)
        ui.wait_for_text("half a thought", ".unreachable-page")
        ui.wait_for_text(f"gossipchat web --data {anna.data_dir}", ".unreachable-page")
        assert "must not be cached" not in ui.texts("body")[0]
        ui.assert_accessible_in_all_layouts()

        upgraded = lab.home / "upgraded" / "gossipchat"
        shutil.copytree(Path(gossipchat.__file__).parent, upgraded)
        with (upgraded / "server/web/static/main.js").open("a") as script:
            script.write("window.isUpgraded = true;\n")
        lab.command_prefixes["anna"] = ("env", f"PYTHONPATH={upgraded.parent}")
        anna.restart()
        is_upgraded = "return window.isUpgraded"
        ui.wait_for(lambda: ui.driver.execute_script(is_upgraded), "the new version")
        ui.wait_for(lambda: draft(ui) == "half a thought", "the draft is back")
        # The page can come from the node before the new worker has taken over.
        ui.wait_for(
            lambda: [set(each) & set(cached) for each in cached_urls(ui)] == [{url}],
            "the cache is replaced",
        )


def test_sign_in_page_shows_the_messages_that_a_replaced_node_never_received(
    lab: Lab,
) -> None:
    original = lab.start("original", *WEB_UI_OPTIONS)
    with open_browsers(original) as (ui,):
        same_port = ("--web", f"tcp:{urlsplit(ui.url).port}")
        original.stop()
        ui.wait_for_text("Reconnecting")
        keys(ui, "written during the outage", Keys.ENTER, "half a thought")

        lab.start("replacement", *WEB_UI_OPTIONS, *same_port)

        ui.wait_for_text("Sign in to gossipchat")
        assert ui.texts(".text-list p") == ["written during the outage"]
        ui.assert_accessible_in_all_layouts()
