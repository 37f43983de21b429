"""Text that a program puts into a document: between `<!-- NAME: begin -->` and `<!-- NAME: end -->`."""


def _around(path, name):
    begin, end = f"<!-- {name}: begin -->", f"<!-- {name}: end -->"
    with open(path) as document:
        before, _, rest = document.read().partition(begin)
    _, found, after = rest.partition(end)
    if not found:
        raise SystemExit(f"{path} has no {begin} marker followed by {end}")
    return before + begin, end + after


def check(path, name):
    """Ends the program if there is no place for such a text: to be found out before hours of work."""
    _around(path, name)


def renew(path, name, text):
    """Puts a text in the place of the one before."""
    before, after = _around(path, name)
    with open(path, "w") as document:
        document.write(f"{before}\n\n{text.strip()}\n\n{after}")
