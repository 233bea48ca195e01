"""The S3 gateway beside a mount, with valid and invalid requests. Each public function is a test."""

import base64
import hashlib
import http.client
import json
import os
import random
import re
import select
import signal
import subprocess
import zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from client import ENDPOINTS, MIB, SEED, Client, Response, expect, mount, sha256, until

s3, replica = (Client(endpoint=endpoint) for endpoint in ENDPOINTS)
rng = random.Random(SEED)


def objects_are_files():
    name, data = "docs/ü ber+%&<.txt", rng.randbytes(MIB + 7)
    s3("PUT", f"data/{name}", data, headers={"x-amz-meta-a": "b"}).ok()
    file, got = mount() / name, replica("GET", f"data/{name}", headers={"range": "bytes=5-"})
    expect((file.stat().st_uid, file.read_bytes()), (1000, data))
    expect((got.status, got.headers["x-amz-meta-a"], got.body), (206, "b", data[5:]))
    expect(got.headers["etag"], f'"{hashlib.md5(data).hexdigest()}"')
    expect(s3("GET", name, headers={"host": "data.s3.test:1", "if-none-match": got.headers["etag"]}).status, 304)
    for bucket in ["data", "other"]:
        s3("PUT", f"{bucket}/copy", headers={"x-amz-copy-source": s3.sign("GET", f"data/{name}")[0]}).ok()
        expect((mount(bucket) / "copy").read_bytes(), data)
    with file.open("ab", buffering=0) as unsynced:
        unsynced.write(b"more")
        expect(s3("GET", "data", query={"prefix": "docs"}).all("Size"), [str(len(data) + 4)])
        expect(s3("GET", f"data/{name}").body, data + b"more")
    s3("PUT", f"data/{name}", b"", headers={"if-match": got.headers["etag"]}).fails("PreconditionFailed")
    s3("PUT", "data/docs", b"x").fails("KeyConflict")
    (mount() / "inbox").mkdir()
    (mount() / "inbox/file").touch()
    for key in [name, "inbox/file"]:
        Client("root")("DELETE", f"data/{key}").ok()
    expect((s3.keys("docs"), s3.keys("inbox")), ([], []))
    expect([(mount() / name).exists() for name in ["docs", "inbox"]], [False, True])


def an_upload_spans_gateways():
    parts, upload = [rng.randbytes(5 * MIB + 1), b"end"], s3.create_upload("data/joined")
    etags = [client.put_part("data/joined", upload, n + 1, parts[n]) for n, client in enumerate([s3, replica])]
    expect((s3.keys("."), ".holdfast-s3" in os.listdir(mount())), ([], False))
    s3.complete("data/joined", upload, etags[::-1]).fails("InvalidPart")
    with ThreadPoolExecutor() as pool:
        tags = list(pool.map(lambda c: c.complete("data/joined", upload, etags).ok().all("ETag"), [s3, replica]))
    expect(tags, 2 * [s3.complete("data/joined", upload, etags).ok().all("ETag")])
    expect((mount() / "joined").read_bytes(), b"".join(parts))
    expect(s3("GET", "data/joined", query={"partNumber": 2}).body, b"end")
    assert not (mount() / ".holdfast-s3").exists()


def keys_stay_inside():
    root, outside = Client("root"), Path("outside").resolve()
    outside.mkdir()
    (outside / "secret").write_text("secret")
    for key in ["../other/x", "a/../../x", "./x", "/x", "a//x", "a/..", "x\0", ".holdfast-s3/x"]:
        for method, code in [("GET", "NoSuchKey"), ("PUT", "InvalidArgument"), ("DELETE", "InvalidArgument")]:
            root(method, f"data/{key}").fails(code)
        expect(root.keys(key), [])
    root("PUT", "data/x", headers={"x-amz-copy-source": "data/../other/x"}).fails("InvalidArgument")
    root("PUT", "data/" + "x" * 256).fails("KeyTooLongError")
    root("DELETE", "data/x", query={"uploadId": ".."}).fails("NoSuchUpload")
    (mount() / "link-dir").symlink_to(outside)
    (mount() / "link-file").symlink_to(outside / "secret")
    for key in ["data/link-dir/secret", "data/link-file"]:
        root("GET", key).fails("NoSuchKey")
        root("PUT", "data/x", headers={"x-amz-copy-source": key}).fails("NoSuchKey")
        root("DELETE", key).ok()
    expect(root.keys("link") + root.keys("link-dir/"), [])
    root("PUT", "data/link-dir/secret", b"x").fails("KeyConflict")
    root("PUT", "data/link-file", b"x").ok()
    expect((outside / "secret").read_text(), "secret")


