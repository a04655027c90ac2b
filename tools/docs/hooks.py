"""These hooks let MkDocs build pages that are written for GitHub, and make it check every link."""

import logging
import posixpath
import re
from html import unescape
from pathlib import Path
from urllib.parse import unquote, urlsplit

log = logging.getLogger("mkdocs.plugins.hooks")

LIST_MARKER = re.compile(r" *(?:[*-]|\d+\.) +")


def on_config(config):
    """Expands the patterns in the navigation, and warns of a page of the guide that it omits."""
    root = Path(config["docs_dir"])
    unlisted = {str(page.relative_to(root)) for page in root.glob("docs/guide/*.md")}
    for section in config["nav"]:
        for title, patterns in section.items():
            if isinstance(patterns, list):
                pages = [str(page.relative_to(root)) for pattern in patterns for page in sorted(root.glob(pattern))]
                section[title] = list(dict.fromkeys(pages))
                unlisted.difference_update(pages)
    for page in sorted(unlisted):
        log.warning("%s is missing from the navigation in tools/docs/mkdocs.yml", page)


def on_page_markdown(markdown, **_):
    """Indents the contents of list items by four columns, which MkDocs requires and GitHub does not."""
    markdown = re.sub(r"(\]\(\.\./[^)]+\.go)\)", r"\1.txt)", markdown)  # See build.sh.
    lines = []
    margins = []  # These are the columns at which the contents of the open items start.
    is_in_code = False
    for line in markdown.split("\n"):
        indent = len(line) - len(line.lstrip(" "))
        was_in_list = bool(margins)
        while line.strip() and margins and indent < margins[-1]:
            margins.pop()
        marker = None if is_in_code else LIST_MARKER.match(line)
        if marker and was_in_list:
            lines.append("")  # MkDocs needs an empty line before an item that follows a nested block.
        lines.append("    " * len(margins) + line[margins[-1] :] if margins else line)
        if marker:
            margins.append(marker.end())
        if line.lstrip().startswith("```"):
            is_in_code = not is_in_code
    return "\n".join(lines)


def on_env(env, files, **_):
    """Warns of each link to a missing file or anchor, which fails the build. MkDocs before 1.6 checks no anchors."""
    anchors = {file.url: set() for file in files}
    for file in files.documentation_pages():
        anchors[file.url] = set(re.findall(r' id="([^"]+)"', file.page.content))
    for file in files.documentation_pages():
        for link in re.findall(r'<(?:a|img) [^>]*?(?:href|src)="([^"]+)"', file.page.content):
            url = urlsplit(unescape(link))
            if url.scheme:
                continue
            target = posixpath.normpath(posixpath.join(posixpath.dirname(file.url), url.path)) if url.path else file.url
            if target not in anchors:
                log.warning("%s links to %s, which is no page or attachment (see build.sh)", file.src_path, link)
            elif url.fragment and unquote(url.fragment) not in anchors[target]:
                log.warning("%s links to %s, but that page has no such heading", file.src_path, link)
    return env
