"""Stands in for the DNS and the volume provisioner of a Kubernetes.

The name of a Service resolves to its endpoints, because there is no kube-proxy. So does
SERVICE.NAMESPACE.external.test, in place of a load balancer.
"""

import os
import socket
import struct

import api


def provision(claim):
    """Creates a volume for a new claim. Its directory has the name of the claim's uid."""
    metadata = claim["metadata"]
    path = api.DIR / "volumes" / metadata["uid"]
    if path.exists():
        return
    path.mkdir(parents=True)
    os.chown(path, 7400, 7400)
    spec = {
        "capacity": claim["spec"]["resources"]["requests"],
        "accessModes": claim["spec"]["accessModes"],
        "hostPath": {"path": str(path)},
        "claimRef": {field: metadata[field] for field in ("namespace", "name")},
    }
    api.send("/api/v1/persistentvolumes", {"metadata": {"name": metadata["uid"]}, "spec": spec})


def resolve(name):
    match name.removesuffix(".cluster.local").split("."):
        case [service, namespace, "svc"] | [service, namespace, "external", "test"]:
            host = None
        case [host, service, namespace, "svc"]:
            pass
        case _:
            return []
    subsets = endpoints.get((namespace, service), {}).get("subsets", [])
    addresses = [address for subset in subsets for address in subset.get("addresses", [])]
    return [address["ip"] for address in addresses if host in (None, address.get("hostname"))]


def respond(query):
    labels, at = [], 12
    while query[at]:
        labels.append(query[at + 1 : at + 1 + query[at]].decode())
        at += 1 + query[at]
    found = resolve(".".join(labels))
    ips = found if query[at + 1 : at + 3] == b"\0\1" else []
    header = query[:2] + struct.pack(">HHHHH", 0x8580 if found else 0x8583, 1, len(ips), 0, 0)
    record = b"\xc0\x0c" + struct.pack(">HHIH", 1, 1, 1, 4)
    return header + query[12 : at + 5] + b"".join(record + socket.inet_aton(ip) for ip in ips)


api.watch("/api/v1/persistentvolumeclaims", provision)
endpoints = api.watch("/api/v1/endpoints")
server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind(("10.88.0.1", 53))
while True:
    query, client = server.recvfrom(512)
    server.sendto(respond(query), client)
