"""Serves HTTP on port 8080. GET returns the caller's service account, /slow after three seconds. POST counts the body.

/clients lists the service account of each entry of x-forwarded-client-cert.
"""
import http.server
import re
import time


class Web(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def respond(self, text):
        self.send_response_only(200)
        self.send_header("content-length", len(text))
        self.end_headers()
        self.wfile.write(text.encode())

    def do_GET(self):
        if self.path == "/clients":
            return self.respond(",".join(re.findall(r"(\w+)(?:,|$)", self.headers["x-forwarded-client-cert"])))
        time.sleep(3 if self.path == "/slow" else 0)
        self.respond("python, called by " + self.headers.get("x-forwarded-client-cert", "anonymous").split("/")[-1])

    def do_POST(self):
        self.respond(str(len(self.rfile.read(int(self.headers["content-length"])))))


http.server.ThreadingHTTPServer.request_queue_size = 128
http.server.ThreadingHTTPServer(("", 8080), Web).serve_forever()
