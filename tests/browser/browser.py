"""Debian's Chromium, without a window."""

from __future__ import annotations

import shutil
from contextlib import suppress
from importlib.resources import files
from pathlib import Path
from typing import Any

REDRAWS_MAX = 5
REBOUND = "rebound.example.com"
"""The browser takes this name for 127.0.0.1, as after DNS rebinding."""
TAB, ENTER, ESCAPE = "\ue004", "\ue007", "\ue00c"
"""Keys, as WebDriver names them."""


class Browser:
    """A browser with one tab, which keeps what pages say in their console."""

    def __init__(self) -> None:
        """Start it."""
        # Imported here because only the tests that start a browser need it.
        from selenium import webdriver

        options = webdriver.ChromeOptions()
        for switch in (
            "headless=new",
            "no-sandbox",  # Root has none.
            "disable-dev-shm-usage",
            "no-proxy-server",
            "hide-scrollbars",
            f"host-resolver-rules=MAP {REBOUND} 127.0.0.1",
        ):
            options.add_argument(f"--{switch}")
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        # Named, so that selenium does not look for them in the net.
        options.binary_location = shutil.which("chromium") or "chromium"
        driver = shutil.which("chromedriver") or "chromedriver"
        self._driver = webdriver.Chrome(options, webdriver.ChromeService(driver))

    def quit(self) -> None:
        """End it."""
        self._driver.quit()

    def open(self, url: str) -> None:
        """Open a page, and wait until it has loaded."""
        self._driver.get(url)

    def run_first(self, script: str) -> None:
        """Run a script before those of each page that is opened from now on."""
        command = "Page.addScriptToEvaluateOnNewDocument"
        self._driver.execute_cdp_cmd(command, {"source": script})

    def emulate(self, *, width: int, height: int = 900, is_dark: bool = False) -> None:
        """Set the size of the window, and the theme."""
        size = {"width": width, "height": height}
        self._driver.execute_cdp_cmd(
            "Emulation.setDeviceMetricsOverride",
            {**size, "deviceScaleFactor": 1, "mobile": False},
        )
        theme = "dark" if is_dark else "light"
        features = [{"name": "prefers-color-scheme", "value": theme}]
        self._driver.execute_cdp_cmd(
            "Emulation.setEmulatedMedia", {"features": features}
        )

    def find(self, selector: str) -> Any:
        """Find an element."""
        return self._driver.find_element("css selector", selector)

    def has(self, selector: str) -> bool:
        """Whether the page has such an element now."""
        return bool(self._driver.find_elements("css selector", selector))

    def text(self, selector: str) -> str:
        """Return all text in an element, also of a picture."""
        script = "return document.querySelector(arguments[0]).textContent"
        return str(self._driver.execute_script(script, selector))

    def run(self, script: str, *arguments: object) -> Any:
        """Let the page run a script; return its result."""
        return self._driver.execute_script(script, *arguments)

    def name_of(self, selector: str) -> str:
        """Return what a screen reader calls an element."""
        return str(self.find(selector).accessible_name)

    def click(self, name: str) -> None:
        """Click the button or link that has this text, which has no quotes."""
        has_text = f'[normalize-space()="{name}" or *="{name}"]'
        path = f"//*[self::button or self::a]{has_text}"
        self._click("xpath", path)

    def click_node(self, number: int) -> None:
        """Click a node in the drawing."""
        path = f"//*[@id='nodes']//a[starts-with(normalize-space(), '{number}')]"
        self._click("xpath", path)

    def click_first(self, selector: str) -> None:
        """Click the first element that matches."""
        self._click("css selector", selector)

    def _click(self, by: str, what: str) -> None:
        """Find an element and click it; again if the page has redrawn it in between."""
        from selenium.common import StaleElementReferenceException

        for _ in range(REDRAWS_MAX):
            with suppress(StaleElementReferenceException):
                self._driver.find_element(by, what).click()
                return
        raise AssertionError(f"the page redraws {what} all the time")

    def fill(self, selector: str, text: str) -> None:
        """Replace the text of a field by typing."""
        field = self.find(selector)
        field.clear()
        field.send_keys(text)

    def press(self, *keys: str) -> None:
        """Type keys, each into the element that has the focus then."""
        for key in keys:
            self._driver.switch_to.active_element.send_keys(key)

    def save_downloads(self, directory: Path) -> None:
        """Let the browser save downloads in a directory."""
        where = {"behavior": "allow", "downloadPath": str(directory.resolve())}
        self._driver.execute_cdp_cmd("Browser.setDownloadBehavior", where)

    def accept(self) -> None:
        """Say yes to the question that the page asks."""
        self._driver.switch_to.alert.accept()

    def draw(self, *, width: int, is_dark: bool, last: str = "main") -> bytes:
        """Return a picture of the page down to the element ``last``, as PNG."""
        self.emulate(width=width, is_dark=is_dark)
        script = """return Math.ceil(scrollY + 8 +
            document.querySelector(arguments[0]).getBoundingClientRect().bottom)"""
        height = self.run(script, last)
        self.emulate(width=width, height=height, is_dark=is_dark)
        picture: bytes = self._driver.get_screenshot_as_png()
        return picture

    def faults(self) -> list[str]:
        """Return what the page has said in its console since the last call."""
        return [entry["message"] for entry in self._driver.get_log("browser")]

    def barriers(self) -> list[str]:
        """Return what an accessibility check finds, one line each."""
        axe = files("axe_core_python").joinpath("axe.min.js").read_text("utf-8")
        self._driver.execute_script(axe)
        report = self._driver.execute_async_script("axe.run().then(arguments[0])")
        return [
            f"{found['impact']}: {found['id']}: {node['html']}"
            for found in report["violations"]
            for node in found["nodes"]
        ]
