"""Sorting, filtering, rename, preview, trash, snapshots, read-only mode and large clusters in the web UI."""

import json
import unittest

import page_test
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

# Makes the cluster report 500 datanodes in 25 racks, of which number 437 is dead.
MANY_DATANODES = """
    const real = window.fetch;
    window.fetch = async (...request) => {
      const state = await (await real(...request)).json();
      const [model] = state.report.datanodes;
      state.report.datanodes = Array.from({ length: 500 }, (_, id) => ({
        ...model, id, uuid: `${id}`, address: `dn${id}.example:8030`, rack: `/rack${id % 25}`,
        used: id * 2 ** 33, available: (520 - id) * 2 ** 33, replicas: id * 64, state: id === 437 ? "dead" : "live",
      }));
      return new Response(JSON.stringify(state));
    };"""
# Makes every sorted listing fail, as that of a directory with too many entries does.
REFUSE_SORT = """
    const real = window.fetch;
    const refusal = JSON.stringify({ error: "too many entries", next_step: "list by name" });
    window.fetch = async (url, options) =>
      url.includes("sort=") ? new Response(refusal, { status: 422 }) : real(url, options);"""
CELLS = """
    return [...document.querySelectorAll("tbody tr")].map((row) => [...row.cells].map((cell) => cell.textContent));"""


