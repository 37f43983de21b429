"""The page of a cluster, used as people do: by mouse, by keyboard, on a phone, in the dark."""

import argparse
import filecmp
import importlib.metadata
import json
import os
import pathlib
import re
import subprocess
import tempfile
import unittest

from cluster import Cluster
from selenium import webdriver
from selenium.common.exceptions import TimeoutException
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.ui import WebDriverWait

DEADLINE_SECS = 60
FILE_BYTES = 3_000_000
WINDOW = (1180, 900)
PHONE = {"width": 360, "height": 740, "deviceScaleFactor": 1, "mobile": True}

# What is wider than a phone, but for what can be scrolled there.
WIDE = """
    const all = [...document.querySelectorAll("body *")].filter((each) => !each.parentElement.closest(".wide"));
    return all.filter((each) => each.getBoundingClientRect().right > 361).map((each) => each.outerHTML);"""
# A file of that name and text is dropped on the page.
DROP = """
    const files = new DataTransfer();
    files.items.add(new File([arguments[1]], arguments[0]));
    for (const kind of ["dragover", "drop"]) {
      document.querySelector("main").dispatchEvent(
        new DragEvent(kind, { dataTransfer: files, bubbles: true, cancelable: true }));
    }"""
# The next request is held back until `release()`.
HOLD = """
    const real = window.fetch;
    window.fetch = (...request) => new Promise((resolve) => {
      window.fetch = real;
      window.release = () => resolve(real(...request));
    });"""
# The cluster's state has a copy under way from now on: real ones are over before one has looked.
COPY = """
    const real = window.fetch;
    window.fetch = async (...request) => {
      const state = await (await real(...request)).json();
      const [source, target] = state.report.datanodes;
      const copies = [{ source, target, bytes: 67108864, reason: "maintenance" }];
      return new Response(JSON.stringify({ ...state, repair: { ...state.repair, running: 1, copies } }));
    };"""
# Instead of the system's dialog, which cannot be steered, the field for files says that it was asked for.
NO_CHOOSER = """
    document.querySelector("input[type=file]").addEventListener("click", (event) => {
      event.preventDefault();
      event.target.dataset.asked = "yes";
    });"""

options = argparse.ArgumentParser(description=__doc__)
options.add_argument("--binary", type=pathlib.Path, default="target/release/doldam", help="the doldam to test")
options.add_argument("--pictures", type=pathlib.Path, help="folder for pictures of the page")
options.add_argument("--folder", type=pathlib.Path, help="where the cluster keeps its data, if not in a temporary folder")


def start_browser(downloads: pathlib.Path) -> webdriver.Chrome:
    settings = webdriver.ChromeOptions()
    # No sandbox: tests run as root.
    for flag in ("--headless=new", "--no-sandbox", "--disable-dev-shm-usage"):
        settings.add_argument(flag)
    settings.add_experimental_option("prefs", {"download.default_directory": str(downloads)})
    settings.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    return webdriver.Chrome(options=settings, service=webdriver.ChromeService("/usr/bin/chromedriver"))


