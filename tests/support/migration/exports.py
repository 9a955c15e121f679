"""Writes exports in the layout of AWS's "DynamoDB table export output format"."""

import gzip
import hashlib
import json
from base64 import b64encode
from datetime import UTC, datetime

TABLE_ID = "11111111-2222-3333-4444-555555555555"
FILES = 3


def _time(seconds):
    moment = datetime.fromtimestamp(seconds, UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def full_export(name, items, at, **summary):
    """Return the contents of an export's files, by their paths below the S3 prefix."""
    lines = [{"Item": item} for item in items]
    return _export(name, f"{name}/data", lines, {"exportTime": _time(at)} | summary)


def incremental_export(name, changes, start, end, view="NEW_IMAGE", **summary):
    """``changes`` has the key, the old item and the new item of each change. Items may be None."""
    lines = [
        {"Metadata": {"WriteTimestampMicros": {"N": str(int(start * 1e6))}}, "Keys": key}
        | ({"OldImage": old} if old and view == "NEW_AND_OLD_IMAGES" else {})
        | ({"NewImage": new} if new else {})
        for key, old, new in changes
    ]
    period = {"exportFromTime": _time(start), "exportToTime": _time(end)}
    kind = {"version": "2023-08-01", "outputView": view, "exportType": "INCREMENTAL_EXPORT"}
    return _export(name, "data", lines, period | kind | summary)


def _export(name, data_folder, lines, summary):
    files, manifest = {f"AWSDynamoDB/{name}/_started": b""}, ""
    for number in range(FILES):
        part, path = lines[number::FILES], f"AWSDynamoDB/{data_folder}/{name}-{number}.json.gz"
        files[path] = gzip.compress("".join(json.dumps(line) + "\n" for line in part).encode())
        checksum = b64encode(hashlib.md5(files[path]).digest()).decode()
        entry = {"itemCount": len(part), "md5Checksum": checksum, "dataFileS3Key": path}
        manifest += json.dumps(entry) + "\n"
    common = {"version": "2020-06-30", "tableId": TABLE_ID, "outputFormat": "DYNAMODB_JSON"}
    summary = common | {"itemCount": len(lines), "s3Prefix": None} | summary
    return files | {
        f"AWSDynamoDB/{name}/manifest-files.json": manifest.encode(),
        f"AWSDynamoDB/{name}/manifest-summary.json": json.dumps(summary).encode(),
    }