class Views(page_test.Page):
    """Uses the helpers of `Page`. Each test works in its own directory."""

    def store(self, path: str, content: bytes) -> None:
        source = self.local / "source"
        source.write_bytes(content)
        self.cluster.run("mkdir", "-p", path.rpartition("/")[0])
        self.cluster.run("put", "--overwrite", str(source), path)

    def rows(self) -> list[list[str]]:
        return self.browser.execute_script(CELLS)

    def see_rows(self, *names: str) -> None:
        """Waits until the table starts with these rows."""
        self.until(f"the first rows are {names}", lambda _: tuple(row[0] for row in self.rows()[: len(names)]) == names)

    def type_into(self, selector: str, *keys: str) -> None:
        field = self.element(selector)
        field.send_keys(Keys.CONTROL, "a")
        field.send_keys(Keys.BACKSPACE, *keys)

    def act(self, label: str) -> None:
        self.click(f"button[aria-label='{label}']")

    def check_view(self, name: str) -> None:
        self.picture(name)
        self.check_access()
        self.check_phone(name)

    def test_columns_sorting_and_the_filter_cover_the_whole_directory(self) -> None:
        self.cluster.run("mkdir", "-p", *(f"/long/{number:04}" for number in range(1100)))
        self.store("/long/z-large", b"x" * 5000)
        self.store("/long/z-small", b"x")
        self.cluster.run("chown", "ann:staff", "/long/z-large")
        self.cluster.run("chmod", "640", "/long/z-large")
        self.show("/files/long/")
        self.see("The first 200 entries")
        self.click("th button", "Size")
        self.see_rows("z-large", "z-small", "1099")
        self.assertEqual(self.rows()[0][:5], ["z-large", "4.9 KiB", "3", "ann:staff", "-rw-r-----"])
        self.see("1–200 of 1,102 entries")
        self.picture("sorted")
        self.click(".more button", "Next")
        self.see("201–400 of 1,102 entries")
        self.see_rows("0901")
        self.click(".more button", "Previous")
        self.see_rows("z-large")
        self.type_into(".filter input", "Z-")
        self.see("2 matching entries")
        self.click("th button", "Size")
        self.see_rows("z-small", "z-large")
        self.check_view("filtered")
        self.type_into(".filter input", "absent")
        self.see("No entries match the filter")

    def test_a_refused_sort_leaves_no_rows_that_look_sorted(self) -> None:
        self.store("/refused/file", b"x")
        self.show("/files/refused/")
        self.see_rows("file")
        self.browser.execute_script(REFUSE_SORT)
        self.click("th button", "Size")
        self.see("too many entries")
        self.assertEqual(self.rows(), [])

    def test_a_link_shows_its_target_as_text_and_has_no_download(self) -> None:
        self.cluster.run("mkdir", "/links")
        self.cluster.run("ln", "-s", "<b>a\u202e</b>", "/links/latest")
        self.show("/files/links/")
        self.element(".badge", "link")
        self.click("a.file", "latest")
        self.see("<b>a\\u{202e}</b>")
        self.assertEqual(self.browser.find_elements(By.CSS_SELECTOR, "a[download]"), [])

    def test_rename_moves_and_never_replaces(self) -> None:
        self.store("/rename/a", b"first")
        self.store("/rename/b", b"second")
        self.show("/files/rename/")
        self.act("Rename a")
        self.type_into("#question-input", "b", Keys.ENTER)
        self.element(".refusal", "/rename/b")
        self.assertEqual(self.cluster.run("cat", "/rename/b"), "second")
        self.act("Rename a")
        self.type_into("#question-input", "c + 100% & #1?", Keys.ENTER)
        self.see_rows("b", "c + 100% & #1?")
        self.click("a.file", "c + 100%")
        self.element("pre", "first")
        self.click(".title button", "Rename")
        self.type_into("#question-input", "/moved", Keys.ENTER)
        self.element("h1", "moved")
        self.assertEqual(self.cluster.run("cat", "/moved"), "first")

    def test_the_preview_is_bounded_plain_text(self) -> None:
        markup = "<script>document.title = 'ran'</script>\n<b>bold</b>"
        self.store("/preview/page.html", f"{markup}\r\n\x1b[31m\u202e".encode())
        self.store("/preview/long", ("한" * 30_000).encode())
        self.store("/preview/binary", b"\xff\xfe")
        self.store("/preview/empty", b"")
        self.show("/files/preview/page.html")
        self.assertEqual(self.element("pre").text, markup + "\n\\u{1b}[31m\\u{202e}")
        self.assertEqual(self.browser.find_elements(By.CSS_SELECTOR, "pre *"), [])
        self.check_view("preview")
        self.show("/files/preview/long")
        self.see("Showing the first 64.0 KiB of 87.9 KiB")
        self.assertEqual(self.element("pre").get_property("textContent"), "한" * (65_536 // 3))
        self.show("/files/preview/binary")
        self.see("not UTF-8 text")
        self.show("/files/preview/empty")
        self.see("This file is empty")

    def test_hidden_characters_in_names_are_escaped(self) -> None:
        name, shown = "a\u202etxt\u200b.exe", "a\\u{202e}txt\\u{200b}.exe"
        emoji = "\U0001f469\u200d\U0001f4bb"
        self.store(f"/names/{name}", b"x")
        self.store(f"/names/{emoji}", b"x")
        self.show("/files/names/")
        self.see_rows(shown, emoji)
        self.click("a.file", shown)
        self.element("h1", shown)
        self.assertIn(shown, self.browser.title)
        self.click(".title button", "Rename")
        self.element("#question-title", shown)
        field = self.element("#question-input")
        self.assertEqual(field.get_property("value"), shown)
        field.send_keys(Keys.END, "2", Keys.ENTER)
        self.element("h1", f"{shown}2")
        self.assertEqual(self.cluster.run("cat", f"/names/{name}2"), "x")

    def test_the_trash_restores_and_deletes(self) -> None:
        for name in ("gone/a", "b", "c"):
            self.store(f"/bin/{name}", name.encode())
            self.cluster.run("rm", f"/bin/{name}")
        self.cluster.run("rm", "-r", "--skip-trash", "/bin/gone")
        self.store("/bin/b", b"new")
        self.click("nav a", "Trash")
        self.see_rows("/bin/c", "/bin/b", "/bin/gone/a")
        self.check_view("trash")
        self.act("Restore /bin/gone/a")
        self.click("dialog button", "Restore")
        self.see("Restored to /bin/gone/a")
        self.act("Restore /bin/b")
        self.see("/bin/b exists")
        self.click("dialog button", "Restore")
        self.see("Restored to /bin/b.restored")
        self.assertEqual(self.cluster.run("cat", "/bin/gone/a", "/bin/b", "/bin/b.restored"), "gone/anewb")
        self.act("Delete /bin/c")
        self.see("This cannot be undone")
        self.click("dialog button", "Delete")
        self.see("The trash is empty")

    def test_snapshots_are_created_browsed_restored_and_deleted(self) -> None:
        self.store("/project/src/main", b"old")
        self.show("/files/project/")
        self.click("a.button", "Snapshots")
        self.see("This directory has no snapshots")
        self.click("button", "New snapshot")
        self.type_into("#question-input", "monday", Keys.ENTER)
        self.see_rows("monday")
        self.assertEqual(self.rows()[0][:3], ["monday", "1", "3 B"])
        self.check_view("snapshots")
        self.cluster.run("rm", "-r", "--skip-trash", "/project/src")
        self.click("a.directory", "monday")
        self.see_rows("src")
        self.assertNotRegex(self.text(), "Upload|Rename|Delete")
        self.act("Restore src")
        self.element("#question-input")
        self.picture("restore")
        self.click("dialog button", "Restore")
        self.see("Restored to /project/src")
        self.assertEqual(self.cluster.run("cat", "/project/src/main"), "old")
        self.click(".crumbs a", ".snapshot")
        self.act("Delete monday")
        self.click("dialog button", "Delete")
        self.see("This directory has no snapshots")

    def test_disks_quotas_and_all_snapshots_are_listed(self) -> None:
        self.click(".disks summary", "1 disk")
        self.element(".disks li", json.loads(self.cluster.run("--json", "admin", "disk", "ls").splitlines()[0])["path"])
        self.check_view("disks")
        self.store("/limited/deep/file", b"text")
        self.cluster.run("quota", "set", "/limited", "--names", "7", "--space", "200MiB")
        self.cluster.run("snapshot", "create", "/limited/deep", "weekly")
        self.click("nav a", "Quotas")
        self.see("/limited", "2 of 7", "12 B of 200.0 MiB")
        self.check_view("quotas")
        self.click("nav a", "Snapshots")
        self.see("/limited/deep", "weekly")
        self.check_view("all-snapshots")

    def test_a_read_only_server_offers_no_changes(self) -> None:
        self.store("/read-only/file", b"text")
        self.store("/read-only/deleted", b"text")
        self.cluster.run("snapshot", "create", "/read-only", "before")
        trashed = json.loads(self.cluster.run("--json", "rm", "/read-only/deleted"))["trash_path"]
        self.addCleanup(self.cluster.run, "rm", trashed)
        options = ("--read-only", "--listen", "127.0.0.1:0", "--namenode", self.cluster.address)
        address = self.cluster._start("web", *options)[3]
        for place, text in (
            ("/files/read-only/", "1 entry"),
            ("/files/read-only/file", "Block locations"),
            ("/files/read-only/.snapshot/before/", "2 entries"),
            ("/snapshots/read-only", "before"),
            ("/trash", "/read-only/deleted"),
        ):
            self.browser.get(f"http://{address}/#{place}")
            self.see("Read-only", text)
            self.assertNotRegex(self.text(), r"\b(Upload|New|Rename|Delete|Restore)\b")
        self.check_view("read-only")

    def test_500_datanodes_are_paged_sorted_and_filtered(self) -> None:
        self.browser.execute_script(MANY_DATANODES)
        self.see("499 live, 1 dead in 25 racks", "1–50 of 500 datanodes")
        self.see_rows("dn437.example:8030", "dn0.example:8030")
        self.assertEqual(len(self.rows()), 50)
        self.check_view("datanodes")
        self.click("th button", "Used")
        self.see_rows("dn499.example:8030")
        self.click(".more button", "Next")
        self.see_rows("dn449.example:8030")
        self.type_into(".filter input", "rack24 dn4")
        self.see("5 matching datanodes")
        self.see_rows("dn499.example:8030", "dn474.example:8030")


def load_tests(loader: unittest.TestLoader, *_: object) -> unittest.TestSuite:
    """Leaves out the inherited tests."""
    return unittest.TestSuite(Views(name) for name in loader.getTestCaseNames(Views) if name in vars(Views))


if __name__ == "__main__":
    page_test.arguments, rest = page_test.options.parse_known_args()
    if page_test.arguments.folder:
        page_test.arguments.folder /= "views"
        page_test.arguments.folder.mkdir(exist_ok=True)
    unittest.main(argv=["views_test.py", *rest], verbosity=2)
