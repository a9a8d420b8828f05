"""A preprocessor for mdBook that moves outside pages, like the changelog, into the site.

Otherwise mdBook writes them beside the site, where they have no styles and no sidebar.
"""

import json
import re
import sys
from posixpath import basename, dirname, join, relpath, splitext
from typing import Any

LOCAL_LINK = re.compile(r"(?<=\]\()[^#:)]+(?=[#)])")


def place_in_site(path: str) -> str:
    """Both paths are relative to this folder, in which mdBook runs the script."""
    path = relpath(path)
    if not path.startswith("../"):
        return path
    return join("repository", splitext(path.removeprefix("../"))[0] + ".md")


def move(chapter: dict[str, Any]) -> None:
    old, text = chapter["path"], chapter["content"]
    new = place_in_site(old)

    def moved_link(link: re.Match[str]) -> str:
        return relpath(place_in_site(join(dirname(old), link[0])), dirname(new) or ".")

    chapter["path"] = new
    if old.endswith(".md"):
        chapter["content"] = LOCAL_LINK.sub(moved_link, text)
    else:
        chapter["content"] = f"# {basename(old)}\n\n```text\n{text}```\n"


def move_all(items: list[Any]) -> None:
    for item in items:
        if "Chapter" in item:
            move(item["Chapter"])
            move_all(item["Chapter"]["sub_items"])


# mdBook first asks whether its renderer is supported, and takes exit code 0 for yes.
if __name__ == "__main__" and "supports" not in sys.argv:
    _context, book = json.load(sys.stdin)
    move_all(book["items"])
    json.dump(book, sys.stdout)
