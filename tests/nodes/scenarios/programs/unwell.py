"""A slow admission webhook and a nameserver on the given address.

The nameserver is silent while the file `mute` exists in the given folder, which also has the key of the webhook.
"""

import http.server
import json
import os
import socket
import ssl
import sys
import threading
import time

ADDRESS, FOLDER = sys.argv[1:]


def deny_all_names():
    with socket.socket(type=socket.SOCK_DGRAM) as listener:
        listener.bind((ADDRESS, 5353))
        while True:
            query, client = listener.recvfrom(512)
            if not os.path.exists(f"{FOLDER}/mute"):
                print("query")
                # The query becomes a response with the code NXDOMAIN.
                listener.sendto(query[:2] + b"\x81\x83" + query[4:], client)


class Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        time.sleep(2)
        review["response"] = {"uid": review.pop("request")["uid"], "allowed": True}
        body = json.dumps(review).encode()
        self.send_response_only(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


threading.Thread(target=deny_all_names, daemon=True).start()
server = http.server.ThreadingHTTPServer((ADDRESS, 8443), Webhook)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(f"{FOLDER}/webhook.crt", f"{FOLDER}/webhook.key")
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
