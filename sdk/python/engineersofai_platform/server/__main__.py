"""Entry point of `python -m engineersofai_platform.server`.

Define nothing here: loading a pickled model adds its training script's globals to `__main__`, where they would
overwrite the server's.
"""

from .command import main

if __name__ == "__main__":
    main()
