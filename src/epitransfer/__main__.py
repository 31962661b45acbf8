"""The command `epitransfer`, also as `python -m epitransfer`."""

from epitransfer.stages.commands.app import main

if __name__ == "__main__":
    main()
