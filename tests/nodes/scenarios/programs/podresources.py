"""Prints the answers of the PodResources API on one connection: podresources.py POD…"""

import sys

import grpc
import wire

SOCKET = f"{wire.KUBELET}/pod-resources/kubelet.sock"
# The authority is a path, as that of NVIDIA's exporter.
channel = grpc.insecure_channel(f"unix://{SOCKET}", [("grpc.default_authority", SOCKET)])


def call(method, request):
    return channel.unary_unary(f"/v1.PodResourcesLister/{method}", wire.encode, wire.Message)(request, timeout=60)


def parts(message, field):
    return [wire.Message(data) for data in message.fields[field]]


def hardware(message, first):
    """Devices, the number of CPUs and memory are three fields in a row. Each CPU below 128 takes one byte."""
    words = [f"{device.text(1)}={device.text(2)}" for device in parts(message, first)]
    words += [f"cpus={len(cpus)}" for cpus in message.fields[first + 1]]
    return words + [f"{memory.text(1)}={memory.fields[2][0] >> 20}Mi" for memory in parts(message, first + 2)]


def claims(container):
    for claim in parts(container, 5):
        for device in parts(claim, 4):
            yield f"{claim.text(3)}/{claim.text(2)}={device.text(2)}/{device.text(3)}/{device.text(4)}"


print("pods", *sorted(pod.text(1) for pod in parts(call("List", {}), 1)))
print("node", *hardware(call("GetAllocatableResources", {}), 1))
for name in sys.argv[1:]:
    try:
        for container in parts(call("Get", {1: name, 2: "default"}).part(1), 3):
            print(f"{name}/{container.text(1)}", *hardware(container, 2), *claims(container))
    except grpc.RpcError as error:
        print(error.details())