def access_is_checked():
    s3("PUT", "other/object", b"x").ok()
    s3.send("GET", "/other/object", {}).fails("AccessDenied")
    Client("nobody")("GET", "other/object").fails("InvalidAccessKeyId")
    Client(secret="wrong")("GET", "other/object").fails("SignatureDoesNotMatch")
    late = Client()
    late.date = "20200101T000000Z"
    late("GET", "other/object").fails("RequestTimeTooSkewed")
    for method in ["PUT", "DELETE"]:
        Client("reader")(method, "other/object").fails("AccessDenied")
    copy = {"x-amz-copy-source": "other/object"}
    expect(Client("guest")("GET", "").all("Name"), ["data"])
    Client("guest")("PUT", "data/x", headers=copy).fails("AccessDenied")
    target, headers = s3.sign("PUT", "data/x")
    s3.send("PUT", target, headers | copy).fails("AccessDenied")
    Client("root")("PUT", "other/private/file", b"x").ok()
    s3("DELETE", "other/private/file").fails("AccessDenied")
    (mount("other") / "private/file").chmod(0o600)
    s3("GET", "other/private/file").fails("AccessDenied")
    expect(s3.keys("private", "other"), ["private/file"])
    (mount("other") / "private").chmod(0o711)
    s3("GET", "other", query={"prefix": "private"}).fails("AccessDenied")


def a_replacement_keeps_permissions():
    file = mount() / "shared"
    file.touch(0o600)
    os.chown(file, 7, 8)
    subprocess.run(["setfacl", "-m", "user:1000:rw", file], check=True)
    before = subprocess.check_output(["getfacl", "-p", file])
    s3("PUT", "data/shared", b"new").ok()
    expect((subprocess.check_output(["getfacl", "-p", file]), file.read_bytes()), (before, b"new"))
    Client("guest")("PUT", "data/shared", b"").ok()
    expect((file.stat().st_uid, file.stat().st_mode), (1001, 0o100600))


def _put_signed_chunks(chunks, length, alter=lambda body: body, s3=s3, crc=None):
    headers = {"x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD", "x-amz-decoded-content-length": length}
    if crc is not None:
        headers = _with_trailer(length) | {"x-amz-content-sha256": "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"}
    target, headers = s3.sign("PUT", "data/kept", headers=headers)
    body, signature = b"", headers["authorization"][-64:]
    for chunk in chunks:
        signature = s3.signature("AWS4-HMAC-SHA256-PAYLOAD", signature, sha256(b""), sha256(chunk))
        body += b"%x;chunk-signature=%b\r\n%b\r\n" % (len(chunk), signature.encode(), chunk)
    if crc is not None:
        trailer = _trailer(crc).split()[1]
        signature = s3.signature("AWS4-HMAC-SHA256-TRAILER", signature, sha256(trailer + b"\n"))
        body = body[:-2] + b"%b\r\nx-amz-trailer-signature:%b\r\n\r\n" % (trailer, signature.encode())
    return s3.send("PUT", target, headers, alter(body))


def _with_trailer(length):
    return {
        "x-amz-content-sha256": "STREAMING-UNSIGNED-PAYLOAD-TRAILER",
        "x-amz-decoded-content-length": length,
        "x-amz-trailer": "x-amz-checksum-crc32",
    }


def _trailer(crc):
    return b"\r\n0\r\nx-amz-checksum-crc32:%b\r\n\r\n" % base64.b64encode(crc.to_bytes(4, "big"))


