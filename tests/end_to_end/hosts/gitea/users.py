"""Uses Gitea as people and scripts do, again and again. Prints "served" after each round that went as expected."""

import itertools
import re
import ssl
import time
import urllib.error
import urllib.request

GITEA = "https://10.0.0.4:8443"
TLS = ssl.create_default_context(cafile="ca.pem")


class Browser:
    """A client with its own cookies, which follows redirects."""

    def __init__(self):
        handlers = [urllib.request.HTTPSHandler(context=TLS), urllib.request.HTTPCookieProcessor()]
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), *handlers)

    def expect(self, statuses, url, body=None, method=None, headers=None):
        """Returns the status and the body of the response."""
        try:
            response = self.opener.open(urllib.request.Request(url, body, headers or {}, method=method), timeout=5)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            if response.status not in statuses:
                raise OSError(f"status {response.status} for {url}")
            return response.status, response.read().decode(errors="replace")

    def log_in(self):
        """Fills in the two forms of the provider."""
        _, page = self.expect([200], GITEA)
        for form in [b"prompt=login&login=ann&password=any", b"prompt=consent"]:
            _, page = self.expect([200], re.search(r'<form[^>]* action="([^"]+)"', page)[1], form)


def use(browser, number):
    browser.expect([200], f"{GITEA}/user/settings")
    package = f"{GITEA}/api/packages/ann/generic/notes/{number}/notes.txt"
    browser.expect([201], package, f"note {number}".encode(), "PUT", {"Content-Type": "text/plain"})
    browser.expect([200], package)
    browser.expect([404], f"{GITEA}/ann/missing")
    # Gitea gets a 404 from MinIO, too.
    browser.expect([404], f"{GITEA}/avatars/{'0' * 32}")
    script = Browser()
    script.expect([401], f"{GITEA}/api/v1/user")
    # This visitor leaves at the provider's login page.
    script.expect([200], GITEA)
    for _ in range(6):
        if script.expect([200, 429], f"{GITEA}/api/v1/users/search")[0] == 429:
            print("limited", flush=True)


def main():
    browser = None
    for number in itertools.count():
        try:
            if browser is None or number % 5 == 0:
                browser = Browser()
                browser.log_in()
            use(browser, number)
            print("served", flush=True)
        except OSError as error:
            browser = None
            print("failed:", error, flush=True)
        time.sleep(0.5)


if __name__ == "__main__":
    main()
