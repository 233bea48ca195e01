"""Runs ceph/s3-tests, and is the pytest plugin that adapts it: buckets are volumes, so tests get emptied ones."""

import configparser
import os
import re
import shutil
import sys
from fnmatch import fnmatch
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from client import ENDPOINTS, SECRET, mount

CHECKOUT = Path(os.environ["HOLDFAST_S3_TESTS"])
BUCKETS = ["data", "other"]

# The groups for objects, listings, multipart uploads and copies.
SELECTED = re.compile("object|bucket_list|key_count|multipart|copy|atomic|ranged|notexist|special_key")

# Whole features that the manual lists as unsupported.
UNSUPPORTED = re.compile(
    "acl|access_bucket|anon_put_write|attributes|cors|encrypt|_enc$|_enc_|sse_|lifecycle|lock|logging|ownership"
    "|object_writer|policy|post_object|restore|tag(s|ging)|tenant|torrent|version|current"
)


def s3_tests():
    config, url = configparser.RawConfigParser(), urlsplit(ENDPOINTS[0])
    config.read(CHECKOUT / "s3tests.conf.SAMPLE")
    config["DEFAULT"].update(host=url.hostname, port=str(url.port))
    for section, key, user in [("s3 main", "app", "1000"), ("s3 alt", "guest", "1001")]:
        config[section].update(access_key=key, secret_key=SECRET, user_id=user, display_name=user)
    with open("s3tests.conf", "w") as file:
        config.write(file)
    os.environ["S3TEST_CONF"] = os.path.abspath("s3tests.conf")
    sys.path.append(str(CHECKOUT))
    options = ["-q", "--tb=short", "--durations=5", "--disable-warnings", "-p", "no:cacheprovider"]
    sys.exit(pytest.main([*options, str(CHECKOUT / "s3tests/functional/test_s3.py")], [sys.modules[__name__]]))


def _expected_failures():
    for line in Path(__file__).with_name("expected-failures.txt").read_text().splitlines():
        if line.startswith("#"):
            reason = line
        elif line:
            yield line, reason


def pytest_collection_modifyitems(items):
    items[:] = [item for item in items if SELECTED.search(item.name) and not UNSUPPORTED.search(item.originalname)]
    for pattern, reason in _expected_failures():
        for item in items:
            if fnmatch(item.name, pattern):
                item.add_marker(pytest.mark.xfail(reason=reason, strict=True))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    uploads = [path for bucket in BUCKETS if (path := mount(bucket) / ".holdfast-s3").exists()]
    for path in {*uploads, *(path for bucket in BUCKETS for path in mount(bucket).iterdir())}:
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    names = iter(["missing"] if "notexist" in item.name else BUCKETS)
    fixtures = sys.modules["s3tests.functional"]
    fixtures.setup = fixtures.teardown = lambda: None
    fixtures.get_new_bucket_name = item.module.get_new_bucket_name = lambda: next(names)
    # Several tests of signed requests use public ACLs that they do not need.
    item.module._setup_bucket_object_acl = lambda *_acls, client=None: item.module._create_objects(keys=["foo"])