def bad_bodies_change_nothing():
    s3("PUT", "data/kept", b"3\r\nold" + _trailer(zlib.crc32(b"old")), headers=_with_trailer(3)).ok()
    _put_signed_chunks([b"ke", b"pt", b""], 4).ok()
    _put_signed_chunks([b"new"], 6).fails("IncompleteBody")
    _put_signed_chunks([b"new", b"new", b""], 3).fails("IncompleteBody")
    _put_signed_chunks([bytes(MIB + 1), b""], MIB + 1).fails("IncompleteBody")
    _put_signed_chunks([b"new", b""], 3, lambda body: body.replace(b"new", b"wen")).fails("SignatureDoesNotMatch")
    for end in [_trailer(0), b"\r\n"]:
        s3("PUT", "data/kept", b"3\r\nnew" + end, headers=_with_trailer(3)).fails("BadDigest")
    for name, value, code in [
        ("content-md5", "A" * 22 + "==", "BadDigest"),
        ("x-amz-content-sha256", sha256(b""), "XAmzContentSHA256Mismatch"),
        ("content-length", 6 << 30, "EntityTooLarge"),
        ("x-amz-meta-a", "a" * 9000, "MetadataTooLarge"),
        ("x-amz-meta-a", "=?=", "InvalidArgument"),
        ("x-amz-server-side-encryption", "AES256", "NotImplemented"),
    ]:
        s3("PUT", "data/kept", b"new", headers={name: value}).fails(code)
    s3("PUT", "data/kept", b"new", {"encryption": ""}).fails("NotImplemented")
    s3("POST", "data", bytes(5 * MIB), {"delete": ""}).fails("MaxMessageLengthExceeded")
    s3.send("POST", "/data", {"content-type": "multipart/form-data; boundary=a"}).fails("NotImplemented")
    for path in ["data/kept", "data/kept-not/file"]:
        target, headers = s3.sign("PUT", path, headers={"content-length": 3 * MIB})
        s3.connection.request("PUT", target, bytes(2 * MIB), headers)
        s3.cut_off()
    expect((s3.keys("kept"), (mount() / "kept").read_bytes()), (["kept"], b"kept"))


def any_region_works():
    odd, name = Client(region="RegionOne"), "data/region/ü +"
    odd("PUT", name, b"x", headers={"x-amz-meta-a": "b  c"}).ok()
    expect((odd.keys("region/ü +"), odd.send("GET", odd.presign("GET", name), {}).body), (["region/ü +"], b"x"))
    wrong = Client(region="RegionOne", secret="wrong")
    wrong("GET", name).fails("SignatureDoesNotMatch")
    wrong.send("GET", wrong.presign("GET", name), {}).fails("SignatureDoesNotMatch")
    odd.send("DELETE", odd.presign("GET", name), {}).fails("SignatureDoesNotMatch")
    data = rng.randbytes(200_000)
    for crc in [None, zlib.crc32(data)]:
        _put_signed_chunks([data[:150_000], data[150_000:], b""], len(data), s3=odd, crc=crc).ok()
    for old, new in [(b"new", b"wen"), (b"crc32:A", b"crc32:B")]:
        changed = _put_signed_chunks([b"new", b""], 3, lambda body: body.replace(old, new), odd, crc=0)
        changed.fails("SignatureDoesNotMatch")
    expect((mount() / "kept").read_bytes(), data)
    odd.date = "20200101T000000Z"
    odd("GET", name).fails("RequestTimeTooSkewed")
    odd.send("GET", odd.presign("GET", name), {}).fails("AccessDenied")


def http_is_followed():
    name, stored = "data/http/Icon\r", {"content-disposition": 'attachment; filename="résumé.pdf"', "expires": "0"}
    etag = s3("PUT", name, b"icon", headers=stored).ok().headers["etag"]
    for ignored in [{"range": "bytes=0-0,2-3"}, {"if-modified-since": "never"}, {"if-match": f'W/"a", "b", {etag}'}]:
        got = s3("GET", name, headers=ignored)
        expect((got.status, got.body), (200, b"icon"))
    expect({header: got.headers[header].encode("latin-1").decode() for header in stored}, stored)
    expect(s3("GET", name, headers={"if-none-match": f"a, {etag}"}).status, 304)
    for header, value in [("If-None-Match", "*"), ("If-Match", "a, b")]:
        expect(s3("PUT", name, b"", headers={header.lower(): value}).all("Condition"), [header])
    s3("DELETE", name, headers={"if-match": "a, b"}).fails("InvalidArgument")
    target, headers = s3.sign("PUT", name, headers=stored)
    s3.send("PUT", target, headers | {"expires": "1"}, b"").fails("SignatureDoesNotMatch")

    listing = s3("GET", "data", query={"prefix": "http/"})
    expect((listing.all("Key"), listing.all("LastModified")[0][-5:]), (["http/Icon\r"], ".000Z"))

    replace = {"x-amz-copy-source": s3.sign("GET", name)[0], "x-amz-metadata-directive": "REPLACE", "x-amz-meta-a": "b"}
    with (mount() / "http/Icon\r").open("ab", buffering=0) as pod:
        s3("PUT", name, headers=replace).ok()
        got = replica("HEAD", name)
        expect((got.headers["etag"], got.headers["x-amz-meta-a"]), (etag, "b"))
        pod.write(b"s")
    got = replica("GET", name)
    expect((got.body, got.headers["x-amz-meta-a"]), (b"icons", None))


