"""Verifies an inclusion proof of the CA log by RFC 6962 and RFC 9162 alone: verify_proof.py CERTIFICATE PROOF."""

import base64
import hashlib
import json
import pathlib
import ssl
import subprocess
import sys
import tempfile


def node(left, right):
    return hashlib.sha256(b"\1" + left + right).digest()


def element(der):
    """The first DER element: its content, and its end."""
    length, start = der[1], 2
    if length > 127:
        start += length - 128
        length = int.from_bytes(der[2:start], "big")
    return der[start:start + length], start + length


pem = pathlib.Path(sys.argv[1]).read_text()
proof = json.loads(pathlib.Path(sys.argv[2]).read_text())
certificate = ssl.PEM_cert_to_DER_cert(pem[:pem.index("-----END") + len("-----END CERTIFICATE-----")])
decode = base64.b64decode
entry, root, size = decode(proof["leaf_input"]), decode(proof["sha256_root_hash"]), proof["tree_size"]

# The entry ends with the hash of the TBSCertificate.
content, _ = element(certificate)
tbs = content[:element(content)[1]]
assert entry[-32:] == hashlib.sha256(tbs).digest(), "another certificate"

# RFC 9162, section 2.1.3.2.
first, last, hashed = proof["leaf_index"], size - 1, hashlib.sha256(b"\0" + entry).digest()
assert first <= last
for sibling in map(decode, proof["audit_path"]):
    assert last > 0
    if first & 1 or first == last:
        hashed = node(sibling, hashed)
        while not first & 1 and first:
            first, last = first >> 1, last >> 1
    else:
        hashed = node(hashed, sibling)
    first, last = first >> 1, last >> 1
assert last == 0 and hashed == root, "not in the tree"

# RFC 6962, section 3.5.
signed = b"\0\1" + proof["timestamp"].to_bytes(8, "big") + size.to_bytes(8, "big") + root
signature = decode(proof["tree_head_signature"])
assert signature[:2] == b"\4\3" and int.from_bytes(signature[2:4], "big") == len(signature) - 4
with tempfile.TemporaryDirectory() as directory:
    file = lambda name, content: (pathlib.Path(directory, name).write_bytes(content), f"{directory}/{name}")[1]
    issuer = file("issuer", ssl.DER_cert_to_PEM_cert(decode(proof["issuing_certificate"])).encode())
    key = subprocess.run(["openssl", "x509", "-in", issuer, "-noout", "-pubkey"], check=True, capture_output=True).stdout
    command = ["openssl", "dgst", "-sha256", "-verify", file("key", key), "-signature", file("signature", signature[4:])]
    subprocess.run([*command, file("signed", signed)], check=True, capture_output=True)
print("verified")
