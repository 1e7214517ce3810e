"""Repository files that the tests read or run."""

import os
import pathlib

ROOT = pathlib.Path(__file__).resolve().parents[2]
README = ROOT / "README.md"
INSTALL_GUIDE = ROOT / "docs/guides/install.md"
SAMPLE_SHOP = ROOT / "cli/assets/shop.sql"
EVIDENCE_GUIDE = ROOT / "docs/guides/evidence.md"
REGIONS_SCRIPT = ROOT / "deploy/regions"
VERIFY_EVIDENCE = ROOT / "deploy/verify-evidence.py"
# An absolute CARGO_TARGET_DIR replaces ROOT.
DEBUG_BINARY = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "debug/writ"