def a_mounted_directory_stays():
    source, pod = mount() / "sub-path", Path("pod")
    s3("PUT", "data/sub-path/monday", b"x").ok()
    pod.mkdir()
    subprocess.run(["mount", "--bind", source, pod], check=True)
    try:
        until(lambda: "trusted.holdfast.mounted" in os.listxattr(source))
        s3("DELETE", "data/sub-path/monday").ok()
        expect(s3.keys("sub-path"), [])
        s3("PUT", "data/sub-path/tuesday", b"x").ok()
        expect(os.listdir(pod), ["tuesday"])
    finally:
        subprocess.run(["umount", "--lazy", pod], check=True)


def large_directories_are_paged():
    """Version 1, by way of both gateways, while the directory changes."""
    (mount() / "large").mkdir()
    expected = [f"large/{number:04}" for number in range(1200)]
    for key in expected:
        (mount() / key).touch()
    keys, markers = [], [""]
    while markers:
        client = [s3, replica][len(keys) // 200 % 2]
        page = client("GET", "data", query={"prefix": "large/", "max-keys": 200, "marker": markers[0]}).ok()
        keys, markers = keys + page.all("Key"), page.all("NextMarker")
        assert all(marker.startswith(keys[-1] + "!") for marker in markers), markers
        (mount() / keys[-1]).unlink()
    expect(keys, expected)


def stalled_xml_blocks_no_short_xml():
    stalled = [Client() for _ in range(8)]
    for client in stalled:
        announced = {"content-length": 4 * MIB, "expect": "100-continue"}
        target, headers = client.sign("POST", "data", {"delete": ""}, announced)
        client.connection.request("POST", target, None, headers)
        assert b" 100 " in client.connection.sock.recv(MIB)
    s3("POST", "data", b"<Delete><Object><Key>none</Key></Object></Delete>", {"delete": ""}).ok()
    expect(select.select([client.connection.sock for client in stalled], [], [], 0)[0], [])


ODD_VALUES = ["", "*", "-1", "0", "1", "9" * 20, "/", "..", "%", '"', "=?=", "bytes=-", "bytes=0-0", "data/odd", "!" * 16]
ODD_PARAMETERS = """uploads uploadId partNumber delete list-type prefix delimiter marker max-keys continuation-token
    max-parts max-uploads max-buckets key-marker encoding-type response-expires response-content-type""".split()
ODD_HEADERS = """range if-match if-none-match if-range if-modified-since content-md5 content-encoding expires x-amz-date
    x-amz-meta-a x-amz-copy-source x-amz-copy-source-range x-amz-trailer x-amz-decoded-content-length""".split()


def odd_requests_get_answers():
    upload = s3.create_upload("data/odd")

    def some(names):
        return {name: upload.get(name) or rng.choice(ODD_VALUES) for name in rng.sample(names, rng.randrange(3))}

    for _ in range(int(os.environ["ODD_REQUESTS"])):
        method, path = rng.choice(["GET", "HEAD", "PUT", "POST", "DELETE"]), rng.choice(["", "data", "data/odd"])
        target, headers = s3.sign(method, path, some(ODD_PARAMETERS), some(ODD_HEADERS))
        if rng.random() < 0.2:
            text, at = headers["authorization"], rng.randrange(120)
            headers["authorization"] = text[:at] + rng.choice("!/,; é") + text[at + 1 :]
        body = rng.choice([b"", b"<Delete><Object>", rng.randbytes(9)]) if method in ["PUT", "POST"] else None
        assert s3.send(method, target, headers, body).status != 500, (method, target, headers)
    s3("DELETE", "data/odd", query=upload)


def keys_are_reloaded():
    path = Path("keys.json")
    keys = json.loads(path.read_bytes())["keys"]
    path.write_text("{")
    until(lambda: Client("reader")("HEAD", "data").status == 503)
    Client("reader")("GET", "data").fails("ServiceUnavailable")
    # As PowerShell saves it.
    path.write_text(json.dumps({"keys": keys}).replace("reader", "successor"), encoding="utf-16")
    until(lambda: all(Client("successor", endpoint)("HEAD", "data").status == 200 for endpoint in ENDPOINTS))
    Client("reader")("GET", "data").fails("InvalidAccessKeyId")


def a_changed_file_breaks_a_download():
    (mount() / "changing").write_bytes(bytes(64 * MIB))
    target, headers = s3.sign("GET", "data/changing")
    s3.connection.request("GET", target, None, headers)
    download = s3.connection.getresponse()
    with (mount() / "changing").open("r+b") as file:
        file.write(b"x")
    try:
        download.read()
    except (http.client.IncompleteRead, ConnectionError):
        return
    raise AssertionError("the download succeeded")


def memory_is_bounded():
    """One chunk of 1 GiB, while 500 other clients stall in their bodies until they are cut off."""
    stalled = [Client() for _ in range(500)]
    for client in stalled:
        target, headers = client.sign("PUT", "data/stalled", headers={"content-length": 1 << 30})
        client.connection.request("PUT", target, bytes(60_000), headers)
    body = [b"%x\r\n" % (1 << 30), *[bytes(MIB)] * 1024, _trailer(0)]
    s3("PUT", "data/stalled", iter(body), headers=_with_trailer(1 << 30)).fails("BadDigest")
    for client in stalled:
        Response(client.connection.getresponse()).fails("RequestTimeout")
    status = Path(f"/proc/{os.environ['GATEWAY_PID']}/status").read_text()
    peak = int(re.search(r"VmHWM:\s*(\d+)", status)[1]) >> 10
    print(f"peak memory of the gateway: {peak} MiB")
    assert peak < 768


def directories_come_and_go_under_writers():
    def churn(number):
        client, key = Client(endpoint=ENDPOINTS[number % 2]), f"churn/a/b/{number}"
        for _ in range(40):
            client("PUT", f"data/{key}", b"x").ok()
            assert key in client.keys("churn/")
            client("DELETE", f"data/{key}").ok()

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(churn, range(4)))
    expect(s3.keys("churn"), [])


