"""Fetches an X.509-SVID and a JWT-SVID from the Workload API by the SPIFFE client of PyPI, and waits for a rotation."""

import os
import time

from spiffe import JwtSource, WorkloadApiClient, X509Source
from spiffe.errors import PySpiffeError

source = X509Source(timeout_in_seconds=30)
first = source.get_x509_context().default_svid
assert str(first.spiffe_id) == os.environ["SPIFFE_ID"], first.spiffe_id
assert source.get_bundle_for_trust_domain(first.spiffe_id.trust_domain).x509_authorities

with JwtSource(timeout_in_seconds=30) as tokens:
    token = tokens.fetch_svid(audience={"shop"}, subject=first.spiffe_id)
    assert tokens.get_bundle_for_trust_domain(first.spiffe_id.trust_domain).jwt_authorities
client = WorkloadApiClient()
assert client.validate_jwt_svid(token.token, audience="shop").spiffe_id == first.spiffe_id
try:
    client.validate_jwt_svid(token.token, audience="other")
    raise AssertionError("a JWT-SVID for another audience is valid")
except PySpiffeError:
    pass

deadline = time.monotonic() + 60
while source.get_x509_context().default_svid.leaf.serial_number == first.leaf.serial_number:
    assert time.monotonic() < deadline, "no renewed certificate"
    time.sleep(0.1)
assert source.get_x509_context().default_svid.spiffe_id == first.spiffe_id
source.close()
