"""Packs a folder for .ci/release: make_zip.py FOLDER ARCHIVE. The same files and the same SOURCE_DATE_EPOCH give the same bytes."""

import os
import sys
import time
import zipfile
from pathlib import Path

EARLIEST = (1980, 1, 1, 0, 0, 0)  # of the format

folder = Path(sys.argv[1])
modified = max(time.gmtime(int(os.environ["SOURCE_DATE_EPOCH"]))[:6], EARLIEST)
with zipfile.ZipFile(sys.argv[2], "w") as archive:
    for file in sorted(filter(Path.is_file, folder.rglob("*"))):
        entry = zipfile.ZipInfo(file.relative_to(folder).as_posix(), modified)
        entry.external_attr = 0o644 << 16
        archive.writestr(entry, file.read_bytes(), zipfile.ZIP_DEFLATED)
