"""Does the work of the registrar and the provisioner, which no package has."""

from concurrent.futures import ThreadPoolExecutor

import grpc


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def message(fields):
    """Encodes numbers, texts and messages as Protocol Buffers, by the numbers of their fields."""
    encoded = b""
    for field, value in fields.items():
        if isinstance(value, int):
            encoded += varint(field << 3) + varint(value)
        else:
            body = value.encode() if isinstance(value, str) else message(value)
            encoded += varint(field << 3 | 2) + varint(len(body)) + body
    return encoded


def register(driver, endpoint):
    """Returns the server, which must stay."""
    info = message({1: "CSIPlugin", 2: driver, 3: endpoint, 4: "1.0.0"})
    calls = {
        "GetInfo": grpc.unary_unary_rpc_method_handler(lambda *_: info),
        "NotifyRegistrationStatus": grpc.unary_unary_rpc_method_handler(lambda *_: b""),
    }
    service = grpc.method_handlers_generic_handler("pluginregistration.Registration", calls)
    server = grpc.server(ThreadPoolExecutor(1), [service])
    server.add_insecure_port(f"unix:///var/lib/kubelet/plugins_registry/{driver}-reg.sock")
    server.start()
    return server


def create_volume(socket, name, size, directory):
    many_writers = {2: {}, 3: {1: 5}}
    request = message({1: name, 2: {1: size}, 3: many_writers, 4: {1: "directory", 2: directory}})
    with grpc.insecure_channel(f"unix://{socket}") as channel:
        return channel.unary_unary("/csi.v1.Controller/CreateVolume")(request, timeout=60)
