"""Runs the command line as ``python -m kvorum``, without the ``kvorum`` script."""

from kvorum.cli.main import main

if __name__ == "__main__":
    main()
