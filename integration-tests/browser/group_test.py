"""The web UI of a group of namenodes, from the first join to the loss of the quorum."""

import unittest

import page_test

# Gives every member a version that looks like markup.
MARKUP = """
    const real = window.fetch;
    window.fetch = async (...request) => {
      const state = await (await real(...request)).json();
      state.report.group.members.forEach((member) => (member.version = "<b>bold</b>"));
      return new Response(JSON.stringify(state));
    };"""


class Group(page_test.Page):
    """Uses the helpers of `Page`."""

    def test_members_stay_visible_while_they_fail(self) -> None:
        self.assertNotIn("Namenodes", self.text())
        second, second_address = self.cluster.join_namenode("namenode-2")
        self.see("Degraded", "is not promoted until a third namenode joins")
        third, third_address = self.cluster.join_namenode("namenode-3")
        self.see("3 of 3 voters reachable", "Healthy")
        self.element(".member.live", "leader")
        self.check_access()

        self.browser.execute_script(MARKUP)
        self.element(".member", "<b>bold</b>")
        self.show("/")

        second.kill()
        self.element(".member.dead", second_address)
        self.see("Degraded", "tolerates no further failure")
        self.picture("group-degraded")

        third.kill()
        self.see("No leader", "no quorum")
        # Also for a visitor who arrives now.
        self.show("/")
        self.element(".member.dead", third_address)
        self.check_access()
        self.picture("group-no-leader")
        self.check_phone("group-no-leader")


def load_tests(*_) -> unittest.TestSuite:
    """Omits the inherited tests."""
    return unittest.TestSuite(Group(name) for name in vars(Group) if name.startswith("test_"))


if __name__ == "__main__":
    page_test.arguments, rest = page_test.options.parse_known_args()
    if page_test.arguments.folder:
        page_test.arguments.folder /= "group"
        page_test.arguments.folder.mkdir(exist_ok=True)
    unittest.main(argv=["group_test.py", *rest], verbosity=2)
