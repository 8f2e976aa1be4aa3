"""Prints the names of the pods that the Pods API lists, and then of those with which a watch begins."""

import itertools

import grpc
import wire

INITIAL_SYNC_COMPLETE = 4
channel = grpc.insecure_channel(f"unix://{wire.KUBELET}/pods-api/pods-api.sock")

listed = channel.unary_unary("/v1alpha1.Pods/ListPods", wire.encode, wire.Message)({}, timeout=60)
print("listed", *sorted(wire.Message(pod).part(1).text(1) for pod in listed.fields[1]))

events = channel.unary_stream("/v1alpha1.Pods/WatchPods", wire.encode, wire.Message)({}, timeout=60)
initial = itertools.takewhile(lambda event: event.fields[1] != [INITIAL_SYNC_COMPLETE], events)
print("watched", *sorted(event.part(2).part(1).text(1) for event in initial))
