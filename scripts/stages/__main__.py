"""``python -m scripts.stages``: run this project's stages in this working tree."""

import sys
from pathlib import Path

from scripts.stage_list import STAGES
from scripts.stages.command import main

if __name__ == "__main__":
    sys.exit(main(sys.argv[1:], STAGES, Path(__file__).resolve().parents[2]))
