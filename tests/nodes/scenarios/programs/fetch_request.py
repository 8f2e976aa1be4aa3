"""Writes the gRPC request for a snapshot from the member with this number, in the name of another cluster."""

import sys

number, varint = int(sys.argv[1]), bytearray()
while number > 0x7F:
    varint.append(number & 0x7F | 0x80)
    number >>= 7
envelope = b'\x0a\x09elsewhere\x10' + varint + bytes([number])
message = b'\x0a' + bytes([len(envelope)]) + envelope
sys.stdout.buffer.write(b'\0' + len(message).to_bytes(4, 'big') + message)
