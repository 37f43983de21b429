"""fsspec's own tests for file systems."""

import pytest
from fsspec.tests import abstract


class Fixtures(abstract.AbstractFixtures):
    @pytest.fixture
    def fs(self, doldam_fs):
        return doldam_fs

    @pytest.fixture
    def fs_path(self, root):
        return root

    @pytest.fixture(autouse=True)
    def brackets_alone_are_no_pattern(self, request):
        path = request.getfixturevalue("path") if "path" in request.fixturenames else ""
        if any("[" in name and "*" not in name and "?" not in name for name in path.split("/")):
            request.applymarker(pytest.mark.xfail(raises=FileNotFoundError, strict=True))


# A class for each, because two of them have a test with the same name.
SUITES = {f"Test{name}": suite for name, suite in vars(abstract).items() if name.endswith("Tests")}
assert len(SUITES) >= 5
globals().update({name: type(name, (suite, Fixtures), {}) for name, suite in SUITES.items()})
