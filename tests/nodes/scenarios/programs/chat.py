"""A webhook for chat messages; its arguments are a port and an address. Like Discord, it takes 2,000 characters.

It prints each accepted message as one line, with ` | ` for its line breaks, and `beat` for each heartbeat.
"""

import json
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.answer(200, 'beat')

    def do_POST(self):
        text = json.loads(self.rfile.read(int(self.headers['Content-Length'])))['text']
        if len(text) > 2000:
            self.answer(400, 'refused')
        else:
            self.answer(200, text.replace('\n', ' | '))

    def answer(self, code, line):
        print(line)
        self.send_response(code)
        self.send_header('Content-Length', '0')
        self.end_headers()

    def log_message(self, *_):
        pass


HTTPServer((sys.argv[2], int(sys.argv[1])), Handler).serve_forever()
