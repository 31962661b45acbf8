"""The command `epitransfer`, also as `python -m epitransfer`."""

from ._search_path import prefer_our_packages


def main() -> None:
    """Runs the command line with our own packages, whatever else is on the search path."""
    prefer_our_packages()
    from stages.commands import app  # noqa: PLC0415 - only now is it ours

    app.main()


if __name__ == "__main__":
    main()