class Page(unittest.TestCase):
    """Each test begins at the cluster's view of the same cluster; their names are in the order in which they run."""

    @classmethod
    def setUpClass(cls) -> None:
        cls.temporary = tempfile.TemporaryDirectory(prefix="doldam-browser-")
        cls.local = pathlib.Path(cls.temporary.name)
        cls.addClassCleanup(cls.temporary.cleanup)
        cls.cluster = Cluster(arguments.binary.resolve(), arguments.folder or cls.local)
        cls.addClassCleanup(cls.cluster.stop)
        cls.browser = start_browser(cls.local / "downloads")
        cls.addClassCleanup(cls.browser.quit)
        cls.source = cls.local / "report 100%.bin"
        cls.source.write_bytes(os.urandom(FILE_BYTES))

    def setUp(self) -> None:
        self.browser.set_window_size(*WINDOW)
        self.color_scheme("light")
        self.show("/")
        self.see("Datanodes")

    def tearDown(self) -> None:
        """Nothing was forbidden by the page's own policy, and no script failed."""
        messages = [entry["message"] for entry in self.browser.get_log("browser")]
        bad = [message for message in messages if "Uncaught" in message or "Security Policy" in message]
        self.assertEqual(bad, [])

    # What a user does and sees.

    def show(self, place: str) -> None:
        self.browser.get("about:blank")
        self.browser.get(f"{self.cluster.page}#{place}")

    def until(self, what: str, question):
        waited = WebDriverWait(self.browser, DEADLINE_SECS, poll_frequency=0.1, ignored_exceptions=(Exception,))
        return waited.until(question, f"not within {DEADLINE_SECS} s: {what}")

    def text(self) -> str:
        return self.browser.find_element(By.TAG_NAME, "body").text

    def see(self, *texts: str) -> None:
        for text in texts:
            # The page may be reloading, so it is read only within the wait, or after it.
            try:
                self.until(f"{text!r} is shown", lambda _: text in self.text())
            except TimeoutException as timeout:
                self.fail(f"{timeout.msg} in\n{self.text()}")

    def find(self, selector: str, text: str = ""):
        found = self.browser.find_elements(By.CSS_SELECTOR, selector)
        return next((each for each in found if each.is_displayed() and text in each.text), None)

    def element(self, selector: str, text: str = ""):
        """The first visible element that has `text`, when it is there."""
        return self.until(f"{selector} with {text!r} is there", lambda _: self.find(selector, text))

    def gone(self, selector: str, text: str = "") -> None:
        self.until(f"{selector} with {text!r} is gone", lambda _: self.find(selector, text) is None)

    def click(self, selector: str, text: str = "") -> None:
        def attempt(_):
            self.element(selector, text).click()
            return True

        self.until(f"click on {selector} with {text!r}", attempt)

    def press(self, *keys: str) -> None:
        webdriver.ActionChains(self.browser).send_keys(*keys).perform()

    def tab_to(self, text: str) -> None:
        """Presses Tab until what has the focus says `text`, and checks that one can see it there."""
        for _ in range(60):
            self.press(Keys.TAB)
            focused = self.browser.switch_to.active_element
            if text in (focused.text or "", focused.get_attribute("aria-label") or ""):
                self.assertNotEqual(focused.value_of_css_property("outline-style"), "none", f"focus on {text!r}")
                return
        self.fail(f"Tab does not lead to {text!r}")

    def color_scheme(self, scheme: str) -> None:
        feature = {"name": "prefers-color-scheme", "value": scheme}
        self.browser.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": [feature]})

    def check_access(self) -> None:
        """Names, roles, contrast: what axe finds."""
        package = importlib.metadata.distribution("axe-playwright-python")
        self.browser.execute_script(package.locate_file("axe_playwright_python/axe.min.js").read_text())
        run = "const done = arguments[0]; axe.run().then((result) => done(result.violations), (error) => done([`${error}`]));"
        found = self.browser.execute_async_script(run)
        self.assertEqual(found, [], json.dumps(found, indent=1)[:4000])

    def check_phone(self, view: str) -> None:
        """The present view on a phone: nothing is too wide, and axe finds nothing there either."""
        self.browser.set_window_size(500, 800)
        self.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", PHONE)
        with self.subTest(view=view, width=PHONE["width"]):
            self.assertEqual(self.browser.execute_script(WIDE), [])
            self.check_access()
            self.picture(f"phone-{view}")
        self.browser.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})
        self.browser.set_window_size(*WINDOW)

    def picture(self, name: str) -> None:
        if arguments.pictures:
            arguments.pictures.mkdir(parents=True, exist_ok=True)
            self.browser.save_screenshot(str(arguments.pictures / f"{name}.png"))

    # The tests.

    def test_1_a_file_is_uploaded_and_downloaded_again(self) -> None:
        self.see("Healthy", "/r1", "/r2", *self.cluster.datanodes)
        self.click("nav a", "Files")
        self.click("button", "New directory")
        self.element("#question-input")
        self.check_phone("question")
        self.element("#question-input").send_keys("reports & more", Keys.ENTER)
        self.click("a.directory", "reports & more")
        self.see("This directory is empty")
        self.browser.find_element(By.CSS_SELECTOR, "input[type=file]").send_keys(str(self.source))
        self.see("2.9 MiB uploaded")
        self.picture("files")
        self.check_phone("uploads")
        self.click("a.file", self.source.name)
        digest = subprocess.run(["b3sum", "--no-names", self.source], check=True, capture_output=True, text=True).stdout
        self.see(digest.strip(), "Block locations", "/r1 · live", "/r2 · live")
        self.picture("file")
        self.click("a.button", "Download")
        copy = self.local / "downloads" / self.source.name
        self.until("the download is whole", lambda _: copy.exists() and filecmp.cmp(copy, self.source, shallow=False))

    def test_2_dropped_files_are_stored_and_replaced_after_a_question(self) -> None:
        self.show("/files/")
        self.see("reports & more")
        self.browser.execute_script(DROP, "dropped.txt", "first")
        self.element("a.file", "dropped.txt")
        self.browser.execute_script(DROP, "dropped.txt", "second")
        self.click("dialog button", "Replace")
        self.until("the new one is there", lambda _: self.cluster.run("cat", "/dropped.txt") == "second")
        self.browser.execute_script(DROP, "dropped.txt", "third")
        self.click("dialog button", "Cancel")
        self.gone("dialog")
        self.assertEqual(self.cluster.run("cat", "/dropped.txt"), "second")
        self.click(".uploads button", "Close all")
        self.gone(".uploads")

    def test_3_directories_are_made_and_deleted_by_keyboard_alone(self) -> None:
        self.tab_to("Files")
        self.press(Keys.ENTER)
        self.see("New directory")
        self.tab_to("New directory")
        self.press(Keys.ENTER)
        self.element("#question-input")
        self.press("by keyboard", Keys.ENTER)
        self.element("a.directory", "by keyboard")
        self.tab_to("Delete by keyboard")
        self.press(Keys.ENTER)
        self.see("It will be moved to the trash")
        self.press(Keys.ESCAPE)
        self.gone("dialog")
        self.element("a.directory", "by keyboard")
        self.press(Keys.ENTER)
        self.see("It will be moved to the trash")
        self.press(Keys.TAB, Keys.ENTER)
        self.gone("a.directory", "by keyboard")
        # The keyboard goes on where it was, and not at the top of the page.
        focused = self.browser.switch_to.active_element
        self.assertIn("Delete ", focused.get_attribute("aria-label") or focused.tag_name)

    def test_3_files_are_stored_and_fetched_by_keyboard_alone(self) -> None:
        self.show("/files/")
        self.see("reports & more")
        source = self.local / "typed.txt"
        source.write_text("by keyboard")
        self.browser.execute_script(NO_CHOOSER)
        self.tab_to("Upload")
        self.press(Keys.ENTER)
        chooser = self.browser.find_element(By.CSS_SELECTOR, "input[type=file]")
        self.until("files are asked for", lambda _: chooser.get_attribute("data-asked"))
        chooser.send_keys(str(source))
        self.element("a.file", source.name)
        self.tab_to(source.name)
        self.press(Keys.ENTER)
        self.see("Block locations")
        self.tab_to("Download")
        self.press(Keys.ENTER)
        copy = self.local / "downloads" / source.name
        self.until("the download is whole", lambda _: copy.read_text() == "by keyboard")

    def test_4_a_full_directory_goes_to_the_trash_and_from_there_for_good(self) -> None:
        self.cluster.run("mkdir", "-p", "/full/inside")
        self.show("/files/")
        self.click("button[aria-label='Delete full']")
        self.click("dialog button", "Delete")
        self.gone("a.directory", "full")
        self.assertIn("/full", self.cluster.run("trash", "ls"))
        self.click("button[aria-label='Delete .trash']")
        self.see("This cannot be undone")
        self.click("dialog button", "Delete")
        self.gone("a.directory", ".trash")
        self.assertNotIn("/full", self.cluster.run("trash", "ls"))

    def test_5_every_view_suits_a_phone_the_dark_and_everybody(self) -> None:
        for view, place, text in (
            ("cluster", "/", "Journal"),
            ("files", "/files/", "reports & more"),
            ("file", "/files/reports%20%26%20more/report%20100%25.bin", "Block locations"),
        ):
            self.show(place)
            self.see(text)
            for scheme in ("light", "dark"):
                self.color_scheme(scheme)
                with self.subTest(view=view, scheme=scheme):
                    self.check_access()
            self.check_phone(view)

    def test_6_a_killed_datanode_is_seen_and_what_it_held_is_healed(self) -> None:
        for scheme in ("light", "dark"):
            self.color_scheme(scheme)
            self.picture(f"cluster-{scheme}")
        killed = self.cluster.kill_datanode(3)
        self.element(".node.suspect", killed)
        self.element(".node.dead", killed)
        self.see("Degraded", f"dead datanodes: {killed}")
        self.check_access()
        self.picture("healing")
        self.browser.execute_script(COPY)
        self.see("Active transfers")
        self.check_phone("healing")
        self.show("/")
        self.see("All blocks are fully replicated")

    def test_7_a_long_directory_is_gone_through_and_entered_anywhere(self) -> None:
        self.cluster.run("mkdir", "-p", *(f"/long/{number:04}" for number in range(1300)))
        self.show("/files/long/")
        self.see("The first 200 entries")
        for shown in ("400", "600", "800", "1,000"):
            self.click(".more button", "Show more")
            self.see(f"The first {shown} entries")
        self.click(".more button", "Show more")
        self.see("1,000 entries from 0200 on")
        self.assertEqual(len(self.browser.find_elements(By.CSS_SELECTOR, ".files tbody tr")), 1000)
        self.element(".start input").send_keys("125", Keys.ENTER)
        self.see("50 entries from 1250 on")
        self.check_access()
        self.click("button[aria-label='Delete 1250']")
        self.click("dialog button", "Delete")
        self.see("49 entries from 1251 on")
        self.element(".start input").clear()
        self.element(".start input").send_keys("1299", Keys.ENTER)
        self.see("1 entry from 1299 on")

    def test_8_traffic_fill_and_the_journal_are_told_in_figures(self) -> None:
        def shows_traffic(_):
            # Again and again: a rate is that of the last seconds.
            self.cluster.run("put", "--overwrite", str(self.source), "/traffic")
            return re.search(r"\d [KMG]iB/s in, [\d.]+ [KMG]iB/s out", self.text())

        def shows_fill(_):
            node = json.loads(self.cluster.run("--json", "admin", "report"))["datanodes"][0]
            percent = round(100 * node["used"] / (node["used"] + node["available"]))
            return re.search(rf"\d \w+ of [\d.]+ \w+\s+{percent} %", self.find(".node", node["address"]).text)

        self.until("a datanode hands on what it receives", shows_traffic)
        self.until("a datanode is as full as reported", shows_fill)
        journal = r"durable, synced in [\d.]+ ms"
        self.until("the journal syncs records", lambda _: re.search(journal, self.text()))
        self.browser.get(self.cluster.start_web())
        self.until("so it says from elsewhere", lambda _: re.search(journal, self.text()))

    def test_9_uploads_do_not_disturb_what_the_user_does(self) -> None:
        self.show("/files/")
        self.click("button[aria-label='Delete reports & more']")
        self.element("#question-title", "Delete reports & more?")
        self.browser.execute_script(DROP, "dropped.txt", "third")
        self.see("Waiting for confirmation")
        self.assertEqual(self.find("#question-title").text, "Delete reports & more?")
        self.click("dialog button", "Cancel")
        self.element("#question-title", "Replace dropped.txt?")
        self.press(Keys.ENTER)
        self.gone("dialog")
        self.assertEqual(self.cluster.run("cat", "/dropped.txt"), "second")
        self.assertIn("reports & more", self.cluster.run("ls", "/"))

    def test_9_what_is_cancelled_before_it_began_is_not_stored(self) -> None:
        self.show("/files/")
        self.see("reports & more")
        self.browser.execute_script(HOLD)
        self.browser.execute_script(DROP, "cancelled.txt", "text")
        self.click(".uploads button", "Cancel")
        self.browser.execute_script("release()")
        # One after another: this one is stored when the other would have been.
        self.browser.execute_script(DROP, "later.txt", "text")
        self.element("a.file", "later.txt")
        self.assertNotIn("cancelled.txt", self.cluster.run("ls", "/"))


if __name__ == "__main__":
    arguments, rest = options.parse_known_args()
    unittest.main(argv=["page_test.py", *rest], verbosity=2, failfast=True)