def a_full_quota_keeps_the_parts():
    top, joined = mount() / "full", "data/full/a/joined"
    s3("PUT", "data/full/").ok()
    subprocess.run([os.environ["HOLDFAST"], "quota", "set", top, "--bytes", "16MiB"], check=True)
    s3("PUT", "data/full/filler", bytes(10 * MIB)).ok()
    data, upload = rng.randbytes(10 * MIB), s3.create_upload(joined)
    etags = [s3.put_part(joined, upload, 1, data)]
    s3.complete(joined, upload, etags).fails("QuotaExceeded")
    s3("PUT", "data/full/filler", data).fails("QuotaExceeded")
    expect((s3.keys("full"), (top / "filler").read_bytes()), (["full/", "full/filler"], bytes(10 * MIB)))
    s3("DELETE", "data/full/filler").ok()
    until(lambda: s3.complete(joined, upload, etags).status == 200)
    expect((top / "a/joined").read_bytes(), data)


def a_killed_gateway_loses_nothing():
    data, cut, upload = rng.randbytes(20_000), Client(), s3.create_upload("data/killed/joined")
    target, headers = cut.sign("PUT", "data/killed/put", headers={"content-length": 17 * MIB})
    cut.connection.request("PUT", target, bytes(16 * MIB), headers)
    etags = [s3.put_part("data/killed/joined", upload, 1, data)]
    s3("PUT", "data/killed/put", data).ok()
    os.kill(int(os.environ["GATEWAY_PID"]), signal.SIGKILL)
    got = replica("GET", "data/killed/put").ok()
    expect((got.headers["etag"], got.body), (etags[0], data))
    replica.complete("data/killed/joined", upload, etags).ok()
    expect((mount() / "killed/joined").read_bytes(), data)
